"""The Nexmark queries against Bytewax with single rows as its items."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.contest import Contest
from benchmarks.nexmark import TITLES
from benchmarks.settings import Settings
from benchmarks.streaming.engines import OURS, ROWS, Engines, Task

EVENTS = {"q3": 4_000_000, "q5": 100_000}
EVENTS_DEFAULT = 1_000_000
METHOD = """\
The same queries, checks and clock, with Bytewax in its usual style: one Python tuple per row, and
its built-in window operators. Both engines get an input small enough for that style, so Laminar's
time is mostly the fixed cost of a job. Bytewax closes its windows at the end of the input, because
its per-key watermarks would drop the rows of the slower reader."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each query."""
    with Engines(settings) as engines:
        for query, title in TITLES.items():
            task = Task(query, EVENTS.get(query, EVENTS_DEFAULT))
            yield Contest(
                title=f"Single rows: {title}",
                unit="M rows/s",
                higher_is_better=True,
                groups=[[engines.contestant(name, task) for name in (OURS, ROWS)]],
                remark=f"{task.rows:,} input rows.",
                warm_ups=0,
            )
