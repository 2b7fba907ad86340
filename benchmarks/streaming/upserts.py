"""Keeping a table current: upserts into PostgreSQL and Delta, and the delay of a change."""

from __future__ import annotations

import os
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any

import deltalake
import duckdb
import numpy as np
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from benchmarks import release
from benchmarks.contest import Contest, Contestant, Measure, Sample
from benchmarks.kafka import PARTITIONS, Cluster
from benchmarks.process import ChildError, PeerMissing, measured
from benchmarks.settings import Settings
from benchmarks.stats import percentile
from tests import postgres_server

OURS, QUIX = "Laminar", "Quix Streams"
PSYCOPG, ADBC, MERGE = "loop with psycopg", "loop with ADBC", "loop of MERGE"
SMALL, LARGE = "Laminar, small table", "Laminar, ten times the table"
PEAK = "peak MiB of a process"
POSTGRES_CHANGES, DELTA_CHANGES, TOPIC_CHANGES = 4_000_000, 10_000_000, 2_000_000
BATCH_ROWS = 3_000_000
"""At least the rows that Laminar gives one statement."""
TABLE_ROWS, FILE_ROWS = 5_000_000, 500_000
QUICK_DIVISOR = 100
RATE, WARM_UP_S, MEASURE_S, CHECKPOINT_S = 200, 1, 5, 0.1
TIMEOUT_S = 1800
SERVER_SETTINGS = ("shared_buffers=2GB", "max_wal_size=16GB", "temp_buffers=256MB")
CREATE = "CREATE TABLE customers (id bigint PRIMARY KEY, lsn bigint, name text, amount float8)"
DIGEST = (
    "SELECT count(*), sum(id), sum(lsn), sum(lsn % 1000 * (id % 1000)), sum(length(name)), "
    "sum(CAST(amount * 4 AS bigint)) FROM {}"
)
METHOD = (
    "In the contests against a loop, versioned changes of random keys go from Parquet into an "
    f"empty table. A loop reduces {BATCH_ROWS:,} rows at a time to the last change of each key, "
    "sorts them for PostgreSQL, and records no progress. Laminar's time includes the start of its "
    "worker. Sums over all columns of the table are checked."
)
Target = Callable[[Path], AbstractContextManager[str]]
"""Sets up a table in a folder, and yields its location."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One worker; the database shares the machine."""
    settings.scratch.mkdir(parents=True, exist_ok=True)
    divisor = QUICK_DIVISOR if settings.quick else 1
    count, loop = POSTGRES_CHANGES // divisor, {PSYCOPG: "psycopg_loop"}
    title, loops = "Upserts into PostgreSQL", loop | {ADBC: "adbc_loop"}
    yield _against_loops(f"{title}, base size", loops, _postgres, count, settings)
    larger = f"{title}, ten times the changes and keys"
    yield _against_loops(larger, loop, _postgres, 10 * count, settings, repeats=1)
    count, loop = DELTA_CHANGES // divisor, {MERGE: "merge_loop"}
    yield _against_loops("Upserts into Delta, base size", loop, _delta, count, settings)
    larger = "Upserts into Delta, ten times the changes and keys"
    yield _against_loops(larger, loop, _delta, 10 * count, settings, repeats=1)
    yield _from_kafka(TOPIC_CHANGES // divisor, settings)
    yield _newest_keys(TABLE_ROWS // divisor, FILE_ROWS // divisor, settings)
    yield _delays(settings)


def _against_loops(
    title: str,
    loops: dict[str, str],
    target: Target,
    count: int,
    settings: Settings,
    repeats: int | None = None,
) -> Contest:
    trial = partial(_from_file, target, count, settings)
    entries = {OURS: "laminar_file", **loops}
    return Contest(
        title=title,
        unit="changes/s",
        higher_is_better=True,
        groups=[
            [
                Contestant.from_trial(name, partial(trial, entry), ours=name == OURS)
                for name, entry in entries.items()
            ]
        ],
        targets={(OURS, name): 0.8 for name in loops},
        remark=f"{count:,} changes of {count // 2:,} keys.",
        repeats=repeats,
        warm_ups=0,
    )


def _from_file(target: Target, count: int, settings: Settings, entry: str, **more: Any) -> Sample:
    source = _changes(count, settings.cache)
    options = {"source": str(source), "batch_rows": BATCH_ROWS, **more}
    report = _trial(f"upserts:{entry}", target, _expected(source), settings, **options)
    return Sample(count / report["seconds"], {PEAK: report["peak_mib"]})


def upserts_of(kind: str, settings: Settings, code: Path) -> Contestant:
    """The base size for ``postgres`` or ``delta``, with the package in the folder ``code``."""
    settings.scratch.mkdir(parents=True, exist_ok=True)
    target, count = (_delta, DELTA_CHANGES) if kind == "delta" else (_postgres, POSTGRES_CHANGES)
    count //= QUICK_DIVISOR if settings.quick else 1
    trial = partial(_from_file, target, count, settings, "laminar_file")
    return Contestant.from_trial(OURS, partial(trial, inside=release.importing(code)))


def _from_kafka(count: int, settings: Settings) -> Contest:
    cluster = Cluster()

    def trial(entry: str) -> Sample:
        source = _changes(count, settings.cache)
        cluster.filled = cluster.filled or _filled_topic(cluster, source)
        options = {"servers": cluster.servers, "topic": cluster.filled, "messages": count}
        report = _trial(entry, _postgres, _expected(source), settings, **options)
        return Sample(count / report["seconds"])

    entries = {OURS: "upserts:laminar_topic", QUIX: "quix:upsert"}
    return Contest(
        title="Upserts from Kafka into PostgreSQL",
        unit="changes/s",
        higher_is_better=True,
        groups=[
            [
                Contestant(name, partial(cluster.running, partial(trial, entry)), name == OURS)
                for name, entry in entries.items()
            ]
        ],
        targets={(OURS, QUIX): 3.0},
        remark=(
            f"{count:,} such changes as JSON in {PARTITIONS} partitions, with a checkpoint each "
            "second, timed from the start of the job to its end. Quix Streams runs at least once, "
            "and compares no versions."
        ),
        warm_ups=0,
    )


def _newest_keys(rows: int, file_rows: int, settings: Settings) -> Contest:
    count = rows // 100

    def trial(size: int) -> Sample:
        table = _large_table(size, file_rows, rows, settings.cache)
        source = settings.scratch / "newest.parquet"
        pq.write_table(_rows(np.arange(rows - count, rows), np.arange(count) + 1), source)

        @contextmanager
        def copy(folder: Path) -> Iterator[str]:
            yield str(shutil.copytree(table, folder / "table", copy_function=os.link))

        files = [str(source), *deltalake.DeltaTable(table).file_uris()]
        report = _trial(
            "upserts:laminar_file", copy, _expected(*files), settings, source=str(source)
        )
        return Sample(report["seconds"], {PEAK: report["peak_mib"]})

    large = Contestant.from_trial(LARGE, partial(trial, 10 * rows), ours=True)
    return Contest(
        title="Changing the newest keys of a Delta table",
        unit="s",
        higher_is_better=False,
        groups=[[large, Contestant.from_trial(SMALL, partial(trial, rows))]],
        targets={(LARGE, SMALL): 0.5},
        measures=[Measure(PEAK, target=0.5)],
        remark=(
            f"A whole job changes the same {count:,} newest keys of a table of {rows:,} rows, and "
            f"of one of {10 * rows:,}. Each file has {file_rows:,} consecutive keys."
        ),
    )


def _delays(settings: Settings) -> Contest:
    count = RATE * (WARM_UP_S + (1 if settings.quick else MEASURE_S))

    def trial(target: Target) -> Sample:
        lsn = np.arange(count - RATE, count)
        expected = (
            RATE,
            *(int(it.sum()) for it in (lsn % RATE, lsn, lsn % 1000 * (lsn % RATE))),
            RATE,
            0,
        )
        options = {"rate": RATE, "count": count, "every_s": CHECKPOINT_S}
        report = _trial("upserts:laminar_delays", target, expected, settings, **options)
        delays = [1000 * seconds for seconds in report["delays"][RATE * WARM_UP_S :]]
        return Sample(percentile(delays, 99), {"median ms": percentile(delays, 50)})

    targets = {"PostgreSQL": _postgres, "SQLite": _sqlite, "Delta": _delta}
    return Contest(
        title="From a change to its visibility: p99 delay",
        unit="ms",
        higher_is_better=False,
        groups=[
            [
                Contestant.from_trial(f"Laminar, {name}", partial(trial, target), ours=True)
                for name, target in targets.items()
            ]
        ],
        remark=(
            f"{RATE} changes a second for {MEASURE_S} s, with a checkpoint every {CHECKPOINT_S} s. "
            "Timed from each change's scheduled time to a reader that polls the table every 5 ms."
        ),
        warm_ups=0,
    )


def _trial(
    entry: str, target: Target, expected: tuple[int, ...], settings: Settings, **options: Any
) -> dict[str, Any]:
    with (
        tempfile.TemporaryDirectory(dir=settings.scratch) as scratch,
        target(Path(scratch)) as location,
    ):
        os.sync()
        report = measured(
            entry, settings.logs, TIMEOUT_S, target=location, scratch=scratch, **options
        )
        if (found := _digest(location)) != expected:
            raise ChildError(f"{entry} has left the sums {found} instead of {expected}")
    return report


@contextmanager
def _postgres(folder: Path) -> Iterator[str]:
    import psycopg

    if postgres_server.programs() is None:
        raise PeerMissing(postgres_server.MISSING)
    with postgres_server.Postgres(*SERVER_SETTINGS, parent=folder) as server:
        with psycopg.connect(server.url()) as connection:
            connection.execute(CREATE)
        yield server.url()


@contextmanager
def _sqlite(folder: Path) -> Iterator[str]:
    with closing(sqlite3.connect(folder / "shop.db")) as connection:
        connection.executescript(f"PRAGMA journal_mode = WAL; {CREATE}")
    yield str(folder / "shop.db")


@contextmanager
def _delta(folder: Path) -> Iterator[str]:
    deltalake.DeltaTable.create(folder / "table", _rows(np.arange(0), np.arange(0)).schema)
    yield str(folder / "table")


def _digest(location: str) -> tuple[int, ...]:
    import psycopg

    if os.path.isdir(location):
        files = deltalake.DeltaTable(location).file_uris()
        return tuple(duckdb.execute(DIGEST.format("read_parquet(?)"), [files]).fetchall()[0])
    with closing((psycopg if "://" in location else sqlite3).connect(location)) as connection:
        return tuple(map(int, connection.execute(DIGEST.format("customers")).fetchall()[0]))


@cache
def _expected(*files: Path | str) -> tuple[int, ...]:
    columns = "id, max(lsn) AS lsn, arg_max(name, lsn) AS name, arg_max(amount, lsn) AS amount"
    last = f"(SELECT {columns} FROM read_parquet(?) GROUP BY id)"
    with duckdb.connect() as connection:
        return tuple(connection.execute(DIGEST.format(last), [list(map(str, files))]).fetchall()[0])


def _rows(ids: Any, versions: Any) -> pa.Table:
    names = pc.binary_join_element_wise(
        "customer", pa.array(ids * 7 + versions).cast("string"), "-"
    )
    return pa.table({"id": ids, "lsn": versions, "name": names, "amount": versions % 4001 / 4})


def _changes(count: int, cache_folder: Path) -> Path:
    path = cache_folder / f"changes-{count}.parquet"
    if not path.exists():
        cache_folder.mkdir(parents=True, exist_ok=True)
        ids = np.random.default_rng(1).integers(count // 2, size=count)
        with pq.ParquetWriter(f"{path}.tmp", _rows(ids[:0], ids[:0]).schema) as writer:
            for start in range(0, count, FILE_ROWS):
                some = ids[start : start + FILE_ROWS]
                writer.write_table(_rows(some, np.arange(len(some)) + start))
        os.rename(f"{path}.tmp", path)
    return path


def _large_table(size: int, file_rows: int, end: int, cache_folder: Path) -> Path:
    """A table with the ``size`` keys before ``end``."""
    path = cache_folder / f"customers-{size}-{end}"
    if not path.exists():
        shutil.rmtree(f"{path}.tmp", ignore_errors=True)
        for start in range(end - size, end, file_rows):
            ids = np.arange(start, start + file_rows)
            deltalake.write_deltalake(f"{path}.tmp", _rows(ids, 0 * ids), mode="append")
        os.rename(f"{path}.tmp", path)
    return path


def _filled_topic(cluster: Cluster, source: Path) -> str:
    from confluent_kafka import Producer

    topic, producer = cluster.topic(), Producer({"bootstrap.servers": cluster.servers})
    for rows in pl.read_parquet(source).iter_slices(50_000):
        for key, message in zip(rows["id"], rows.write_ndjson().splitlines(), strict=True):
            producer.produce(topic, message, partition=key % PARTITIONS)
        producer.flush()
    return topic
