"""Bucketed output: Laminar against Spark's ``bucketBy``, and the hashes against the default."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any

import duckdb
import pyarrow.parquet as pq

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.process import Child, ChildError, laminar_command, run_command
from benchmarks.settings import Settings
from laminar import HashPartitioner

KEY, TEXT_KEY = "l_orderkey", "l_comment"
BUCKETS = 16
WORKERS = 2
SCALE, SCALE_QUICK = 1.0, 0.01
TIMEOUT_SECONDS = 400.0
SPARK = "Spark bucketBy"


def contests(settings: Settings) -> Iterator[Contest]:
    """One contest against Spark, and one of the hashes on text, where they differ most."""
    scale = SCALE_QUICK if settings.quick else SCALE
    source = data.lineitem(settings.cache, scale)

    def laminar(name: str, key: str) -> Contestant:
        trial = partial(_our_trial, source, key, name, settings)
        return Contestant.from_trial(f"--hash {name}", trial, ours=name != "laminar")

    yield Contest(
        title=f"Bucketed table: lineitem SF {scale:g} by {KEY} into {BUCKETS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[laminar("spark", KEY), Contestant(SPARK, partial(_spark, source, settings))]],
        targets={("--hash spark", SPARK): 5.0},
        remark=(
            "Laminar is timed as a whole process. Spark runs in one warm session, without its "
            "start-up, and repartitions first, so both write one unsorted snappy file per bucket. "
            "Every trial checks a checksum of all rows and the bucket of each row."
        ),
    )
    default, *others = (laminar(name, TEXT_KEY) for name in ("laminar", "spark", "iceberg"))
    yield Contest(
        title=f"Bucket hashes: lineitem SF {scale:g} by {TEXT_KEY} into {BUCKETS}",
        unit="seconds",
        higher_is_better=False,
        groups=[[*others, default]],
        targets={(other.name, default.name): 0.91 for other in others},
    )


def _our_trial(source: Path, key: str, name: str, settings: Settings) -> Sample:
    output = _fresh(settings)
    command = [*laminar_command(), "shuffle", str(source), f"--by={key}", f"--out={output}"]
    command += [f"--hash={name}", f"--partitions={BUCKETS}", f"--workers={WORKERS}", "--quiet"]
    seconds = run_command(command, timeout_seconds=TIMEOUT_SECONDS).seconds
    _check(source, output, key, name)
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
        _check(source, output, KEY, "spark")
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


def _check(source: Path, output: Path, key: str, name: Any) -> None:
    if _checksum(output) != _source_checksum(source):
        raise ChildError(f"{output} does not have the rows of {source}")
    partitioner = HashPartitioner([key], ["all"], BUCKETS, hash=name)
    for path in output.glob("*.parquet"):
        bucket = int(path.name.partition("_" if name == "spark" else "-")[2][:5])
        for batch in pq.read_table(path, columns=[key]).to_batches():
            if (partitioner.vnodes(batch) != bucket).any():
                raise ChildError(f"{path} has rows of other buckets")
