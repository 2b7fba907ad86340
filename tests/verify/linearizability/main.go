// Command linearizability says of each file whether the history in it is linearizable.
//
// A line of a file is an operation on a register: key, whether it writes, value, and the seconds at
// which it began and ended.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const limit = time.Minute

type operation struct {
	Key    string
	Writes bool
	Value  int
	Began  float64
	Ended  float64
	Reads  int // how many reads of the history have this value
}

// state is the value, and how many of its reads are yet to come. No value is written twice, so an
// order that overwrites one before its last read is given up at once.
type state struct{ value, reads int }

// register begins with 0.
var register = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		keys := map[string][]porcupine.Operation{}
		for _, each := range history {
			key := each.Input.(operation).Key
			keys[key] = append(keys[key], each)
		}
		var parts [][]porcupine.Operation
		for _, part := range keys {
			parts = append(parts, part)
		}
		return parts
	},
	Init: func() any { return state{} },
	Step: func(before, input, _ any) (bool, any) {
		held, asked := before.(state), input.(operation)
		if asked.Writes {
			return held.reads <= 0, state{asked.Value, asked.Reads}
		}
		return asked.Value == held.value, state{held.value, held.reads - 1}
	},
}

func read(path string) ([]porcupine.Operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var history []porcupine.Operation
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		var each operation
		if err := json.Unmarshal(lines.Bytes(), &each); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		history = append(history, porcupine.Operation{
			Input: each, Call: int64(each.Began * 1e9), Return: int64(each.Ended * 1e9),
		})
	}
	return history, lines.Err()
}

func main() {
	for _, path := range os.Args[1:] {
		history, err := read(path)
		if err != nil {
			log.Fatal(err)
		}
		verdict := porcupine.CheckOperationsTimeout(register, history, limit)
		fmt.Println(path, len(history), verdict)
	}
}
