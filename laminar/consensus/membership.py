"""Membership of a replicated log: voters, learners and quorums.

A replica is identified by its node and its disk. A node whose disk was wiped or replaced is a new
replica: it is never mistaken for the old one, and must be added like any other.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NewType

import msgspec

from laminar.errors import ConfigError
from laminar.model import NodeId

ReplicaId = NewType("ReplicaId", str)
"""``NODE@DISK``, the disk as hexadecimal digits."""

CLUSTER_VERSION: Final = 2
"""The newest cluster version that this release supports.

1. Only the Raft leader runs ``Node.lead`` blocks (Laminar 0.1.0).
2. Any node runs them, under a lease.
"""


def replica_id(node: NodeId, disk: str) -> ReplicaId:
    """The replica of ``node`` on the disk that was named ``disk`` when it was first used."""
    return ReplicaId(f"{node}@{disk}")


def node_of(replica: ReplicaId) -> NodeId:
    """The node that hosts ``replica``."""
    return NodeId(replica.rpartition("@")[0])


class ReplicaSet(msgspec.Struct, frozen=True, array_like=True):
    """The replicas of a log, sorted. Learners receive the log but count towards no quorum."""

    voters: tuple[ReplicaId, ...]
    learners: tuple[ReplicaId, ...] = ()
    version: int = 1
    """The cluster version. The leader raises that of an older log."""

    @property
    def replicas(self) -> tuple[ReplicaId, ...]:
        """Voters and learners."""
        return self.voters + self.learners

    def with_voter(self, replica: ReplicaId) -> ReplicaSet:
        """A copy with ``replica`` as a voter."""
        others = self.without(replica)
        return ReplicaSet(tuple(sorted({*others.voters, replica})), others.learners, self.version)

    def with_learner(self, replica: ReplicaId) -> ReplicaSet:
        """A copy with ``replica`` as a learner."""
        others = self.without(replica)
        return ReplicaSet(others.voters, tuple(sorted({*others.learners, replica})), self.version)

    def without(self, replica: ReplicaId) -> ReplicaSet:
        """A copy without ``replica``."""
        return ReplicaSet(
            tuple(voter for voter in self.voters if voter != replica),
            tuple(learner for learner in self.learners if learner != replica),
            self.version,
        )


def check_change(before: ReplicaSet, after: ReplicaSet) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless this is a valid single-server change.

    The old and new majorities overlap when at most one voter is added or removed.
    """
    if not after.voters:
        raise ConfigError("this would remove the last voter: add another one first")
    if len(set(before.voters) ^ set(after.voters)) > 1:
        raise ConfigError(
            "only one voter can be added or removed at a time: wait for the previous change to "
            "commit"
        )


def majority_reached(values: Mapping[ReplicaId, int], voters: tuple[ReplicaId, ...]) -> int:
    """The highest value that a majority of ``voters`` has reached; missing voters count as 0."""
    reached = sorted([values.get(voter, 0) for voter in voters], reverse=True)
    return reached[len(voters) // 2]


def count_votes(votes: Mapping[ReplicaId, bool], voters: tuple[ReplicaId, ...]) -> bool | None:
    """Whether the election among ``voters`` is won or lost; ``None`` while it is undecided."""
    needed = len(voters) // 2 + 1
    cast = [votes[voter] for voter in voters if voter in votes]
    if sum(cast) >= needed:
        return True
    return False if cast.count(False) > len(voters) - needed else None
