"""Shuffles through a bucket: Laminar's stored output, a plain loop, and queries."""

from __future__ import annotations

import os
import pickle
import signal
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import polars as pl
import psutil
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

import laminar
from benchmarks.child import Link
from benchmarks.data import without_views
from benchmarks.peers.node_share import MEMORY_LIMIT, Tasks, check
from benchmarks.peers.sql import CORES, WORKER_MEMORY_BYTES, Tables, rows_of
from benchmarks.peers.sql_faults import KILL_AT, WARM_UP
from benchmarks.process import descendants, own_cpu_seconds, peak_rss_bytes

KEY = "l_orderkey"
HASH_FACTOR = np.uint64(0x9E3779B97F4A7C15)


class _Laminar:
    def __init__(self, store: str, partitions: int) -> None:
        self._store, self._partitions = store, partitions
        self._outputs: list[laminar.ShuffleOutput] = []

    def write(self, rows: pa.Table) -> None:
        self._outputs.append(
            laminar.write_shuffle(
                "lineitem", rows, by=KEY, partitions=self._partitions, store=self._store
            )
        )

    def read(self, partition: int) -> pa.Table:
        with laminar.read_shuffle(self._outputs, partition) as reader:
            return reader.read_all()


class _Loop:
    """One object per task, with an Arrow stream for each partition; no checksums and no retries."""

    def __init__(self, store: str, partitions: int, codec: str) -> None:
        from obstore.store import from_url

        self._bucket, self._partitions = from_url(store), partitions
        self._options = pa.ipc.IpcWriteOptions(compression=codec, use_threads=False)  # type: ignore[arg-type]
        self._offsets: list[list[int]] = []

    def write(self, rows: pa.Table) -> None:
        hashes = rows[KEY].to_numpy().view(np.uint64) * HASH_FACTOR >> np.uint64(32)
        numbers = (hashes % np.uint64(self._partitions)).astype(np.uint16)
        ordered = rows.combine_chunks().take(numbers.argsort(kind="stable"))
        counts = np.bincount(numbers, minlength=self._partitions)
        content, offsets = pa.BufferOutputStream(), [0]
        for stop, count in zip(counts.cumsum().tolist(), counts.tolist(), strict=True):
            with pa.ipc.new_stream(content, rows.schema, options=self._options) as stream:
                stream.write_table(ordered.slice(stop - count, count))
            offsets.append(content.tell())
        data = memoryview(content.getvalue()).cast("B")
        self._bucket.put(str(len(self._offsets)), data, use_multipart=False)
        self._offsets.append(offsets)

    def read(self, partition: int) -> pa.Table:
        options, pieces = pa.ipc.IpcReadOptions(use_threads=False), []
        for task, offsets in enumerate(self._offsets):
            start, end = offsets[partition : partition + 2]
            data = pa.py_buffer(self._bucket.get_range(str(task), start=start, end=end))
            pieces.append(pa.ipc.open_stream(data, options=options).read_all())
        return pa.concat_tables(pieces)


def write_and_read(
    link: Link, *, codec: str, source: str, store: str, partitions: int, task_bytes: int
) -> None:
    """Report the CPU time of all writes and reads, without that of the input and of the check."""
    shuffle = _Loop(store, partitions, codec) if codec else _Laminar(store, partitions)
    cpu_s, written, read = 0.0, np.zeros(2, np.int64), np.zeros(2, np.int64)
    for rows in _tasks(source, task_bytes):
        started = time.process_time()
        shuffle.write(rows)
        cpu_s += time.process_time() - started
        written += _checksum(rows)
    write_cpu_s, keys = cpu_s, 0
    for partition in range(partitions):
        started = time.process_time()
        rows = shuffle.read(partition)
        cpu_s += time.process_time() - started
        read += _checksum(rows)
        keys += pc.count_distinct(rows[KEY]).as_py()
    link.report(
        cpu_s=cpu_s,
        write_cpu_s=write_cpu_s,
        is_complete=bool((written == read).all()),
        keys=keys,
        peak_bytes=peak_rss_bytes(os.getpid()),
    )


