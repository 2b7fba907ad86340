"""Repartitioning and the join against the distributed engines."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.batch.join import join
from benchmarks.contest import Contest
from benchmarks.parquet import DASK, PARTITIONS, SPARK, WORKERS, lineitem
from benchmarks.settings import Settings


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial takes half a minute or more."""
    scales = (1,) if settings.quick else (1, 10)
    for contest in (
        lineitem(settings, 1, PARTITIONS, {DASK: 4.0, SPARK: 4.0}, WORKERS),
        *(join(settings, scale, {"Dask": 4.0, "Spark": 4.0}) for scale in scales),
    ):
        yield replace(contest, title=f"{contest.title}, against Dask and Spark", warm_ups=0)
