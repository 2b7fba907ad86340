"""The join at scale factor 10, and how Laminar's time and memory grow from scale factor 1."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.batch.join import OURS, join, trial_of
from benchmarks.contest import Contest, Contestant
from benchmarks.settings import Settings

TENTH = f"{OURS}, a tenth of the rows"


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial takes minutes."""
    contest = join(settings, 10, {"DuckDB": 2.5, "polars": 0.8, "Dask": 4.0, "Spark": 4.0})
    yield replace(
        contest,
        groups=[[Contestant.from_trial(TENTH, trial_of(OURS, 1, settings)), *contest.groups[0]]],
        targets={**contest.targets, (OURS, TENTH): 1 / 11},
        warm_ups=0,
    )
