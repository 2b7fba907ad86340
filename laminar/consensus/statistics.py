"""A snapshot of a replicated log, as one of its nodes sees it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from laminar.consensus.membership import ReplicaId, node_of
from laminar.model import NodeId

NO_QUORUM_ADVICE: Final = (
    "start a majority of the voters with their replica folders (all voters, for a new cluster) and "
    "check the network between them. If a majority of the folders is lost, keep the remaining ones "
    "and see `laminar metadata recover --help`"
)

UPGRADE_ADVICE: Final = (
    "the Raft log of Laminar 0.1.0 is not migrated yet: upgrade the remaining voters, or remove "
    "them with `laminar voters remove`"
)


@dataclass(frozen=True, slots=True)
class ConsensusStatistics:
    """The Raft state of one node's replica."""

    replica: str
    cluster: str
    """The cluster id; empty until the replica joins one."""
    role: str
    """``joining``, ``learner``, ``follower``, ``candidate`` or ``leader``."""
    term: int
    leader: NodeId | None
    """The leader, as far as this node knows."""
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    commit_index: int
    last_index: int
    log_bytes: int
    """The size of the log file."""
    lag: Mapping[NodeId, int]
    """Replication lag of each other member, in entries; empty except on the leader."""
    down: tuple[NodeId, ...]
    """Other members that are currently unreachable."""
    refused: Mapping[str, int]
    """Rejected messages, by reason."""
    cluster_version: int = 1
    """The committed cluster version; 1 until a log of Laminar 0.1.0 is migrated."""

    @property
    def has_quorum(self) -> bool | None:
        """Whether this node is in contact with a leader; ``None`` if it is not a member.

        A leader steps down when it loses its majority, so a live leader implies a quorum.
        """
        if self.leader is not None:
            return True
        return False if node_of(ReplicaId(self.replica)) in self.voters + self.learners else None

    @property
    def leads(self) -> bool:
        """Whether this node is the leader."""
        return self.role == "leader"
