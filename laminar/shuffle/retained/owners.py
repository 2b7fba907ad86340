"""Tracks the owners of outputs, to decide when their outputs are freed. Pure.

A write can name another node, such as the job's driver, as the *owner* of its output. The holder
frees the output when the owner dies, leaves or restarts.

Invariant: once this node could know that an owner is gone, its outputs last at most one grace
period and one interval between checks. No output is freed while the incarnation for which it was
written stays a member.

A task of a restarted owner can arrive before the membership reports the restart. An incarnation is
the start time of a process, so an output that began after that time belongs to the new process.
That comparison assumes synchronised clocks. Gossip can also raise the incarnation of a running
process, by about a second, which affects only the outputs that began within that second.
"""

from __future__ import annotations

from collections.abc import Iterable


class Owners:
    """This node's view of the nodes that may own outputs."""

    def __init__(self, local_node: str, grace_s: float) -> None:
        self._local_node = local_node
        self._grace_s = grace_s
        self._incarnations: dict[str, int] = {}
        """The incarnation of each current member; 0 while it is unknown."""
        self._absent_s: dict[str, float] = {}
        """For each owner that is not a member, the time since that was first noticed."""

    def member_changed(self, member: str, incarnation: int, *, gone: bool) -> bool:
        """Record a membership change, and return whether a process of ``member`` has ended."""
        previous_incarnation = self._incarnations.pop(member, None)
        if not gone:
            self._incarnations[member] = incarnation
            self._absent_s.pop(member, None)
        if member == self._local_node or previous_incarnation is None:
            return False
        has_restarted = 0 < previous_incarnation < incarnation
        return gone or has_restarted

    def is_running_since(self, owner: str, wall_ns: int) -> bool:
        """Return whether ``owner`` is a member whose process had started by ``wall_ns``."""
        return 0 < self._incarnations.get(owner, 0) <= wall_ns

    def expire(self, owners: Iterable[str], elapsed_s: float) -> list[str]:
        """Advance the clock, and return the ``owners`` that were absent for the grace period.

        An owner can be absent from the membership because its task reached this node before gossip
        did, or because the task finished after the owner's death.
        """
        absent_owners = set(owners) - self._incarnations.keys() - {self._local_node}
        expired = []
        still_waiting: dict[str, float] = {}
        for owner in sorted(absent_owners):
            absent_s = 0.0
            if owner in self._absent_s:
                absent_s = self._absent_s[owner] + elapsed_s
            if absent_s >= self._grace_s:
                # The owner is forgotten, so that a later output has a grace period of its own.
                expired.append(owner)
            else:
                still_waiting[owner] = absent_s
        self._absent_s = still_waiting
        return expired
