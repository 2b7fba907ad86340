"""Queries and a shuffle on S3 with 30 ms per request: seconds."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from pyarrow.fs import S3FileSystem, copy_files

from benchmarks import data
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.minio import minio
from benchmarks.parquet import KEY, PARTITIONS, WORKERS, run_peer, scaled
from benchmarks.process import Child, ChildError, laminar_command, run_command
from benchmarks.settings import Settings
from tests.storage.relay import Relay

OURS, POLARS, TUNED = "Laminar", "polars", "polars, more requests in flight"
TUNING = dict.fromkeys(
    ("POLARS_CONCURRENCY_BUDGET", "POLARS_MAX_CONCURRENT_SCANS", "POLARS_ROW_GROUP_PREFETCH_SIZE"),
    "64",
)
SOURCE, OUTPUT = "s3://lake/lineitem", "s3://lake/out"
DELAY_S, TIMEOUT_SECONDS = 0.03, 300.0
REQUESTS, FIRST_REQUESTS = "requests", "requests of the first run"
SCAN = "select sum(l_extendedprice), sum(l_discount) from t where l_shipdate >= date '1994-01-01'"
SUM = "select sum(v) from t"
METHOD = f"""\
A relay in front of MinIO delays each request by 30 ms and counts it; both run on the same two
cores. A query is repeated in one process, by Laminar in a context, and is checked against DuckDB.
The scan sums two columns under a filter on a third. A small file has 1,000 rows. The shuffle is
timed as a whole process, and checked by a checksum of all values. polars uses its streaming engine,
with its defaults and with {", ".join(f"`{name}`" for name in TUNING)} at 64."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Each at two sizes; the targets are for the smaller one."""
    for factor in (1,) if settings.quick else (1, 10):
        scale, files = scaled(settings, factor), 30 if settings.quick else 300 * factor
        lineitem = data.lineitem(settings.cache, scale)
        small = data.generated(settings.cache / f"small-sums-{files}", partial(_write_small, files))
        for title, start, target in (
            (
                f"A scan of lineitem SF {scale:g}, three columns",
                partial(_query, SCAN, lineitem),
                0.8,
            ),
            (f"A sum over {files:,} small files", partial(_query, SUM, small), 1.0),
            (
                f"A shuffle of lineitem SF {scale:g}, bucket to bucket",
                partial(_shuffle, lineitem),
                1.0,
            ),
        ):
            contestants = [
                Contestant(name, partial(start, name, settings), ours=name == OURS)
                for name in (OURS, POLARS, TUNED)
            ]
            yield Contest(
                title=title,
                unit="seconds",
                higher_is_better=False,
                groups=[contestants],
                targets={(OURS, POLARS): target} if factor == 1 else {},
                ceilings={REQUESTS: 400} if factor == 1 and "small" in title else {},
                repeats=None if factor == 1 else 2 if "shuffle" in title else 5,
                warm_ups=int(factor == 1),
            )


def _write_small(files: int, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for number in range(files):
        pq.write_table(pa.table({"v": range(number, number + 1000)}), folder / f"{number}.parquet")


@contextmanager
def _slow_store(
    source: Path, name: str, settings: Settings
) -> Iterator[tuple[Relay, S3FileSystem]]:
    root = settings.scratch / "s3" / str((OURS, POLARS, TUNED).index(name))
    with minio(root) as (address, lake), Relay(address, DELAY_S) as relay:
        copy_files(str(source), "lake/lineitem", destination_filesystem=lake)
        os.sync()
        yield relay, lake
    shutil.rmtree(root)


def _environment(relay: Relay, name: str) -> AbstractContextManager[object]:
    variables = {"AWS_ENDPOINT_URL": relay.url, "AWS_ALLOW_HTTP": "true"}
    return patch.dict(os.environ, variables | (TUNING if name == TUNED else {}))


@contextmanager
def _query(query: str, source: Path, name: str, settings: Settings) -> Iterator[Trial]:
    def run() -> tuple[float, int]:
        relay.requests.clear()
        child.send(run=True)
        report = child.expect(TIMEOUT_SECONDS)
        if report["row"] != list(map(str, expected)):
            raise ChildError(f"the result is {report['row']}, not {expected}")
        return report["seconds"], len(relay.requests)

    def trial() -> Sample:
        seconds, requests = run()
        return Sample(seconds, {REQUESTS: requests, FIRST_REQUESTS: first_requests})

    [expected] = duckdb.sql(f"with t as (from '{source}/*.parquet') {query}").fetchall()
    with _slow_store(source, name, settings) as (relay, _):
        with _environment(relay, name):
            entry = f"bucket_queries:{'with_laminar' if name == OURS else 'with_polars'}"
            child = Child(entry, settings.logs, query=query, source=SOURCE)
        try:
            _, first_requests = run()
            yield trial
        finally:
            child.stop()


@contextmanager
def _shuffle(source: Path, name: str, settings: Settings) -> Iterator[Trial]:
    def trial() -> Sample:
        relay.requests.clear()
        with _environment(relay, name):
            if name == OURS:
                seconds = run_command(command, timeout_seconds=TIMEOUT_SECONDS).seconds
            else:
                seconds = run_peer("polars:parquet", SOURCE, KEY, OUTPUT, settings).value
        copy = settings.scratch / "s3" / "out"
        copy.mkdir()
        copy_files("lake/out", str(copy), source_filesystem=lake)
        verify(f"{name} on S3", copy, f"from {scan(source)}")
        lake.delete_dir("lake/out")
        shutil.rmtree(copy)
        return Sample(seconds, {REQUESTS: len(relay.requests)})

    command = [*laminar_command(), "shuffle", SOURCE, "--by", KEY, "--out", OUTPUT, "--json"]
    command += ["--partitions", str(PARTITIONS), "--threads", str(WORKERS)]
    with _slow_store(source, name, settings) as (relay, lake):
        yield trial
