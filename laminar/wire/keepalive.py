"""Keepalive rules: when a silent connection is asked for a sign of life, and when it is given up.

Pure; :mod:`laminar.wire.watchdog` drives it, on both sides of every connection.

Invariant: a peer that is merely busy keeps its connection. The event loop of a process that
computes answers nothing, for minutes maybe, but the operating system of its host acknowledges what
arrives all the same. A host that is gone, or behind a cut cable, does not; that is what
``timeout_s`` is for. (A process that died needs neither: its system ends its connections.)

So each side looks once per interval whether anything arrived. If not it sends a ``Ping``, which
the other process answers whatever its consumer does, and the other host in any case.

A look that comes late, as one's own process was busy, counts no silence for the time it was late:
what arrived meanwhile waits unread in the kernel.
"""

from __future__ import annotations

from enum import Enum
from math import inf


class Verdict(Enum):
    """What is to be done about a connection."""

    FINE = "fine"
    PING = "ping"
    DEAD = "dead"


class Keepalive:
    """The silence of one connection, in seconds of any clock that does not go back.

    It is given up after more than ``timeout_s``, and at most ``timeout_s + 2 * interval_s``, in
    which nothing came from the other host, or ``busy_timeout_s`` in which its process said
    nothing, not counting the time in which nobody looked.
    """

    def __init__(
        self, interval_s: float, timeout_s: float, now: float, busy_timeout_s: float = inf
    ) -> None:
        self.interval_s = interval_s
        self.heard = True
        """Set by whoever receives something; cheaper than to ask for the time."""
        self.cause = ""
        """Why the connection was given up, if it was."""
        self._heard_at = now
        self._heard_since_look = False
        self._timeout_s = timeout_s
        self._busy_timeout_s = busy_timeout_s
        self._looked = now
        self._silent_s = 0.0
        self._busy_s = 0.0

    @property
    def dead(self) -> bool:
        """Whether the connection was given up."""
        return bool(self.cause)

    def look(self, now: float, *, host_heard: bool = False) -> Verdict:
        """What to do at ``now``; to be called once per interval.

        ``host_heard`` is whether the other host has sent anything since the last call, be it an
        acknowledgement.
        """
        elapsed, self._looked = now - self._looked, now
        self.heard_at(now)
        if self._heard_since_look:
            self._heard_since_look = False
            self._silent_s = self._busy_s = 0.0
            return Verdict.FINE
        elapsed = min(elapsed, self.interval_s)
        self._busy_s += elapsed
        self._silent_s = 0.0 if host_heard else self._silent_s + elapsed
        if self._silent_s > self._timeout_s:
            self.cause = f"no data received for {self._timeout_s:g} s"
        elif self._busy_s > self._busy_timeout_s:
            self.cause = f"the process was too busy to respond for {self._busy_timeout_s:g} s"
        return Verdict.DEAD if self.dead else Verdict.PING

    def heard_at(self, now: float) -> float:
        """When something was last heard, as far as is known at ``now``.

        What was heard since the last time somebody asked or looked counts as heard just now.
        """
        if self.heard:
            self.heard = False
            self._heard_since_look = True
            self._heard_at = now
        return self._heard_at
