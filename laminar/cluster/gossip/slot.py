"""All that one node knows of another, or of itself."""

from __future__ import annotations

from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.messages import Delta, Digest
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.versioned_map import VersionedMap
from laminar.model import Incarnation, NodeId

RESERVED_PREFIX: Final = "gossip:"
"""Keys that the gossip keeps for itself; nobody else sees or writes them."""

ADDR_KEY: Final = "gossip:addr"
"""Where a node gossips, as ``host:port``."""

LEFT_KEY: Final = "gossip:left"
"""There once a node has said goodbye."""

GUEST_KEY: Final = "gossip:guest"
"""Marks a node that is not listed as a member once it is gone."""


class Slot:
    """One life of a node: its keys, its heartbeat, and how it seems to be."""

    __slots__ = (
        "agrees",
        "evidence_s",
        "heartbeat",
        "incarnation",
        "keys",
        "liveness",
        "node",
        "reached",
        "since",
        "spoke",
        "state",
        "unheard",
        "unreached_until",
    )

    def __init__(
        self, node: NodeId, incarnation: Incarnation, heartbeat: int, liveness: Liveness
    ) -> None:
        self.node = node
        self.incarnation = incarnation
        self.heartbeat = heartbeat
        self.keys = VersionedMap()
        self.liveness = liveness
        self.state = MemberState.JOINING
        self.since = liveness.heard
        """Since when it has been in that state."""
        self.agrees = False
        """Whether the view of that node was this one's when they last spoke."""
        self.spoke = -1.0
        """When it spoke to this node itself."""
        self.unheard = False
        """Whether it lives, as others tell, although it does not answer this node."""
        self.reached = self.unreached_until = -1.0
        """When there was direct evidence for it, and until when there is some against it."""
        self.evidence_s = 0.0
        """How long direct evidence for it counts."""

    @property
    def digest(self) -> Digest:
        keys = self.keys
        return Digest(
            self.node, self.incarnation, self.heartbeat, keys.max_version, keys.gc_version
        )

    @property
    def addr(self) -> str | None:
        """Where the node gossips, if that is known."""
        entry = self.keys.entry(ADDR_KEY)
        return None if entry is None else entry.value

    @property
    def reached_until(self) -> float:
        """Until when direct evidence speaks for the node."""
        return self.reached + self.evidence_s

    @property
    def left(self) -> bool:
        """Whether the node said goodbye."""
        entry = self.keys.entry(LEFT_KEY)
        return entry is not None and entry.value is not None

    @property
    def member(self) -> Member:
        return Member(self.node, self.incarnation, self.state, self.addr)

    # -- what others say of this slot, told to its owner ------------------------------------------

    def never_said(self, digest: Digest) -> bool:
        """Whether this life is said to have got further than it has."""
        own = self.digest
        return digest.incarnation == own.incarnation and (
            digest.heartbeat > own.heartbeat or digest.max_version > own.max_version
        )

    def never_made(self, delta: Delta) -> bool:
        """Whether this life is said to have changed what it has not."""
        return (delta.node, delta.incarnation) == (self.node, self.incarnation) and (
            delta.end > self.keys.max_version
        )
