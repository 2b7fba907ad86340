"""Upserts of the changes in a Parquet file or a topic: ``laminar.flow``, and plain loops.

A ``target`` is a PostgreSQL URL, whose table is ``customers``; a SQLite file; or a Delta table.
"""

from __future__ import annotations

import bisect
import os
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import polars as pl
import pyarrow as pa
import pyarrow.csv as csv
import pyarrow.parquet as pq

from benchmarks.child import Link
from benchmarks.process import descendants, peak_rss_bytes

UPSERT = (
    "INSERT INTO customers AS stored SELECT * FROM stage ON CONFLICT (id) DO UPDATE SET "
    "lsn = excluded.lsn, name = excluded.name, amount = excluded.amount "
    "WHERE stored.lsn <= excluded.lsn"
)
STAGE = "CREATE TEMP TABLE stage (LIKE customers) ON COMMIT DROP"
START_DELAY_S = 4.0
"""The job's workers start within this time."""


def laminar_file(link: Link, *, source: str, target: str, scratch: str, **_: Any) -> None:
    """Apply a file."""
    from laminar import flow

    _timed(link, lambda: _run(flow.files(source), target, scratch))


def laminar_topic(
    link: Link, *, servers: str, topic: str, target: str, scratch: str, **_: Any
) -> None:
    """Apply a topic."""
    from laminar.flow import kafka

    change = kafka.json({"id": "int64", "lsn": "int64", "name": "string", "amount": "double"})
    source = kafka.source(servers, topic, endless=False, format=change)
    _timed(link, lambda: _run(source, target, scratch))


def psycopg_loop(link: Link, *, source: str, target: str, batch_rows: int, scratch: str) -> None:
    """``COPY`` as CSV."""
    import psycopg

    def loop() -> None:
        with psycopg.connect(target) as connection:
            for rows in _last_changes(source, batch_rows):
                connection.execute(STAGE)
                with connection.cursor().copy("COPY stage FROM STDIN (FORMAT csv)") as copy:
                    for batch in rows.to_batches(16_384):
                        text = pa.BufferOutputStream()
                        csv.write_csv(batch, text, csv.WriteOptions(include_header=False))
                        copy.write(memoryview(text.getvalue()))
                connection.execute(UPSERT)
                connection.commit()

    _timed(link, loop)


def adbc_loop(link: Link, *, source: str, target: str, batch_rows: int, scratch: str) -> None:
    """``COPY`` in the binary format."""
    from adbc_driver_postgresql import dbapi

    def loop() -> None:
        with dbapi.connect(target) as connection, connection.cursor() as cursor:
            for rows in _last_changes(source, batch_rows):
                cursor.execute(STAGE)
                cursor.adbc_ingest("stage", rows, mode="append", temporary=True)
                cursor.execute(UPSERT)
                connection.commit()

    _timed(link, loop)


def merge_loop(link: Link, *, source: str, target: str, batch_rows: int, scratch: str) -> None:
    """One ``MERGE`` for each batch, from whose keys ``deltalake`` derives the files to read."""
    from deltalake import DeltaTable

    def loop() -> None:
        table = DeltaTable(target)
        for rows in _last_changes(source, batch_rows, is_sorted=False):
            merger = table.merge(rows, "t.id = s.id", "s", "t", streamed_exec=False)
            merger.when_matched_update_all("t.lsn <= s.lsn").when_not_matched_insert_all().execute()

    _timed(link, loop)


def laminar_delays(
    link: Link, *, target: str, rate: int, count: int, every_s: float, scratch: str
) -> None:
    """Emit ``rate`` changes a second, and report how long each has taken to become visible."""
    from laminar import flow

    start = time.monotonic() + START_DELAY_S

    def changes(first: int) -> Iterator[pa.RecordBatch]:
        for lsn in range(first, count):
            time.sleep(max(0.0, start + lsn / rate - time.monotonic()))
            yield pa.record_batch(
                {"id": [lsn % rate], "lsn": [lsn], "name": ["a"], "amount": [0.0]}
            )

    seen: list[tuple[int, float]] = [(-1, 0.0)]

    def watch() -> None:
        newest = _newest_change(target)
        while seen[-1][0] < count - 1:
            seen.append((newest(), time.monotonic()))
            time.sleep(0.005)

    (watcher := threading.Thread(target=watch, daemon=True)).start()
    _run(flow.batches(changes), target, scratch, checkpoint_every_s=every_s)
    watcher.join()
    times = (seen[bisect.bisect_left(seen, (lsn, 0.0))][1] for lsn in range(count))
    link.report(delays=[at - start - lsn / rate for lsn, at in enumerate(times)])


def _newest_change(target: str) -> Callable[[], int]:
    query = "SELECT coalesce(max(lsn), -1) FROM customers"
    if "://" in target:
        import psycopg

        server = psycopg.connect(target, autocommit=True)
        return lambda: server.execute(query).fetchall()[0][0]
    if target.endswith(".db"):
        file = sqlite3.connect(target)
        return lambda: file.execute(query).fetchall()[0][0]
    from deltalake import DeltaTable

    table = DeltaTable(target)

    def from_statistics() -> int:
        table.update_incremental()
        files = pa.table(table.get_add_actions(flatten=True))
        return max(files["max.lsn"].to_pylist()) if len(files) else -1

    return from_statistics


def _run(source: Any, target: str, scratch: str, **options: Any) -> None:
    from laminar import flow

    if "://" in target or target.endswith(".db"):
        sink = flow.database(target, "customers", key="id", version="lsn")
    else:
        sink = flow.delta(target, key="id", version="lsn")
    flow.run(flow.read(source).write(sink), workers=1, store=f"{scratch}/state", **options)


def _last_changes(source: str, batch_rows: int, *, is_sorted: bool = True) -> Iterator[pa.Table]:
    """The file is in the order of its versions. Sorted keys help an index, but not a merge."""
    for batch in pq.ParquetFile(source).iter_batches(batch_rows):
        rows = pl.DataFrame(batch).unique("id", keep="last")
        yield (rows.sort("id") if is_sorted else rows).to_arrow()


def _timed(link: Link, work: Callable[[], None]) -> None:
    peaks = [0]

    def watch_memory() -> None:
        while True:
            peaks.extend(peak_rss_bytes(process.pid) for process in descendants(os.getpid()))
            time.sleep(0.1)

    threading.Thread(target=watch_memory, daemon=True).start()
    started = time.monotonic()
    work()
    seconds = time.monotonic() - started
    link.report(seconds=seconds, peak_mib=max(peaks) / 2**20)
