"""Divides the input of ``map_batches`` into slices, which are the partitions of the job. Pure.

Invariant: the slices have each row once, in the order of the input.

A slice is usually some whole splits. A split is cut only if workers would otherwise be idle, since
the reader of each part must decode, and drop, the rows before it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.scheduling import task_sizes

SLICES_PER_WORKER: Final = 8
"""A function may be slow on few rows. With several slices each, the workers finish together."""

REREAD_BYTES: Final = 64 << 20
"""The parts of one split may decode this much together, even if no worker would be idle."""


class Slice(NamedTuple):
    """The rows of the splits from ``first`` up to ``stop``. The map manifest stores these."""

    first: int
    stop: int
    skipped_rows: int = 0
    """The leading rows, after the filter, that belong to earlier slices."""
    rows: int | None = None
    """None for all remaining rows."""


def default_slices(
    sizes: Sequence[float], rows_of: Callable[[int], int], workers: int, batch_rows: int
) -> list[Slice]:
    """Slice splits of these ``sizes``. ``rows_of`` counts a split, and may have to read it."""
    total = sum(sizes)
    wanted = task_sizes.task_count(
        total, task_sizes.SCAN_TASK_BYTES, SLICES_PER_WORKER * workers, 1
    )
    wanted = min(wanted, PARTITIONS_MAX // 4)  # cuts add further slices
    target = max(1.0, total / wanted)
    slices: list[Slice] = []
    start = 0

    def add_whole_splits(stop: int) -> None:
        run = sizes[start:stop]
        if run:
            for group in task_sizes.split_by_size(run, max(1, round(sum(run) / target))):
                slices.append(Slice(start + group.start, start + group.stop))

    for number, size in enumerate(sizes):
        if size < 2 * target:
            continue
        needed = int(workers * size / total + 0.75)
        useful = int(min(size / target, REREAD_BYTES / size))
        if max(needed, useful) > 1:
            rows = rows_of(number)
            parts = max(1, min(needed, rows), min(useful, rows // batch_rows))
            add_whole_splits(number)
            start = number + 1
            for part in task_sizes.split_evenly(rows, parts):
                length = None if part.stop == rows else len(part)
                slices.append(Slice(number, number + 1, part.start, length))
    add_whole_splits(len(sizes))
    return slices or [Slice(0, 0)]


def equal_slices(rows: Sequence[int], count: int) -> list[Slice]:
    """Exactly ``count`` slices of equal length, of splits with these numbers of ``rows``."""
    starts = list(accumulate(rows, initial=0))
    slices = []
    for part in task_sizes.split_evenly(starts[-1], count):
        if not part:
            slices.append(Slice(0, 0))
            continue
        first = bisect_right(starts, part.start) - 1
        stop = bisect_left(starts, part.stop)
        length = None if part.stop == starts[stop] else len(part)
        slices.append(Slice(first, stop, part.start - starts[first], length))
    return slices
