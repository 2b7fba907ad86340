"""Decides how many tasks a stage has, and which pieces of the input each task gets. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final

from laminar.batch.request.sizing import PARTITIONS_MAX

SCAN_TASK_BYTES: Final = 128 << 20
"""The most that a task reads from files, as rows in memory, so that a loss repeats little work."""

FETCH_BYTES: Final = 512 << 10
"""A task processes about this much in the time that one fetch of its output costs."""


def task_bytes_min(cores: int) -> int:
    """The smallest worthwhile size of a task in a cluster with ``cores`` cores.

    Every core may fetch the task's output. Below this size, an idle core costs less than that.
    """
    return cores * FETCH_BYTES


def task_count(size_bytes: float, bytes_max: float, cores: int, bytes_min: float) -> int:
    """The number of tasks for ``size_bytes`` of input, from 1 to ``PARTITIONS_MAX``.

    Tasks have at most ``bytes_max``. The count is rounded up to a multiple of ``cores``, so that
    all cores finish together, but only as far as the tasks keep ``bytes_min``.
    """
    required = max(1, math.ceil(size_bytes / max(1, bytes_max)))
    waves = math.ceil(required / cores)
    worthwhile = int(size_bytes / max(1, bytes_min))
    preferred = min(waves * cores, worthwhile)
    return min(PARTITIONS_MAX, max(required, preferred))


def split_evenly(items: int, count: int) -> list[range]:
    """Divide ``range(items)`` into ``count`` ranges of about equal length.

    ``split_evenly(5, 2)`` is ``[range(0, 2), range(2, 5)]``.
    """
    boundaries = [items * index // count for index in range(count + 1)]
    return _ranges_between(boundaries)


def split_by_size(sizes: Sequence[float], count: int) -> list[range]:
    """Divide the indices of ``sizes`` into 1 to ``count`` ranges of about equal total size.

    ``split_by_size([6, 2, 2, 2], 2)`` is ``[range(0, 1), range(1, 4)]``.
    """
    if count >= len(sizes):
        single_pieces = _ranges_between(range(len(sizes) + 1))
        return single_pieces or [range(0)]
    # Lay the pieces end to end over equal bins. A piece goes to the bin that holds its middle.
    bin_size = sum(sizes) / count or 1
    starts = []
    previous_bin = None
    for index, end in enumerate(accumulate(sizes)):
        middle = end - sizes[index] / 2
        current_bin = min(count - 1, int(middle / bin_size))
        if current_bin != previous_bin:
            starts.append(index)
            previous_bin = current_bin
    return _ranges_between([*starts, len(sizes)])


def _ranges_between(boundaries: Sequence[int]) -> list[range]:
    return [range(start, stop) for start, stop in pairwise(boundaries)]
