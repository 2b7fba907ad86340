"""Membership of a replicated log: who votes, and who only learns.

A replica is a node with the disk that it began on. One whose disk was wiped or replaced is another
replica, which nobody takes for the old one: it has to be added like any other.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NewType

import msgspec

from laminar.errors import ConfigError
from laminar.model import NodeId

ReplicaId = NewType("ReplicaId", str)
"""``NODE@DISK``, the disk as hexadecimal digits."""

CLUSTER_VERSION: Final = 2
"""The newest cluster version that this release supports.

1. Only the Raft leader runs ``Node.lead`` blocks (Laminar 0.1.0).
2. Any node runs them, under a lease. Replicas that support only version 1 must not be elected.
"""


def replica_id(node: NodeId, disk: str) -> ReplicaId:
    """The replica of ``node`` on the disk that was named ``disk`` when it was first used."""
    return ReplicaId(f"{node}@{disk}")


def node_of(replica: ReplicaId) -> NodeId:
    """The node on which ``replica`` is."""
    return NodeId(replica.rpartition("@")[0])


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """The replicas of a log, sorted. Learners are sent all of it and do not count."""

    voters: tuple[ReplicaId, ...]
    learners: tuple[ReplicaId, ...] = ()
    version: int = 1
    """The cluster version. The leader raises it once every replica supports a newer one."""

    @property
    def replicas(self) -> tuple[ReplicaId, ...]:
        """All of them."""
        return self.voters + self.learners

    def with_voter(self, replica: ReplicaId) -> Membership:
        """The same with ``replica`` as a voter."""
        others = self.without(replica)
        return Membership(_sorted({*others.voters, replica}), others.learners, self.version)

    def with_learner(self, replica: ReplicaId) -> Membership:
        """The same with ``replica`` as a learner."""
        others = self.without(replica)
        return Membership(others.voters, _sorted({*others.learners, replica}), self.version)

    def without(self, replica: ReplicaId) -> Membership:
        """The same without ``replica``."""
        return Membership(
            tuple(voter for voter in self.voters if voter != replica),
            tuple(learner for learner in self.learners if learner != replica),
            self.version,
        )


def _sorted(replicas: Iterable[ReplicaId]) -> tuple[ReplicaId, ...]:
    return tuple(sorted(replicas))


def check_change(before: Membership, after: Membership) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless one step leads from one to the other.

    A majority before and one after have a voter in common when at most one is added or removed.
    """
    if not after.voters:
        raise ConfigError("this would remove the last voter: add another one first")
    if len(set(before.voters) ^ set(after.voters)) > 1:
        raise ConfigError(
            "only one voter can be added or removed at a time: wait for the previous change to "
            "commit"
        )
