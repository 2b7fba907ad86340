"""Slot: the state that a node keeps for one member, possibly itself."""

from __future__ import annotations

from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.messages import Delta, Digest
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.versioned_map import VersionedMap
from laminar.model import Incarnation, NodeId

RESERVED_PREFIX: Final = "gossip:"
"""Prefix of the keys that gossip uses internally; users can neither read nor write them."""

ADDR_KEY: Final = "gossip:addr"
"""A node's gossip address, as ``host:port``."""

LEFT_KEY: Final = "gossip:left"
"""Set when a node leaves gracefully."""

GUEST_KEY: Final = "gossip:guest"
"""Marks a node that is not listed as a member once it is gone."""


class Slot:
    """One incarnation of a node: its keys, heartbeat and liveness state."""

    __slots__ = (
        "agrees",
        "contacted_at",
        "evidence_s",
        "heartbeat",
        "incarnation",
        "indirect_only",
        "keys",
        "liveness",
        "node",
        "reached",
        "since",
        "state",
        "unreachable_until",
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
        self.since = liveness.last_contact
        """When the member entered its current state."""
        self.agrees = False
        """Whether the member's view matched the local one in the last exchange."""
        self.contacted_at = -1.0
        """When the member last sent a message directly to this node."""
        self.indirect_only = False
        """Whether the member is alive according to peers, but does not answer this node."""
        self.reached = self.unreachable_until = -1.0
        """Time of the last direct evidence of liveness; expiry of the evidence against it."""
        self.evidence_s = 0.0
        """How long direct evidence of liveness stays valid."""

    @property
    def digest(self) -> Digest:
        keys = self.keys
        return Digest(
            self.node, self.incarnation, self.heartbeat, keys.max_version, keys.gc_version
        )

    @property
    def addr(self) -> str | None:
        """The node's gossip address, if known."""
        entry = self.keys.entry(ADDR_KEY)
        return None if entry is None else entry.value

    @property
    def reached_until(self) -> float:
        """When the direct evidence of liveness expires."""
        return self.reached + self.evidence_s

    @property
    def left(self) -> bool:
        """Whether the node left gracefully."""
        entry = self.keys.entry(LEFT_KEY)
        return entry is not None and entry.value is not None

    @property
    def member(self) -> Member:
        return Member(self.node, self.incarnation, self.state, self.addr)

    # -- checks of gossip about the local slot ----------------------------------------------------

    def never_sent(self, digest: Digest) -> bool:
        """Whether ``digest`` has a heartbeat or version that this incarnation never issued."""
        own = self.digest
        return digest.incarnation == own.incarnation and (
            digest.heartbeat > own.heartbeat or digest.max_version > own.max_version
        )

    def never_issued(self, delta: Delta) -> bool:
        """Whether ``delta`` has versions that this incarnation never issued."""
        return (delta.node, delta.incarnation) == (self.node, self.incarnation) and (
            delta.end > self.keys.max_version
        )
