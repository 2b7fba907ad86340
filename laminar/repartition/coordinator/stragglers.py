"""Straggler detection: finds workers that read a split far more slowly than expected. Pure.

Invariant: a split is recalled at most once, because the split itself may be slow.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from statistics import median
from typing import Final

from laminar.repartition.scheduler import Read

SLOWDOWN_MAX: Final = 3.0
"""A read is overdue after this multiple of the time expected for its size."""

OVERDUE_MIN_S: Final = 10.0
"""Minimum duration of an overdue read, because another reader restarts from the first row."""

SAMPLES_MAX: Final = 64


class Stragglers:
    """Times the reads of one run, whose splits have ``sizes_bytes``."""

    def __init__(self, sizes_bytes: Sequence[int]) -> None:
        self._sizes = [max(1, size) for size in sizes_bytes]
        self._under_way: dict[int, tuple[Read, float]] = {}
        """By worker: its current read and the start time."""
        self._s_per_byte: deque[float] = deque(maxlen=SAMPLES_MAX)
        self._recalled: set[int] = set()

    def observe(self, by: int, read: Read | None, now: float) -> None:
        """Record the current read of worker ``by``; None if it is idle."""
        if read is None:
            self._under_way.pop(by, None)
        elif by not in self._under_way or self._under_way[by][0].number != read.number:
            self._under_way[by] = read, now

    def done(self, by: int, now: float) -> None:
        """Record that worker ``by`` has completed its read."""
        if by in self._under_way:
            read, since = self._under_way.pop(by)
            self._s_per_byte.append((now - since) / self._sizes[read.split])

    def is_overdue(self, by: int, now: float) -> bool:
        """Whether another worker would likely have finished what ``by`` is still reading."""
        if by not in self._under_way or not self._s_per_byte:
            return False
        read, since = self._under_way[by]
        expected_s = median(self._s_per_byte) * self._sizes[read.split]
        limit_s = max(OVERDUE_MIN_S, SLOWDOWN_MAX * expected_s)
        return now - since > limit_s and read.split not in self._recalled

    def recalled(self, by: int) -> None:
        """Record that the current read of worker ``by`` is reassigned."""
        self._recalled.add(self._under_way.pop(by)[0].split)
