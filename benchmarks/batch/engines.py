"""The file shuffle against the distributed engines."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.contest import Contest
from benchmarks.parquet import DASK, PARTITIONS, SPARK, WORKERS, lineitem
from benchmarks.settings import Settings


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial takes half a minute."""
    contest = lineitem(settings, 1, PARTITIONS, {DASK: 4.0, SPARK: 4.0}, WORKERS)
    yield replace(contest, title=f"{contest.title}, against Dask and Spark", warm_ups=0)
