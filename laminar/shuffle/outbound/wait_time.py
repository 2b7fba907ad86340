"""Measures the time that senders spend waiting for credit.

Pure. The driver, :mod:`laminar.shuffle.outbound.connection`, reports only actual waits, so a send
that does not block never reads the clock.
"""

from __future__ import annotations


class Blocked:
    """The total wait time on one channel, in seconds of any monotonic clock."""

    __slots__ = ("_counted_until", "_ended_s", "_waiting")

    def __init__(self) -> None:
        self._waiting = 0
        self._ended_s = 0.0
        self._counted_until = 0.0

    def begin(self, now: float) -> None:
        self._ended_s = self.seconds(now)
        self._counted_until = now
        self._waiting += 1

    def end(self, now: float) -> None:
        self._ended_s = self.seconds(now)
        self._counted_until = now
        self._waiting -= 1

    def seconds(self, now: float) -> float:
        """The sum of all waits, those that have not ended included."""
        return self._ended_s + self._waiting * (now - self._counted_until)