def _tasks(source: str, task_bytes: int) -> Iterator[pa.Table]:
    for path in sorted(Path(source).glob("*.parquet")):
        file, batches = pq.ParquetFile(path), []
        schema = without_views(file.schema_arrow)
        for batch in file.iter_batches():
            batches.append(batch.cast(schema))
            if sum(part.nbytes for part in batches) >= task_bytes:
                yield pa.Table.from_batches(batches)
                batches = []
        if batches:
            yield pa.Table.from_batches(batches)


def _checksum(rows: pa.Table) -> tuple[int, int]:
    return len(rows), int((pl.DataFrame(rows).hash_rows() % 1_000_003).sum())


def node_share(
    link: Link, *, store: str, scratch: str, outputs: int, partitions: int, **rows: Any
) -> None:
    """Report the requests and the CPU time per GiB of a node that merges into ``store``."""
    tasks = Tasks(partitions=partitions, **rows)
    storage: dict[str, Any] = {"memory_limit": MEMORY_LIMIT, "spill_dir": scratch}
    with laminar.connect(laminar.NodeConfig("writer")) as node:
        handles, writing_s = tasks.write(node, outputs, **storage)
        started = time.process_time()
        merged = node.merge_outputs(handles, store=store, **storage)
        writing_s += time.process_time() - started
        writes = node.statistics().retained.store.write_requests
    sample, sample_gib = tasks.sample()
    started = time.process_time()
    for partition in sample:
        check(laminar.read_shuffle(merged, partition).read_all(), tasks.totals[partition].tolist())
    link.report(
        writes=writes / tasks.gib,
        reads=laminar.store_statistics().read_requests / sample_gib,
        cpu_s=writing_s / tasks.gib + (time.process_time() - started) / sample_gib,
    )


def queries(
    link: Link,
    *,
    tables: Tables,
    texts: Mapping[str, str],
    store: str | None,
    kills: bool,
    scratch: str,
) -> None:
    """Report the cost of each query in one context, and leave its rows in ``scratch``.

    The reported run is the second one. With ``kills``, all workers are killed during it.
    """
    options: dict[str, Any] = {"workers": CORES, "memory_limit_bytes": WORKER_MEMORY_BYTES}
    with laminar.Context(tables, shuffle_store=store, **options) as context:
        context.sql(WARM_UP).read_all()
        for number, text in texts.items():
            rows, report = _measured(context, text, Path(scratch, "result"))
            if not kills:
                rows, report = _measured(context, text, Path(scratch, "result"))
            killed_cpu_s: list[float] = []
            while kills and not killed_cpu_s:  # a faster run may end before the kill
                with _killing_workers(KILL_AT * report["seconds"]) as killed_cpu_s:
                    rows, report = _measured(context, text, Path(scratch, "result"))
            report["cpu_s"] += sum(killed_cpu_s)
            Path(scratch, f"{number}.pickle").write_bytes(pickle.dumps(rows))
            link.report(**report)


def _measured(context: laminar.Context, text: str, out: Path) -> tuple[Any, dict[str, Any]]:
    cpu_before, started = own_cpu_seconds(), time.monotonic()
    summary = context.sql(text, out=out, overwrite=True)
    rows = rows_of(pq.read_table(out))
    return rows, {
        "seconds": time.monotonic() - started,
        "cpu_s": own_cpu_seconds() - cpu_before,
        "requests": summary.store_write_requests + summary.store_read_requests,
        "shuffled_bytes": summary.bytes_shuffled,
    }


@contextmanager
def _killing_workers(delay_s: float) -> Iterator[list[float]]:
    """Yield a list that gets the CPU time of each killed worker."""
    cpu_s: list[float] = []

    def kill(worker: psutil.Process) -> None:
        cpu_s.append(sum(worker.cpu_times()[:2]))
        worker.send_signal(signal.SIGKILL)

    workers = [child for child in descendants(os.getpid()) if "laminar.batch" in child.cmdline()]
    timer = threading.Timer(delay_s, lambda: list(map(kill, workers)))
    timer.start()
    try:
        yield cpu_s
    finally:
        timer.cancel()
