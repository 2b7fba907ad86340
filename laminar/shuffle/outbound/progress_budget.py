"""Progress budget: how long connections may open without delivering anything. Pure.

Invariant: a link on which handshakes succeed but data never arrives is lost after
``reconnect_timeout_s``, and a link that delivers any frame, however slowly, is not.
"""

from __future__ import annotations

from laminar.config import ShuffleConfig

_TIMER_ERROR_S = 0.01
"""A timer may fire this early, which must not earn the link another connection."""


class ProgressBudget:
    """The time spent on consecutive connections that lost all the data sent on them."""

    def __init__(self, config: ShuffleConfig) -> None:
        self._limit_s = config.reconnect_timeout_s
        self._charge_max_s = config.keepalive_timeout_s + 2 * config.keepalive_interval_s
        """A stall is detected within this time; a longer connection was idle or its peer busy."""
        self._connection_min_s = config.keepalive_interval_s
        self._spent_s = 0.0
        self._connections = 0

    def renew(self) -> None:
        """Record that data has arrived, or that none is missing."""
        self._spent_s, self._connections = 0.0, 0

    def spend(self, seconds: float) -> None:
        """Record a connection that delivered none of its data in its last ``seconds``."""
        self._spent_s += min(seconds, self._charge_max_s)
        self._connections += 1

    def record_break(self, duration_s: float, stalled_s: float, *, advanced: bool) -> None:
        """Record a connection that lost data; it ``advanced`` if it delivered some too."""
        if advanced:
            self.renew()
        if stalled_s and not self.failing:
            self.spend(stalled_s)  # it worked until then
        elif not advanced:
            self.spend(duration_s)

    @property
    def remaining_s(self) -> float:
        """The time in which the next connection must deliver something."""
        return max(self._limit_s - self._spent_s, self._connection_min_s)

    @property
    def failing(self) -> bool:
        """Whether the previous connection delivered nothing, and no data has arrived since."""
        return self._connections > 0

    @property
    def exceeded(self) -> bool:
        """Whether the peer is lost. A single broken connection is never enough."""
        return self._connections > 1 and self._spent_s >= self._limit_s - _TIMER_ERROR_S
