"""How many tasks a stage has, and which pieces of its input each one gets. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import accumulate, groupby, pairwise
from typing import Final

from laminar.batch.request.sizing import PARTITIONS_MAX

SCAN_TASK_BYTES: Final = 128 << 20
"""The most that a task reads from files, as rows in memory. A loss repeats little of the work."""

FETCH_BYTES: Final = 512 << 10
"""A task processes about this much in the time that one fetch of its output costs."""


def least_bytes(cores: int) -> int:
    """Every core may fetch the output of a task. Below this size, an idle core costs less."""
    return cores * FETCH_BYTES


def task_count(size_bytes: float, bytes_max: float, cores: int, bytes_min: float) -> int:
    """Tasks of at most ``bytes_max``, and smaller ones where that lets all cores end together."""
    count = math.ceil(size_bytes / max(1, bytes_max))
    filling = math.ceil(max(1, count) / cores) * cores
    return min(PARTITIONS_MAX, max(1, count, min(filling, int(size_bytes / max(1, bytes_min)))))


def evenly(items: int, count: int) -> list[range]:
    """Divide the positions of ``items`` into ``count`` runs of about equal length."""
    return [range(*ends) for ends in pairwise(items * n // count for n in range(count + 1))]


def consecutive(sizes: Sequence[float], count: int) -> list[range]:
    """Divide all pieces into at most ``count`` runs of about equal size; at least one."""
    if count >= len(sizes):
        return [range(n, n + 1) for n in range(len(sizes))] or [range(0)]
    share = sum(sizes) / count or 1
    middles = (end - size / 2 for end, size in zip(accumulate(sizes), sizes, strict=True))
    numbers = [min(count - 1, int(middle / share)) for middle in middles]
    runs = (list(run) for _, run in groupby(range(len(sizes)), numbers.__getitem__))
    return [range(run[0], run[-1] + 1) for run in runs]
