"""Straggler detection: which worker takes far longer for a split than others would. Pure.

Invariant: a split is taken from its reader once at most. It may be the split that is slow.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from statistics import median
from typing import Final

from laminar.repartition.scheduler import Read

SLOWDOWN_MAX: Final = 3.0
"""A read is overdue when it has taken so many times as long as its size lets expect,"""

OVERDUE_MIN_S: Final = 10.0
"""and so long at least: another reader has to begin at the first row."""

SAMPLES_MAX: Final = 64


class Stragglers:
    """Times the reads of one run, whose splits have ``sizes_bytes``."""

    def __init__(self, sizes_bytes: Sequence[int]) -> None:
        self._sizes = [max(1, size) for size in sizes_bytes]
        self._under_way: dict[int, tuple[Read, float]] = {}
        """By worker: what it reads, and since when."""
        self._s_per_byte: deque[float] = deque(maxlen=SAMPLES_MAX)
        self._recalled: set[int] = set()

    def observe(self, by: int, read: Read | None, now: float) -> None:
        """Worker ``by`` is at ``read`` now, or idle."""
        if read is None:
            self._under_way.pop(by, None)
        elif by not in self._under_way or self._under_way[by][0].number != read.number:
            self._under_way[by] = read, now

    def done(self, by: int, now: float) -> None:
        """Worker ``by`` has come to the end of its read."""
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
        """What worker ``by`` was reading goes to another one."""
        self._recalled.add(self._under_way.pop(by)[0].split)
