"""Nexmark on inputs that take ten seconds or more, so that fixed costs do not decide."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.contest import Contest
from benchmarks.nexmark import TITLES
from benchmarks.release import PREVIOUS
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
ORDERED_EVENTS = 40_000_000
ORDERED = {
    "unique": "the first bid of each auction, with a TTL",
    "timer": "a timer for each bidder, with min_delay",
}
METHOD = """\
The method is that of the short inputs above. The previous release shows the cost of putting rows
into event-time order. In the last two contests nothing expires before the end, so that its results
are right too."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each query, and two for the operators that order their rows."""
    with Engines(settings) as engines:
        for query, title in (TITLES | ORDERED).items():
            task = Task(query, EVENTS.get(query, ORDERED_EVENTS))
            peers = [] if query in ORDERED else [BATCHES, *[ARRAYS] * (query == "sum")]
            yield Contest(
                title=f"Long Nexmark: {title}",
                unit="M rows/s",
                higher_is_better=True,
                groups=[[engines.contestant(name, task) for name in (OURS, *peers, PREVIOUS)]],
                targets={(OURS, PREVIOUS): 0.9} | {(OURS, peer): 0.8 for peer in peers},
                remark=f"{task.rows:,} input rows.",
                warm_ups=0,
            )
