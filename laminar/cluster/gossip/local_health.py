"""Local health: measures this process's own lag, and stretches timeouts accordingly.

The main cause of false suspicion is a local pause, during which incoming messages are not read. So
the delay of a tick does not count as any peer's silence, and all timeouts are longer for a while
afterwards. (A. Dadgar, J. Phillips, J. Currey, *Lifeguard: Local Health Awareness for More
Accurate Failure Detection*, 2018.)
"""

from __future__ import annotations


class LocalHealth:
    """Tracks how late this process's ticks are."""

    SCORE_MAX = 8
    LATE_INTERVALS = 0.5
    """Delay, in intervals, after which a tick is late; :meth:`uptime` pauses until it runs."""

    def __init__(self, now: float, interval_s: float) -> None:
        self._interval_s = interval_s
        self._due = now + interval_s
        self._missed_s = 0.0
        self.score = 0
        """0 when healthy; incremented by each late tick, decremented by each punctual one."""
        self.latest_s = 0.0
        """Delay of the latest tick."""

    def tick(self, now: float, due: float) -> None:
        """Record a tick; the next one is due at ``due``."""
        self.latest_s = max(0.0, now - self._due)
        late = self.latest_s - self._interval_s * self.LATE_INTERVALS
        self._due = max(due, self._due)
        if late > 0:
            self._missed_s += late
            self.score = min(self.SCORE_MAX, self.score + 1)
        else:
            self.score = max(0, self.score - 1)

    def uptime(self, now: float) -> float:
        """The listening time: a clock that excludes this process's pauses."""
        return min(now, self._due + self._interval_s * self.LATE_INTERVALS) - self._missed_s

    def at(self, uptime: float) -> float:
        """Convert a listening time to the caller's clock, assuming no further pause."""
        return uptime + self._missed_s

    @property
    def stretch(self) -> float:
        """The current multiplier for all timeouts."""
        return 1.0 + self.score
