"""Cluster members and their states, as seen by one node."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from laminar.model import Incarnation, NodeId


class MemberState(Enum):
    """A member's liveness, as seen by another node."""

    JOINING = "joining"
    """Discovered, but not yet confirmed alive."""
    ALIVE = "alive"
    SUSPECT = "suspect"
    """Silent for too long, or unreachable from this node. It may still recover."""
    LEFT = "left"
    """Left gracefully."""
    DEAD = "dead"
    """Did not refute a suspicion in time."""

    @property
    def gone(self) -> bool:
        """Whether the member is dead or has left."""
        return self in (MemberState.LEFT, MemberState.DEAD)


@dataclass(frozen=True, slots=True)
class Member:
    """A cluster member, as seen by one node."""

    node: NodeId
    incarnation: Incarnation
    state: MemberState
    addr: str | None
    """The member's gossip address, ``host:port``; ``None`` while unknown."""
    gone_at: float | None = None
    """The Unix time at which the member died or left. Set only by :class:`~laminar.Node`."""
