"""Tracks the owners of outputs, to decide when their outputs are freed. Pure.

A write can name another node, such as the job's driver, as the *owner* of its output. The holder
frees the output at once on proof that the owner has ended: it has announced its leave, or another
process has its id. A death is only a suspicion, which a network outage also causes. It starts a
grace period, which the owner's return cancels.

Invariant: no output is freed while the process for which it was written runs, unless that process
was absent for the whole grace period. The outputs of an absent owner last at most one grace period
and one interval between checks.

A task of a restarted owner can arrive before the membership reports the restart. An incarnation is
the start time of a process, so an output that began after that time belongs to the new process.
That comparison assumes synchronised clocks.
"""

from __future__ import annotations

from collections.abc import Iterable

from laminar.model import is_restart


class Owners:
    """This node's view of the nodes that may own outputs."""

    def __init__(self, local_node: str, grace_s: float) -> None:
        self._local_node = local_node
        self._grace_s = grace_s
        self._incarnations: dict[str, int] = {}
        """The incarnation of each current member; 0 while it is unknown."""
        self._dead_incarnations: dict[str, int] = {}
        """The last incarnation of each dead member that may own outputs."""
        self._absent_s: dict[str, float] = {}
        """For each owner that is not a member, the time since that was first noticed."""

    def member_changed(self, node: str, incarnation: int, *, gone: bool, has_left: bool) -> bool:
        """Record a membership change, and return whether it proves that a process has ended."""
        previous = self._incarnations.pop(node, None)
        if previous is None:
            previous = self._dead_incarnations.pop(node, None)
        if not gone:
            self._incarnations[node] = incarnation
            self._absent_s.pop(node, None)
        elif not has_left:
            self._dead_incarnations[node] = incarnation

        if node == self._local_node or previous is None:
            return False
        has_restarted = previous > 0 and is_restart(previous, incarnation)
        return has_restarted or has_left

    def is_running_since(self, owner: str, wall_ns: int) -> bool:
        """Return whether ``owner`` may be running in a process that had started by ``wall_ns``."""
        incarnation = self._incarnations.get(owner) or self._dead_incarnations.get(owner, 0)
        return 0 < incarnation <= wall_ns

    def expire(self, owners: Iterable[str], elapsed_s: float) -> list[str]:
        """Advance the clock, and return the ``owners`` that were absent for the grace period.

        An owner is also absent if its task reached this node before gossip did, or if the task
        finished after the owner had left.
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
        for node in self._dead_incarnations.keys() - still_waiting.keys():
            del self._dead_incarnations[node]
        return expired
