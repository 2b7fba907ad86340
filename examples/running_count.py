"""A running word count over three worker processes that recovers from a worker failure.

Each worker reads a third of the text and counts the words whose keys hash to it. It sends a barrier
after each line. Once the barriers of all three are aligned, every worker's counts cover exactly the
preceding lines, and are saved. A worker that dies is replaced, and all workers resume from the last
line that all of them have saved. They use the next epoch of the exchange, so data in flight in the
previous epoch has no effect.
"""

from __future__ import annotations

import logging
import multiprocessing
from collections import Counter
from contextlib import suppress
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import TypeAlias

import anyio
import pyarrow as pa

from laminar import (
    Barrier,
    CheckpointBarrier,
    CheckpointId,
    Data,
    HashPartitioner,
    Node,
    NodeConfig,
    RemoteError,
)

logging.getLogger("laminar").addHandler(logging.NullHandler())  # events are printed below

WORKERS = ["lima", "oslo", "rome"]
LINES = 50
WORDS = ["the", "cow", "sees", "the", "moon", "and", "the", "stars"]

Counts: TypeAlias = Counter[str]


def line(worker: str, number: int) -> list[str]:
    """The words of one line of a worker's third."""
    start = WORKERS.index(worker)
    return [WORDS[(start + number * step) % len(WORDS)] for step in range(1, 40 + 20 * start)]


async def count(node: Node, parent: Connection, epoch: int, done: int, counts: Counts) -> None:
    """Resume after ``done`` lines from ``counts``, and report the counts after each line."""

    async def send() -> None:
        for number in range(done, LINES):
            await anyio.sleep(0.01)  # simulate a slow source
            await words.send(pa.record_batch({"word": line(node.id, number)}))
            await words.barrier(CheckpointBarrier(CheckpointId(number + 1)))
        await words.end()

    partitioner = HashPartitioner(["word"], await node.ready(len(WORKERS)))
    try:
        async with (
            node.exchange("words", partitioner, epoch=epoch) as words,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(send)
            async for _, message in words:
                if isinstance(message, Data):
                    counts.update(str(word) for word in message.batch["word"].to_pylist())
                elif isinstance(message, Barrier):
                    parent.send((node.id, epoch, message.barrier.checkpoint_id, counts))
    except* RemoteError:
        parent.send((node.id, epoch, None, counts))  # a peer died or restarted


async def work(name: str, seeds: tuple[str, ...], parent: Connection) -> None:
    """Run a worker through successive epochs until the job ends."""
    async with Node(NodeConfig(name, seeds=seeds)) as node:
        parent.send(node.local_addr)
        order = await anyio.to_thread.run_sync(parent.recv)
        while order is not None:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(count, node, parent, *order)
                order = await anyio.to_thread.run_sync(parent.recv)
                tasks.cancel_scope.cancel()


def run_worker(name: str, seeds: tuple[str, ...], parent: Connection) -> None:
    """Entry point of a worker's process."""
    anyio.run(work, name, seeds, parent)


class Supervisor:
    """Restarts failed workers, and stores their checkpoints."""

    def __init__(self) -> None:
        self.saved = {0: {name: Counter[str]() for name in WORKERS}}
        """The counts of each worker, by number of lines processed."""
        self._epoch = 0
        self._workers: dict[Connection, BaseProcess] = {}
        self._addresses: dict[str, str] = {}

    @property
    def done(self) -> int:
        """How many lines all workers have counted and saved."""
        return max(number for number, parts in self.saved.items() if len(parts) == len(WORKERS))

    def run(self) -> None:
        """Run until all lines are counted."""
        self._begin_epoch()
        killed = False
        while self.done < LINES:
            pipe = next(pipe for pipe in wait(list(self._workers)) if isinstance(pipe, Connection))
            try:
                name, epoch, number, counts = pipe.recv()
            except (EOFError, ConnectionError):  # the worker died
                self._workers.pop(pipe).join()
                self._begin_epoch()
                continue
            if epoch != self._epoch:
                continue  # from a previous epoch
            if number is None:
                self._begin_epoch()
                continue
            self.saved.setdefault(number, {})[name] = counts
            if self.done >= LINES / 2 and not killed:
                killed = True
                print(f"{self.done} lines counted; killing {name}")
                self._workers[pipe].kill()
        for pipe in self._workers:
            pipe.send(None)

    def _begin_epoch(self) -> None:
        """Start the missing workers, and resume all workers from the last complete checkpoint."""
        for name in set(WORKERS) - {process.name for process in self._workers.values()}:
            self._start(name)
        self._epoch += 1
        done = self.done
        self.saved = {done: self.saved[done]}
        for pipe, process in self._workers.items():
            with suppress(BrokenPipeError):  # the worker died; detected on the next read
                pipe.send((self._epoch, done, self.saved[done][process.name]))

    def _start(self, name: str) -> None:
        context = multiprocessing.get_context("spawn")
        pipe, theirs = context.Pipe()
        seeds = tuple(addr for other, addr in self._addresses.items() if other != name)
        process = context.Process(target=run_worker, name=name, args=(name, seeds, theirs))
        process.start()
        theirs.close()  # so that the pipe closes when the worker dies
        self._addresses[name] = pipe.recv()
        self._workers[pipe] = process


def main() -> None:
    """Run the distributed count, and compare it with a single-process count."""
    supervisor = Supervisor()
    supervisor.run()
    parts = list(supervisor.saved[LINES].values())
    expected = Counter(
        word for name in WORKERS for number in range(LINES) for word in line(name, number)
    )
    if sum(parts, Counter()) != expected or sum(map(len, parts)) != len(expected):
        raise SystemExit("wrong counts")
    print(f"{expected.total()} words in total, {expected['the']} of them 'the'")


if __name__ == "__main__":
    main()
