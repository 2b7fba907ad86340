"""Dial budget: how long connection attempts may fail before a peer counts as lost. Pure.

Invariant: neither a busy peer nor a pause of the local process causes a peer to be lost. The kernel
accepts connections for a process whose event loop is blocked, so a peer that accepts but does not
respond gets more time than an unreachable one.
"""

from __future__ import annotations

from laminar.config import ShuffleConfig

ATTEMPT_S_MIN = 0.001
"""A rounding error would otherwise remain of the budget, and time out every attempt at once."""

LAST_ATTEMPT_S = 0.09
"""The time for the peer's host to accept the attempt that begins when the budget is spent."""


class DialBudget:
    """Time for the attempts to connect to one peer, until one succeeds.

    ``spent_s`` is how long the link had already been failing.
    """

    def __init__(self, config: ShuffleConfig, spent_s: float = 0.0) -> None:
        self._config = config
        self.attempt_s = config.dial_timeout_s
        """Timeout of the next attempt. It doubles for a busy peer, because each abandoned attempt
        adds to that peer's backlog."""
        self.accepted = False
        """Whether the peer's host accepted the latest attempt and the peer has not responded yet.
        Maintained by :func:`~laminar.wire.dialler.attempt` and the code that dials in its block."""
        self.stalled = False
        """Whether the host accepted the latest attempt, but the network dropped the handshake."""
        self._absent_s = config.reconnect_timeout_s - spent_s
        self._busy_s = config.busy_timeout_s
        self._tried = self._unanswered = self._extended = False

    @property
    def truncated(self) -> bool:
        """Whether the next attempt is cut short, because it would probably end too late."""
        return self._unanswered and 0 < self._absent_s < self.attempt_s

    @property
    def timeout_s(self) -> float:
        """The time that the next attempt gets."""
        return max(self._absent_s, ATTEMPT_S_MIN) if self.truncated else self.attempt_s

    def failed(self, seconds: float, *, silent: bool) -> None:
        """Record an attempt that failed after ``seconds``; ``silent`` means that it timed out.

        Time beyond the attempt's timeout is due to a local pause, and is not charged.
        """
        self._tried = True
        self.accepted = self.accepted and silent and not self.stalled
        self._unanswered = silent and not self.accepted
        self.spend(min(seconds, self.attempt_s))
        if self.accepted:
            self.attempt_s *= 2

    def spend(self, seconds: float) -> None:
        """Charge ``seconds`` spent in an attempt or in the backoff after it."""
        if self.accepted:
            self._busy_s -= seconds
        else:
            self._absent_s -= seconds

    def within(self, pause_s: float) -> float:
        """As much of a backoff of ``pause_s`` as the budget has left."""
        return max(0.0, min(pause_s, self._busy_s if self.accepted else self._absent_s))

    def allow_last_attempt(self) -> bool:
        """Add a short attempt to a spent budget, once: the link may have healed since the last."""
        if self._extended or self._busy_s <= 0:
            return False
        self._extended = self._unanswered = True
        self._absent_s = LAST_ATTEMPT_S
        return True

    @property
    def busy(self) -> bool:
        """Whether the peer's host accepts connections and the busy timeout has not expired."""
        return self.accepted and self._busy_s > 0

    @property
    def exceeded_s(self) -> float | None:
        """The timeout that has expired, or ``None`` while dialling may continue."""
        if self._tried and self._absent_s <= 0:
            return self._config.reconnect_timeout_s
        return self._config.busy_timeout_s if self._busy_s <= 0 else None
