"""Decides when the outputs of a node that is absent from the membership count as lost. Pure.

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


class AbsentHolders:
    """A reader's view of the membership. A dead member is awaited for ``timeout_s``."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._now_s = 0.0
        self._members: set[NodeId] = set()
        self._absences: dict[NodeId, _Absence] = {}
        """The oldest entry comes first."""

    def advance(self, elapsed_s: float) -> None:
        """Advance the clock."""
        self._now_s += elapsed_s

    def member_changed(self, node: NodeId, incarnation: int, *, gone: bool, has_left: bool) -> None:
        """Record a membership change. A restart loses nothing: the holder reports what it lacks."""
        if not gone:
            self._members.add(node)
            self._absences.pop(node, None)
            return
        self._members.discard(node)
        wait_s = 0.0 if has_left else self._timeout_s
        self._record(node, _Absence(incarnation, self._now_s + wait_s))

    def confirm_loss(self, node: NodeId, incarnation: int) -> None:
        """Stop waiting for the absent ``node``, up to its ``incarnation``."""
        if node in self._absences:
            incarnation = max(incarnation, self._absences[node].incarnation)
        self._record(node, _Absence(incarnation, self._now_s))

    def _record(self, node: NodeId, absence: _Absence) -> None:
        self._absences.pop(node, None)
        self._absences[node] = absence
        if len(self._absences) > ABSENT_NODES_MAX:
            oldest = next(iter(self._absences))
            del self._absences[oldest]

    def is_absent(self, node: NodeId) -> bool:
        """Return whether there is a membership, and ``node`` is dead, has left or is unknown."""
        return bool(self._members) and node not in self._members

    def is_lost(self, node: NodeId, incarnation: int) -> bool:
        """Return whether the outputs that this ``incarnation`` of ``node`` wrote are lost."""
        absence = self._absences.get(node)
        if absence is None:
            return False
        return incarnation <= absence.incarnation and absence.lost_at_s <= self._now_s
