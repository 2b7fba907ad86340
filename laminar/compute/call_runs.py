"""Which partitions each task calls the function on. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

RUN_BYTES_MAX: Final = 32 << 20
RUNS_IN_MEMORY: Final = 32
"""A run of several partitions is fetched whole, so it has at most this fraction of the limit."""

RUN_PARTITIONS_MAX: Final = 32
TASKS_PER_WORKER_MIN: Final = 16
"""A function may be slow on few rows. Short runs let all workers end together, and keep the work
that a loss repeats small."""


def call_runs(sizes: Sequence[float], workers: int, memory_limit_bytes: int) -> list[range]:
    """Consecutive small partitions share a task, and a large one has its own."""
    bytes_max = min(RUN_BYTES_MAX, memory_limit_bytes // RUNS_IN_MEMORY)
    tasks_min = TASKS_PER_WORKER_MIN * workers
    # The calls with rows are the slow ones, however many empty partitions lie between them.
    filled_max = max(1, sum(map(bool, sizes)) // tasks_min)
    length_max = min(RUN_PARTITIONS_MAX, max(1, len(sizes) // tasks_min))
    runs, start, total, filled = [], 0, 0.0, 0
    for partition, size in enumerate(sizes):
        total, filled = total + size, filled + bool(size)
        is_full = total > bytes_max or filled > filled_max or partition - start == length_max
        if is_full and partition > start:
            runs.append(range(start, partition))
            start, total, filled = partition, size, int(bool(size))
    return [*runs, range(start, len(sizes))]
