"""Admission control: limits the number and rate of connections before any byte is read.

Pure; the driver is :mod:`laminar.wire.acceptor`.
"""

from __future__ import annotations

from laminar.config import ShuffleConfig


class TokenBucket:
    """A token bucket that allows ``rate_per_s`` on average, with a burst of one second's worth."""

    def __init__(self, rate_per_s: float, now: float) -> None:
        self._rate_per_s = rate_per_s
        self._tokens_max = max(1.0, rate_per_s)
        self._tokens = self._tokens_max
        self._filled_at = now

    def take(self, now: float) -> bool:
        """Take a token at ``now`` (monotonic seconds); return whether one was available."""
        gained = (now - self._filled_at) * self._rate_per_s
        self._tokens = min(self._tokens_max, self._tokens + gained)
        self._filled_at = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


class Admission:
    """The connections that a receiver has accepted."""

    def __init__(self, config: ShuffleConfig, now: float) -> None:
        self.connections = 0
        self.handshakes = 0
        """Number of connections that are still in the handshake."""
        self._config = config
        self._bucket = TokenBucket(config.handshakes_per_s, now)

    def refusal(self, now: float, spare: int = 0) -> str | None:
        """Admit a connection and return ``None``, or return the reason for rejecting it.

        For an admitted connection, call :meth:`handshake_ended` and then :meth:`left`. ``spare``
        connections are admitted beyond the limit, for a purpose that does not count towards it.
        """
        if self.connections >= self._config.connections_max + spare:
            return "connections"
        if self.handshakes >= self._config.handshakes_max:
            return "handshakes"
        if not self._bucket.take(now):
            return "rate"
        self.connections += 1
        self.handshakes += 1
        return None

    @property
    def is_exceeded(self) -> bool:
        """Whether the connections exceed the limit, with one of those in their handshakes."""
        return self.connections - self.handshakes >= self._config.connections_max

    def handshake_ended(self) -> None:
        """Record that a handshake has ended, successfully or not."""
        self.handshakes -= 1

    def left(self) -> None:
        self.connections -= 1
