"""What the membership says about the holders of outputs. Pure.

Invariant: an outage shorter than ``reconnect_timeout_s`` loses no output. A death in the membership
is only a suspicion, so the holder gets that long to return. A leave needs no confirmation.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from laminar.model import NodeId

ABSENT_NODES_MAX: Final = 16384
"""The number of dead or departed nodes that are remembered."""


class _Absence(NamedTuple):
    incarnation: int
    """The node's last incarnation."""
    lost_at_s: float
    """The time from which the outputs of that incarnation, and of earlier ones, are lost."""


class HolderMembership:
    """A reader's view of the membership. A dead member is awaited for ``timeout_s``."""

    def __init__(self, timeout_s: float) -> None:
        self.suspicion_s = 10.0
        """The time in which the membership suspects a dead node."""
        self._timeout_s = timeout_s
        self._now_s = 0.0
        self._members: dict[NodeId, bool] = {}
        """Whether each member is alive, rather than suspect or joining."""
        self._absences: dict[NodeId, _Absence] = {}
        """The oldest entry comes first."""

    def advance(self, elapsed_s: float) -> None:
        self._now_s += elapsed_s

    def member_changed(
        self, node: NodeId, incarnation: int, *, gone: bool, has_left: bool, is_alive: bool
    ) -> None:
        """Record a membership change. A restart loses nothing: the holder reports what it lacks."""
        if not gone:
            self._members[node] = is_alive
            self._absences.pop(node, None)
            return
        self._members.pop(node, None)
        wait_s = 0.0 if has_left else self._timeout_s
        self._record(node, _Absence(incarnation, self._now_s + wait_s))

    def confirm_loss(self, node: NodeId, incarnation: int) -> None:
        """Stop waiting for the absent ``node``, up to its ``incarnation``."""
        if node in self._absences:
            incarnation = max(incarnation, self._absences[node].incarnation)
        self._record(node, _Absence(incarnation, self._now_s))

    def reached(self, node: NodeId) -> None:
        """Record an answer of ``node``, which outweighs its absence."""
        self._absences.pop(node, None)

    def _record(self, node: NodeId, absence: _Absence) -> None:
        self._absences.pop(node, None)
        self._absences[node] = absence
        if len(self._absences) > ABSENT_NODES_MAX:
            oldest = next(iter(self._absences))
            del self._absences[oldest]

    def is_alive(self, node: NodeId) -> bool:
        """Return whether ``node`` is a member, and is not suspected."""
        return self._members.get(node, False)

    def is_absent(self, node: NodeId) -> bool:
        """Return whether there is a membership, and ``node`` is dead, has left or is unknown."""
        return bool(self._members) and node not in self._members

    def is_gone(self, node: NodeId, incarnation: int) -> bool:
        """Return whether this ``incarnation`` of ``node`` is dead or has left."""
        return node in self._absences and incarnation <= self._absences[node].incarnation

    def is_lost(self, node: NodeId, incarnation: int) -> bool:
        """Return whether this ``incarnation`` of ``node`` is gone, and its time to return is up."""
        return self.is_gone(node, incarnation) and self._absences[node].lost_at_s <= self._now_s
