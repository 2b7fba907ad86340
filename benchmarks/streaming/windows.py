"""How the cost of a hopping window depends on length / every."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.contest import Contest
from benchmarks.nexmark import EVENTS
from benchmarks.settings import Settings
from benchmarks.streaming.engines import OURS, Engines, Task

LENGTHS_S = (10, 4, 60)


def contests(settings: Settings) -> Iterator[Contest]:
    """Each length is compared with Nexmark's ten seconds."""
    tasks = [Task("q5", EVENTS, length) for length in LENGTHS_S]
    with Engines(settings) as engines:
        group = [
            replace(
                engines.contestant(OURS, task),
                name=f"{task.window_s} s windows",
                ours=task is not tasks[0],
            )
            for task in tasks
        ]
        yield Contest(
            title="Nexmark query 5 by window length",
            unit="M rows/s",
            higher_is_better=True,
            has_peers=False,
            groups=[group],
            targets={(group[-1].name, group[0].name): 1.0},
            remark=(
                f"Laminar alone, {tasks[0].rows:,} bids, a window every 2 s; checked against "
                "DuckDB. A ratio of 1 means that the cost does not depend on length / every."
            ),
            warm_ups=0,
        )
