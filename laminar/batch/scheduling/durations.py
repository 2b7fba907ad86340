"""Straggler detection: how long a task should take, and whether an attempt is slow.

With these estimates, :mod:`.scheduler` decides which task gets a second attempt.
"""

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
    """Predicts the duration of a task from the finished tasks of the same stage."""

    def __init__(self, sizes_bytes: Sequence[int]) -> None:
        self._task_count = len(sizes_bytes)
        mean_bytes = sum(sizes_bytes) / max(1, self._task_count)
        self._mean_bytes = max(1.0, mean_bytes)
        self._durations_s: list[float] = []
        """The durations so far in ascending order, each scaled to a task of the mean size."""

    def add(self, size_bytes: int, seconds: float) -> None:
        """Record the duration of a finished attempt."""
        bisect.insort(self._durations_s, seconds / self._relative_size(size_bytes))

    def expected_s(self, size_bytes: int) -> float:
        """The median duration, scaled up for a large task.

        The result is infinite until half of the tasks have finished, as the first are the fastest.
        """
        finished_count = len(self._durations_s)
        if 2 * finished_count < self._task_count:
            return math.inf
        median_s = self._durations_s[finished_count // 2]
        return median_s * self._relative_size(size_bytes)

    def _relative_size(self, size_bytes: int) -> float:
        """A size as a multiple of the mean; at least 1, because small tasks have fixed costs."""
        return max(1.0, size_bytes / self._mean_bytes)
