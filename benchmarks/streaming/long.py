"""Nexmark on inputs that take about ten seconds, so that fixed costs do not decide."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.contest import Contest
from benchmarks.nexmark import TITLES
from benchmarks.settings import Settings
from benchmarks.streaming.engines import ARRAYS, BATCHES, OURS, Engines, Task

EVENTS = {
    "sum": 360_000_000,
    "q5": 120_000_000,
    "q1": 120_000_000,
    "q2": 360_000_000,
    "q3": 900_000_000,
    "q8": 900_000_000,
}
METHOD = "The method is that of the short inputs above; the rates exclude start-up."


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each query."""
    with Engines(settings) as engines:
        for query, title in TITLES.items():
            task = Task(query, EVENTS[query])
            peers = [BATCHES, *[ARRAYS] * (query == "sum")]
            yield Contest(
                title=f"{title}, {task.rows / 1e6:g} M rows",
                unit="M rows/s",
                higher_is_better=True,
                groups=[[engines.contestant(name, task) for name in (OURS, *peers)]],
                targets={(OURS, peer): 0.8 for peer in peers},
                warm_ups=0,
            )
