"""Gossip statistics of one node."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from laminar.cluster.gossip.member import MemberState

REFUSED: Final[Mapping[str, str]] = MappingProxyType(
    {
        "malformed": "a malformed payload",
        "version": "a message of another version",
        "sender": "a message whose sender differs from the authenticated sender",
        "echo": "an echo of this node's own message",
    }
)
"""Reasons to reject a datagram that passed :data:`laminar.security.datagram_seal.REASONS`."""

SUSPECT_DROPS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "incarnation": "an incarnation too far in the future",
        "ghost": "stale gossip about a removed node",
        "nodes": "a node beyond the membership limit",
        "unknown": "a delta for an unknown node or incarnation, or for this node",
        "repeated": "a duplicate delta",
        "gap": "a delta that follows a version gap",
        "large": "a value too large for some node's datagrams",
        "full": "more keys or bytes than a node may have",
        "small": "a request whose reply would exceed the amplification limit",
    }
)
"""Reasons to ignore one part of a message; the rest is still applied."""


@dataclass(frozen=True, slots=True)
class GossipStatistics:
    """A snapshot of one node's gossip counters and membership view."""

    rounds: int
    members: Mapping[MemberState, int]
    """Members in each state, including this node."""
    datagrams_sent: int
    bytes_sent: int
    datagrams_received: int
    bytes_received: int
    """Including rejected datagrams."""
    unanswered: int
    """Pings that timed out."""
    suspicions: int
    """How often a node became suspect."""
    refutations: int
    """Suspicions that this node refuted."""
    deaths: int
    """How often a node was declared dead."""
    renewals: int
    """How often gossip about this node made it increase its incarnation."""
    lateness_s: float
    """Delay of the latest tick."""
    health_score: int
    """Local health score: 0 while ticks are on time. Higher values lengthen all timeouts."""
    drops: Mapping[str, int]
    """Rejected or ignored input, by reason: see :data:`REFUSED`, :data:`SUSPECT_DROPS` and
    :data:`laminar.security.datagram_seal.REASONS`."""
