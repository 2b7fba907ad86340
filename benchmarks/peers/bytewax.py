"""Bytewax with recovery on and one process per worker: its Parquet connectors and its cluster."""

from __future__ import annotations

import math
import multiprocessing
import multiprocessing.connection
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import bytewax.operators as op
import pyarrow as pa
import pyarrow.parquet as pq
from bytewax.dataflow import Dataflow
from bytewax.inputs import FixedPartitionedSource, StatefulSourcePartition
from bytewax.outputs import DynamicSink, StatelessSinkPartition
from bytewax.recovery import RecoveryConfig, init_db_dir
from bytewax.testing import cluster_main

from benchmarks.child import Link
from benchmarks.errors import ChildError
from benchmarks.peers.ticks import TICK_S, emit, tick
from benchmarks.replicas import free_addresses

Read = Callable[..., Any]
"""``read(table, *columns)`` returns a stream; ``share=`` scales the size of its batches."""

ROWS_PER_GROUP = 131_072
LISTEN_S = 0.05
"""A process that finds its predecessor not listening yet would wait a second to reconnect."""
FORK = multiprocessing.get_context("fork")


class _Source(FixedPartitionedSource[Any, int]):
    def __init__(self, parts: int, build: Callable[[int, int], Any]) -> None:
        self._parts, self._build = parts, build

    def list_parts(self) -> list[str]:
        return [str(part) for part in range(self._parts)]

    def build_part(self, step_id: str, for_part: str, resume_state: int | None) -> Any:
        return self._build(int(for_part), resume_state or 0)


class _Batches(StatefulSourcePartition[Any, int]):
    def __init__(self, batches: Any, done: int) -> None:
        self._batches, self._done = batches, 0
        for _ in range(done):
            self.next_batch()

    def next_batch(self) -> list[Any]:
        items = next(self._batches)
        self._done += 1
        return items

    def snapshot(self) -> int:
        return self._done


class _Sink(DynamicSink[Any]):
    def __init__(self, build: Callable[[int], Any]) -> None:
        self._build = build

    def build(self, step_id: str, worker_index: int, worker_count: int) -> Any:
        return self._build(worker_index)


class _File(StatelessSinkPartition[Any]):
    def __init__(self, path: Path, to_table: Callable[[list[Any]], pa.Table]) -> None:
        self._path, self._to_table = path, to_table
        self._writer: pq.ParquetWriter | None = None
        self._pending: list[pa.Table] = []
        self._rows = 0

    def write_batch(self, items: list[Any]) -> None:
        if items:
            self._pending.append(self._to_table(items))
            self._rows += len(self._pending[-1])
        if self._rows >= ROWS_PER_GROUP:
            self._flush()

    def _flush(self) -> None:
        rows = pa.concat_tables(self._pending)
        if self._writer is None:  # dictionaries of mostly distinct numbers only cost time
            self._writer = pq.ParquetWriter(self._path, rows.schema, use_dictionary=False)
        self._writer.write_table(rows)
        self._pending, self._rows = [], 0

    def close(self) -> None:
        if self._rows:
            self._flush()
        if self._writer is not None:
            self._writer.close()


def serve(
    link: Link,
    workers: int,
    queries: Mapping[str, Callable[[Read], Any]],
    batch_rows: int,
    to_items: Callable[[str, pa.RecordBatch], list[Any]],
    to_table: Callable[[str, list[Any]], pa.Table],
) -> None:
    """Run one query per request; the clock starts when the connected cluster opens its input.

    ``to_items`` gets the name of an input partition, and ``to_table`` that of the query.
    """
    pa.array([1]).to_numpy()  # triggers pyarrow's lazy imports before the clock
    opened = FORK.Value("d")

    def run(query: str, source: str, scratch: str, **_: Any) -> None:
        flow = Dataflow("nexmark")

        def read(table: str, *columns: str, share: float = 1) -> Any:
            def build(part: int, done: int) -> _Batches:
                opened.value = opened.value or time.monotonic()
                file = pq.ParquetFile(f"{source}/{table}/{part}.parquet")
                rows = math.ceil(batch_rows * share)
                batches = file.iter_batches(rows, columns=columns, use_threads=False)
                return _Batches((to_items(f"{table}/{part}", it) for it in batches), done)

            return op.input(table, flow, _Source(workers, build))

        out = Path(scratch, "out")
        out.mkdir()
        sink = _Sink(lambda n: _File(out / f"{n}.parquet", lambda items: to_table(query, items)))
        op.output("out", queries[query](read), sink)
        opened.value, called = 0, time.monotonic()
        init_db_dir(scratch, workers)
        for process in _start(flow, scratch, workers):
            process.join()
            if process.exitcode:
                raise ChildError(f"a worker exited with code {process.exitcode}")
        link.report(start=opened.value - called, seconds=time.monotonic() - opened.value)

    link.report(ready=True)
    while request := link.receive():
        run(**request)


def _start(flow: Dataflow, state: str, workers: int) -> list[Any]:
    addresses = free_addresses(workers)
    options = {"epoch_interval": timedelta(seconds=1), "recovery_config": RecoveryConfig(state)}
    processes = [
        FORK.Process(target=cluster_main, args=(flow, addresses, n), kwargs=options, daemon=True)
        for n in range(workers)
    ]
    for process in processes:
        process.start()
        if process is not processes[-1]:
            time.sleep(LISTEN_S)
    return processes


class _Ticks(StatefulSourcePartition[Any, int]):
    def __init__(self, part: int, done: int) -> None:
        self._done, self._next = done, datetime.now(UTC)

    def next_batch(self) -> list[Any]:
        self._done += 1
        self._next = datetime.now(UTC) + timedelta(seconds=TICK_S)
        return [(str(row[0]), row) for row in tick(self._done)]

    def next_awake(self) -> datetime | None:
        return self._next

    def snapshot(self) -> int:
        return self._done


class _Lines(StatelessSinkPartition[Any]):
    def __init__(self, folder: str) -> None:
        self._folder = folder

    def write_batch(self, items: list[Any]) -> None:
        emit(self._folder, (row for _, row in items))


def ticks(link: Link, *, folder: str, workers: int) -> None:
    """Count ticks by key until killed; when one process dies, restart all."""

    def count(before: int | None, row: tuple[int, int, int]) -> Any:
        rows = (before or 0) + 1
        return rows, (row[0], rows, *row[1:])

    flow = Dataflow("ticks")
    counts = op.stateful_map("count", op.input("ticks", flow, _Source(1, _Ticks)), count)
    op.output("out", counts, _Sink(lambda _: _Lines(folder)))
    init_db_dir(folder, workers)
    link.report(ready=True)
    while True:
        processes = _start(flow, folder, workers)
        multiprocessing.connection.wait([process.sentinel for process in processes])
        for process in processes:
            process.kill()
            process.join()
