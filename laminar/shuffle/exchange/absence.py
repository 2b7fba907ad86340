"""Absences: how long an exchange waits for an input that has not opened its channel. Pure.

Time is counted in checks, so that a stall of this process does not count against a peer.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from laminar.config import ShuffleConfig
from laminar.model import NodeId


class Presence(Enum):
    """What a node knows about the process of an input."""

    RUNNING = "running"
    """The input may open the exchange at any time, so there is no timeout."""
    ABSENT = "absent"
    """The input has an address or was seen before, and is not reachable."""
    UNKNOWN = "unknown"
    """The input has not joined. Only an explicit ``input_timeout_s`` limits the wait."""


class Absences:
    """The timeouts of the inputs of one exchange."""

    def __init__(self, config: ShuffleConfig) -> None:
        self.timeout_s = config.input_timeout_s or config.reconnect_timeout_s
        self.interval_s = min(config.keepalive_interval_s, self.timeout_s / 2)
        """The time between calls of :meth:`check`."""
        self._unknown_expires = config.input_timeout_s is not None
        self._warning_s = config.stall_warning_s
        self._checks: dict[tuple[NodeId, Presence], int] = {}
        """For each input, the checks since the first that found its current presence."""

    def restart(self, peer: NodeId) -> None:
        """Count the absence of ``peer`` from the next check."""
        self._checks.pop((peer, Presence.ABSENT), None)

    def check(self, inputs: Mapping[NodeId, Presence]) -> tuple[list[NodeId], list[NodeId]]:
        """Return the ``inputs`` that have timed out, and the unknown inputs to warn about now."""
        self._checks = {state: self._checks.get(state, -1) + 1 for state in inputs.items()}
        expired, unknown = [], []
        for (peer, presence), checks in self._checks.items():
            waited_s = checks * self.interval_s
            if presence is Presence.UNKNOWN and not self._unknown_expires:
                if waited_s >= self._warning_s > (checks - 1) * self.interval_s:
                    unknown.append(peer)
            elif presence is not Presence.RUNNING and waited_s > self.timeout_s:
                expired.append(peer)
        return expired, unknown
