"""A running sum and Nexmark queries 1, 2, 3, 5 and 8, against PyFlink and batched Bytewax."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.contest import Contest
from benchmarks.settings import Settings
from benchmarks.streaming.engines import ARRAYS, BATCHES, FLINK, OURS, Engines, Task

EVENTS = 20_000_000
JOIN_EVENTS = 40_000_000
"""The joins read people and auctions, which are 8 % of the events."""
TITLES = {
    "sum": "Running sum of bids by auction",
    "q5": "Query 5, hot items (hopping window)",
    "q1": "Query 1, currency conversion",
    "q2": "Query 2, selection",
    "q3": "Query 3, local items (join)",
    "q8": "Query 8, new users (window join)",
}
METHOD = """\
Each engine has two workers, checkpoints every second, reads the same Parquet row groups and writes
snappy Parquet. Every output is compared with DuckDB's answer by row count and checksum (the sum by
its final value per key). The clock runs from the start of the job on running workers to its end,
so the rates exclude start-up, which has its own column. Laminar has default settings.
The input is one million generated events, repeated with later times and new ids.

- PyFlink runs SQL entirely in one JVM, which stays up and runs each query once before it is timed.
  It uses mini-batches, two-phase aggregation, object reuse, heap state and the parallel garbage
  collector, and gets the row groups as one file per worker.
- Bytewax has Arrow batches as its items, with operators written for each query on polars.
  The sum and query 3 key their state by ranges of ids, so that a snapshot has only recent ids.
  The sum keeps each range in a dict or, as a second variant, in sorted numpy arrays.
  Its sink is not transactional and does not sync; Laminar's and Flink's are exactly-once."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each query."""
    with Engines(settings) as engines:
        for query, title in TITLES.items():
            task = Task(query, JOIN_EVENTS if query in ("q3", "q8") else EVENTS)
            names = [OURS, BATCHES, FLINK, *[ARRAYS] * (query == "sum")]
            targets = {FLINK: 2.0} | ({BATCHES: 1.0} if query == "sum" else {})
            yield Contest(
                title=f"{title}, {task.rows / 1e6:g} M rows",
                unit="M rows/s",
                higher_is_better=True,
                groups=[[engines.contestant(name, task) for name in names]],
                targets={(OURS, peer): times for peer, times in targets.items()},
                warm_ups=0,
            )
