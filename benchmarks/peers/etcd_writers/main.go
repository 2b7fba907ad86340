// Command etcd_writers writes to an etcd, as many writers at a time as it is told, and prints how
// many writes a second there were and how long they took.
//
//	etcd_writers ENDPOINT WRITERS SECONDS
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sort"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const valueBytes = 100

func main() {
	writers, err := strconv.Atoi(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	seconds, err := strconv.ParseFloat(os.Args[3], 64)
	if err != nil {
		log.Fatal(err)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}})
	if err != nil {
		log.Fatal(err)
	}
	first := mark(client)
	began := time.Now()
	end := began.Add(time.Duration(seconds * float64(time.Second)))
	took := make([][]float64, writers)
	var done sync.WaitGroup
	for writer := range writers {
		done.Go(func() { took[writer] = write(client, fmt.Sprintf("%08d", writer), end) })
	}
	done.Wait()
	elapsed := time.Since(began).Seconds()
	var all []float64
	for _, each := range took {
		all = append(all, each...)
	}
	if applied := mark(client) - first - 1; applied != int64(len(all)) {
		log.Fatalf("%d writes were acknowledged and %d applied", len(all), applied)
	}
	sort.Float64s(all)
	json.NewEncoder(os.Stdout).Encode(map[string]float64{
		"rate": float64(len(all)) / elapsed,
		"p50":  all[len(all)*50/100],
		"p99":  all[len(all)*99/100],
	})
}

// mark writes once and returns the revision of that write.
func mark(client *clientv3.Client) int64 {
	response, err := client.Put(context.Background(), "mark", "")
	if err != nil {
		log.Fatal(err)
	}
	return response.Header.Revision
}

// write puts values of a key until the end, and returns how many seconds each took.
func write(client *clientv3.Client, key string, end time.Time) (took []float64) {
	value := string(make([]byte, valueBytes))
	for before := time.Now(); before.Before(end); before = time.Now() {
		if _, err := client.Put(context.Background(), key, value); err != nil {
			log.Fatal(err)
		}
		took = append(took, time.Since(before).Seconds())
	}
	return took
}
