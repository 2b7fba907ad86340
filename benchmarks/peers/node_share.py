"""The holder and the reader of one node's share of a shuffle, and the plainest shuffle."""

from __future__ import annotations

import os
import pickle
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from tempfile import TemporaryFile
from typing import Any

import numpy as np
import psutil
import pyarrow as pa
import pyarrow.dataset as ds
from xxhash import xxh3_64_intdigest

import laminar
from benchmarks.child import Link
from benchmarks.data import without_views
from benchmarks.process import cpu_seconds

MEMORY_LIMIT = "256MiB"
PLAIN_OUTPUTS, PLAIN_PARTITIONS = 16, 128
SAMPLED_PARTITIONS = 1024
KEY_BITS = 32


class Tasks:
    """The rows of the writing tasks, which differ in a random key. Making them is not timed."""

    def __init__(self, source: str, task_bytes: int, partitions: int) -> None:
        table = ds.dataset(source).head(task_bytes // 128)
        (rows,) = table.cast(without_views(table.schema)).combine_chunks().to_batches()
        self._rows = rows[: int(task_bytes / (rows.nbytes / len(rows) + 8))]
        self._partitions, self._rng = partitions, np.random.default_rng(0)
        self.gib = 0.0
        self.totals = np.zeros((partitions, 2), np.int64)
        """The count and the sum of the keys of each partition."""

    def next_rows(self) -> pa.RecordBatch:
        keys = self._rng.integers(1 << KEY_BITS, size=len(self._rows))
        batch = self._rows.append_column("key", pa.array(keys))
        for column, weights in enumerate([None, keys]):
            sums = np.bincount(self.numbers(batch), weights, self._partitions)
            self.totals[:, column] += sums.astype(np.int64)
        self.gib += batch.nbytes / 2**30
        return batch

    def numbers(self, batch: pa.RecordBatch) -> Any:
        return batch["key"].to_numpy() * self._partitions >> KEY_BITS

    def write(
        self, node: laminar.BlockingNode, outputs: int, **storage: Any
    ) -> tuple[list[laminar.ShuffleOutput], float]:
        """Retain ``outputs`` on ``node``; return their handles and the CPU time of the writes."""
        handles, writing_s = [], 0.0
        for _ in range(outputs):
            batch = self.next_rows()
            started = time.process_time()
            placing = {"partition": self.numbers(batch), "partitions": self._partitions}
            handles.append(node.write_shuffle("rows", batch, **placing, **storage))
            writing_s += time.process_time() - started
        return handles, writing_s

    def sample(self) -> tuple[range, float]:
        """The partitions that are read, and their size in GiB."""
        sample = range(0, self._partitions, max(1, self._partitions // SAMPLED_PARTITIONS))
        return sample, self.gib * self.totals[sample, 0].sum() / self.totals[:, 0].sum()


def check(rows: pa.Table, expected: list[int]) -> None:
    found = [len(rows), sum(int(chunk.to_numpy().sum()) for chunk in rows["key"].chunks)]
    if found != expected:
        raise AssertionError(f"a partition has the count and sum {found}, not {expected}")


def _node(name: str, *seeds: str) -> laminar.BlockingNode:
    """Releases up to 0.7 would validate all values of a default peer."""
    shuffle = laminar.ShuffleConfig(validate="layout")
    return laminar.connect(laminar.NodeConfig(name, seeds=seeds, shuffle=shuffle))


def _read_calls(pid: int) -> int:
    return psutil.Process(pid).io_counters().read_count


def hold(
    link: Link, *, scratch: str, outputs: int, partitions: int, merges: bool, **rows: Any
) -> None:
    """Write and merge the outputs, report their cost and their handles, and serve them."""
    tasks = Tasks(partitions=partitions, **rows)
    storage = {"memory_limit": MEMORY_LIMIT, "spill_dir": scratch}
    with _node("holder") as node:
        handles, writing_s = tasks.write(node, outputs, **storage)
        started, calls = time.process_time(), _read_calls(os.getpid())
        if merges:
            sources, handles = handles, [node.merge_outputs(handles, **storage)]
            for source in sources:
                node.drop_output(source)
        sample, sample_gib = tasks.sample()
        link.report(
            writing=writing_s / tasks.gib,
            merging=merges * (time.process_time() - started) / tasks.gib,
            calls=(_read_calls(os.getpid()) - calls) / tasks.gib,
            address=node.local_addr,
            handles=pickle.dumps(handles).hex(),
            expected=[(partition, tasks.totals[partition].tolist()) for partition in sample],
            sample_gib=sample_gib,
        )
        link.receive()


def read(link: Link, *, pid: int) -> None:
    """Read the sample that the holder, which has ``pid``, has reported."""
    held = link.receive()
    handles = pickle.loads(bytes.fromhex(held["handles"]))
    with _node("reader", held["address"]) as node:
        node.ready(2)
        node.read_shuffle(handles, 1).read_all()["key"].to_numpy()  # connects, and imports
        started, calls = time.process_time() + cpu_seconds(pid), _read_calls(pid)
        for partition, totals in held["expected"]:
            check(node.read_shuffle(handles, partition).read_all(), totals)
        seconds = time.process_time() + cpu_seconds(pid) - started
        gib = held["sample_gib"]
        link.report(reading=seconds / gib, calls=(_read_calls(pid) - calls) / gib)


def plain_loop(link: Link, *, scratch: str, **rows: Any) -> None:
    """Report the CPU seconds per GiB of writing and of reading."""
    tasks, writing_s = Tasks(partitions=PLAIN_PARTITIONS, **rows), 0.0
    blocks: list[list[tuple[int, int, int]]] = [[] for _ in range(PLAIN_PARTITIONS)]
    with TemporaryFile(dir=scratch, buffering=0) as file:
        for _ in range(PLAIN_OUTPUTS):
            batch = tasks.next_rows()
            started = time.process_time()
            numbers = tasks.numbers(batch).astype(np.uint8)
            by_partition = batch.take(np.argsort(numbers, kind="stable"))
            cuts = [0, *np.bincount(numbers, minlength=PLAIN_PARTITIONS).cumsum()]
            for own, (start, stop) in zip(blocks, pairwise(cuts), strict=True):
                data = by_partition[start:stop].serialize()
                own.append((file.tell(), data.size, xxh3_64_intdigest(data)))
                file.write(data)
            writing_s += time.process_time() - started
        started = time.process_time()
        _transfer(file.fileno(), blocks, batch.schema, tasks.totals.tolist())
        reading_s = time.process_time() - started
    link.report(writing=writing_s / tasks.gib, reading=reading_s / tasks.gib)


def _transfer(descriptor: int, blocks: list[Any], schema: pa.Schema, totals: list[Any]) -> None:
    def serve() -> None:
        with listener.accept()[0] as connection:
            for offset, size, _ in (block for own in blocks for block in own):
                connection.sendall(os.pread(descriptor, size, offset))

    def receive(size: int, checksum: int) -> pa.RecordBatch:
        data = pa.allocate_buffer(size)
        connection.recv_into(data, size, socket.MSG_WAITALL)
        if xxh3_64_intdigest(data) != checksum:
            raise AssertionError("a block is damaged")
        return pa.ipc.read_record_batch(data, schema)

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor(1) as thread,
        socket.create_connection(listener.getsockname()) as connection,
    ):
        served = thread.submit(serve)
        for own, expected in zip(blocks, totals, strict=True):
            check(pa.Table.from_batches([receive(*block[1:]) for block in own]), expected)
        served.result()
