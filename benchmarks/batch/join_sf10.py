"""The join at scale factor 10."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.batch.join import join
from benchmarks.contest import Contest
from benchmarks.settings import Settings


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial takes minutes."""
    contest = join(settings, 10, {"DuckDB": 2.5, "polars": 0.8, "Dask": 4.0, "Spark": 4.0})
    yield replace(contest, warm_ups=0, remark="The method is that of the join above.")
