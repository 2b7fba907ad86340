"""Measures the capacity of a link from the reads of its receiver. Pure.

Between two reads that both end inside a frame, the sender had bytes on their way throughout. If the
second read also emptied the socket, its size over that time is the rate of the link. A slow
consumer causes no such reads, since its sender pauses between frames. A process that was busy, on
either side, causes one slow read and then many fast or large ones, which the median ignores.
"""

from __future__ import annotations

from math import inf
from typing import Final

PERIOD_S: Final = 0.05
PERIOD_READS: Final = 8
"""The minimum duration and number of reads of a measurement."""

READ_BYTES_MAX: Final = 192 << 10
"""A larger read may be a backlog that accumulated while the receiver was busy."""

PACED_BYTES: Final = 48 << 10
"""Less than TCP's initial receive window, so that pauses cannot keep the measured rate low."""

PAUSE_S_MIN: Final = 0.001
PAUSE_S_MAX: Final = 0.01


class LinkMeter:
    """The median rate at which bytes arrive, for consecutive periods."""

    def __init__(self) -> None:
        self._samples: list[tuple[float, int]] = []
        self._reads = self._bytes = 0
        self._period_ends = -inf
        self._read_at = inf
        """The time of the last read, if it ended inside a frame."""
        self._rate = inf

    def record(self, now: float, size: int, *, drained: bool, partial: bool) -> float | None:
        """Record a read; return bytes per second when a measurement is due to be reported.

        ``drained``: the read did not fill its buffer. ``partial``: it ended inside a frame. The
        result is infinite, and not repeated, if most bytes did not have to wait for the link.
        """
        if partial and drained and size <= READ_BYTES_MAX and now > self._read_at:
            self._samples.append((size / (now - self._read_at), size))
        self._read_at = now if partial else inf
        self._reads += 1
        self._bytes += size
        if now < self._period_ends or self._reads < PERIOD_READS:
            return None
        before, self._rate = self._rate, self._median()
        self._samples.clear()
        self._reads = self._bytes = 0
        self._period_ends = now + PERIOD_S
        return None if before == self._rate == inf else self._rate

    def pause_s(self, missing_bytes: int) -> float:
        """How long to let the rest of a frame accumulate, instead of waking for every packet."""
        seconds = min(missing_bytes, PACED_BYTES) / self._rate
        return min(seconds, PAUSE_S_MAX) if seconds >= PAUSE_S_MIN else 0.0

    def _median(self) -> float:
        slower = 0
        for rate, size in sorted(self._samples):
            slower += size
            if 2 * slower >= self._bytes:
                return rate
        return inf
