"""How long the tasks of a stage take, and when one deserves a second attempt."""

from __future__ import annotations

import bisect
import math
from collections.abc import Sequence
from typing import Final

SLOW_FACTOR: Final = 3.0
"""An attempt is slow if it takes this multiple of the time that another needs for the same work."""

SLOW_MIN_S: Final = 0.25
"""Shorter times say more about the operating system's scheduler than about a worker."""


def is_slow(elapsed_s: float, expected_s: float) -> bool:
    """Whether an attempt has run for much longer than expected."""
    return elapsed_s > max(SLOW_MIN_S, SLOW_FACTOR * expected_s)


class Durations:
    """The times of the finished tasks of one stage."""

    def __init__(self, sizes_bytes: Sequence[int]) -> None:
        self._tasks = len(sizes_bytes)
        self._mean_bytes = max(1.0, sum(sizes_bytes) / max(1, len(sizes_bytes)))
        self._seconds: list[float] = []

    def add(self, size_bytes: int, seconds: float) -> None:
        """Record a finished attempt."""
        bisect.insort(self._seconds, seconds / self._weight(size_bytes))

    def expected_s(self, size_bytes: int) -> float:
        """Infinite until half of the tasks have finished, because the first are the fastest."""
        if 2 * len(self._seconds) < self._tasks:
            return math.inf
        return self._seconds[len(self._seconds) // 2] * self._weight(size_bytes)

    def _weight(self, size_bytes: int) -> float:
        """Small tasks have fixed costs, so they are not expected to be faster."""
        return max(1.0, size_bytes / self._mean_bytes)
