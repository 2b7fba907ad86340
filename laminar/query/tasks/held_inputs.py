"""Chooses the fetched inputs that tasks keep in memory, for ``worker.handover``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from laminar.arrow.row_sizes import least_bytes
from laminar.batch.protocol import Output
from laminar.partition.gather import is_view
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.worker.feeds import Fetch
from laminar.query.worker.handover import can_hand_over
from laminar.query.worker.tasks import Task

BATCH_BYTES_MIN: Final = 256 << 10
"""Smaller batches are written and read about as fast as their tickets."""


def held_files(
    plan: ops.Plan,
    tasks: Sequence[Task],
    outputs: Mapping[int, Sequence[Output]],
    memory: Memory,
    batch_rows: int,
) -> frozenset[str]:
    """The files of a bound plan whose rows stay in memory. All its ``tasks`` must have room."""
    # The size of a task that shares a partition omits the rows that the others read too.
    if any(isinstance(feed, Fetch) and feed.piece for task in tasks for feed in task.feeds):
        return frozenset()
    task_bytes = max((task.size_bytes for task in tasks), default=0)
    names: set[str] = set()
    for read in ops.reads(plan):
        rows = sum(output.rows for output in outputs[read.stage])
        # A broadcast is written only once, and would stay beside its hash table.
        if not rows or read.distribution == "broadcast" or not can_hand_over(read.schema):
            continue
        row_bytes = sum(output.size_bytes for output in outputs[read.stage]) / rows
        view_bytes = sum(map(least_bytes, filter(is_view, read.schema.types)))  # not shuffled
        fits = task_bytes * (row_bytes + view_bytes) <= memory.held_bytes * row_bytes
        if fits and min(task_bytes, batch_rows * row_bytes) >= BATCH_BYTES_MIN:
            names.update(read.files)
    return frozenset(names)
