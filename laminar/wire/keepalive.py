"""Keepalive rules: when to ping an idle connection, and when to declare it dead.

Pure; :mod:`laminar.wire.watchdog` drives it, on both sides of every connection.

Invariant: a peer that is merely busy keeps its connection. A CPU-bound process may not respond for
minutes, but its kernel still acknowledges incoming data. A host that is down or partitioned does
not, which ``timeout_s`` detects. (A dead process needs no timeout: its kernel closes its
connections.)

Each side checks once per interval whether anything has arrived. If not, it sends a ``Ping``, which
the peer process answers regardless of its consumer, and the peer host acknowledges in any case.

Data that the peer's host does not acknowledge, although it has room for it, is dropped by the
network. Such a stall also ends the connection after ``timeout_s``, even if small packets arrive.

If a check is late because the local process was busy, the delay does not count as silence: data
that arrived meanwhile is still unread in the kernel.
"""

from __future__ import annotations

from enum import Enum
from math import inf

from laminar.net.link_failure import Symptom


class Verdict(Enum):
    """The result of a keepalive check."""

    FINE = "fine"
    PING = "ping"
    DEAD = "dead"


class Keepalive:
    """Tracks the idle time of one connection, in seconds of any monotonic clock.

    The connection is declared dead once the peer host has been silent for more than ``timeout_s``
    (at most ``timeout_s + 2 * interval_s``), or the peer process for ``busy_timeout_s``. Time by
    which a check is late does not count.
    """

    def __init__(
        self, interval_s: float, timeout_s: float, now: float, busy_timeout_s: float = inf
    ) -> None:
        self.interval_s = interval_s
        self.received = True
        """Set by the reader on every receive, which is cheaper than reading the clock."""
        self.cause = ""
        """Why the connection was declared dead; empty otherwise."""
        self.symptom: Symptom | None = None
        self._stalled_at: int | None = None
        self.stalled_s = 0.0
        """How long the network has been dropping data, rounded up to whole intervals."""
        self._received_at = now
        self._received_since_check = False
        self._timeout_s = timeout_s
        self._busy_timeout_s = busy_timeout_s
        self._checked_at = now
        self._silent_s = 0.0
        self._busy_s = 0.0

    @property
    def dead(self) -> bool:
        return bool(self.cause)

    def check(
        self, now: float, *, host_responded: bool = False, stalled_at: int | None = None
    ) -> Verdict:
        """Check the connection at ``now``; call this once per interval.

        ``host_responded`` is whether the peer host has sent anything since the last call, even just
        an acknowledgement. ``stalled_at`` is from :func:`~laminar.net.stream.stalled_at`.
        """
        elapsed, self._checked_at = min(now - self._checked_at, self.interval_s), now
        self.received_at(now)
        received, self._received_since_check = self._received_since_check, False
        self._busy_s = 0.0 if received else self._busy_s + elapsed
        self._silent_s = 0.0 if received or host_responded else self._silent_s + elapsed
        if stalled_at != self._stalled_at:
            self._stalled_at, self.stalled_s = stalled_at, 0.0
        if stalled_at is not None:
            self.stalled_s += elapsed
        if self._silent_s > self._timeout_s:
            self.cause = f"no data received for {self._timeout_s:g} s"
            self.symptom = Symptom.NO_ANSWER
        elif self.stalled_s > self._timeout_s and self._silent_s < self._timeout_s / 2:
            # With a silent host this is a partition, which the first rule reports.
            self.cause = f"small packets arrive, but no data has for {self._timeout_s:g} s"
            self.symptom = Symptom.LARGE_PACKETS
        elif self._busy_s > self._busy_timeout_s:
            self.cause = f"the process was too busy to respond for {self._busy_timeout_s:g} s"
            self.symptom = Symptom.BUSY
        if self.dead:
            return Verdict.DEAD
        return Verdict.FINE if received else Verdict.PING

    def time_out_stall(self) -> None:
        """Declare the connection dead because its data is stalled, however briefly."""
        self.cause, self.symptom = Symptom.LARGE_PACKETS.value[0], Symptom.LARGE_PACKETS

    def received_at(self, now: float) -> float:
        """The time of the last received data, as known at ``now``.

        Data received since the previous call or check is timestamped ``now``.
        """
        if self.received:
            self.received = False
            self._received_since_check = True
            self._received_at = now
        return self._received_at
