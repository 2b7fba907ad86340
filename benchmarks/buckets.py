"""Bucketed output: Laminar against Spark's ``bucketBy``."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path

import duckdb
import pyarrow.parquet as pq

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.process import Child, ChildError, laminar_command, run_command
from benchmarks.settings import Settings
from laminar import HashPartitioner

KEY = "l_orderkey"
BUCKETS = 16
WORKERS = 2
SCALE, SCALE_QUICK = 1.0, 0.01
TIMEOUT_SECONDS = 400.0
OURS, SPARK = "--hash spark", "Spark bucketBy"


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest against Spark."""
    scale = SCALE_QUICK if settings.quick else SCALE
    source = data.lineitem(settings.cache, scale)
    ours = Contestant.from_trial(OURS, partial(_our_trial, source, settings), ours=True)
    yield Contest(
        title=f"Bucketed table: lineitem SF {scale:g} by {KEY} into {BUCKETS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[ours, Contestant(SPARK, partial(_spark, source, settings))]],
        targets={(OURS, SPARK): 5.0},
        remark=(
            "Laminar is timed as a whole process. Spark runs in one warm session, without its "
            "start-up, and repartitions first, so both write one unsorted snappy file per bucket. "
            "Every trial checks a checksum of all rows and the bucket of each row."
        ),
    )


def _our_trial(source: Path, settings: Settings) -> Sample:
    output = _fresh(settings)
    command = [*laminar_command(), "shuffle", str(source), f"--by={KEY}", f"--out={output}"]
    command += ["--hash=spark", f"--partitions={BUCKETS}", f"--workers={WORKERS}", "--quiet"]
    seconds = run_command(command, timeout_seconds=TIMEOUT_SECONDS).seconds
    _check(source, output)
    return Sample(seconds)


@contextmanager
def _spark(source: Path, settings: Settings) -> Iterator[Trial]:
    child = Child(
        "spark:bucket_by",
        settings.logs,
        source=str(source),
        by=KEY,
        partitions=BUCKETS,
        workers=WORKERS,
        scratch=str(settings.scratch),
    )

    def trial() -> Sample:
        output = _fresh(settings)
        child.send(output=str(output))
        seconds = child.expect(TIMEOUT_SECONDS)["seconds"]
        _check(source, output)
        return Sample(seconds)

    try:
        child.expect(TIMEOUT_SECONDS)
        yield trial
    finally:
        child.stop()


def _fresh(settings: Settings) -> Path:
    output = settings.scratch / "buckets"
    shutil.rmtree(output, ignore_errors=True)
    os.sync()
    return output


def _checksum(folder: Path) -> object:
    query = "select count(*), sum(hash(t)) from read_parquet(?) t"
    return duckdb.execute(query, [f"{folder}/*.parquet"]).fetchone()


_source_checksum = cache(_checksum)


def _check(source: Path, output: Path) -> None:
    if _checksum(output) != _source_checksum(source):
        raise ChildError(f"{output} does not have the rows of {source}")
    partitioner = HashPartitioner([KEY], ["all"], BUCKETS, hash="spark")
    for path in output.glob("*.parquet"):
        bucket = int(path.name.partition("_")[2][:5])
        for batch in pq.read_table(path, columns=[KEY]).to_batches():
            if (partitioner.vnodes(batch) != bucket).any():
                raise ChildError(f"{path} has rows of other buckets")
