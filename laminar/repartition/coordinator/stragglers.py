"""Straggler detection: finds workers that read a split far more slowly than expected. Pure.

Invariant: a split is recalled at most once, because the split itself may be slow.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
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
        self._in_progress: dict[int, dict[int, tuple[int, float]]] = defaultdict(dict)
        """By worker and read number: the split and the start time."""
        self._s_per_byte: deque[float] = deque(maxlen=SAMPLES_MAX)
        self._recalled: set[int] = set()

    def observe(self, by: int, reads: Iterable[Read], now: float) -> None:
        """Record the reads that worker ``by`` is executing."""
        known = self._in_progress[by]
        self._in_progress[by] = {
            read.number: known.get(read.number, (read.split, now)) for read in reads
        }

    def done(self, by: int, number: int, now: float) -> None:
        """Record that worker ``by`` has completed a read."""
        if number in self._in_progress[by]:
            split, since = self._in_progress[by].pop(number)
            self._s_per_byte.append((now - since) / self._sizes[split])

    def is_overdue(self, by: int, now: float) -> bool:
        """Whether another worker would likely have finished a split that ``by`` still reads."""
        return bool(self._s_per_byte) and any(
            now - since > OVERDUE_MIN_S
            and now - since > SLOWDOWN_MAX * median(self._s_per_byte) * self._sizes[split]
            for split, since in self._in_progress[by].values()
            if split not in self._recalled
        )

    def recalled(self, by: int) -> None:
        """Record that the reads of worker ``by`` are reassigned."""
        self._recalled.update(split for split, _ in self._in_progress.pop(by).values())
