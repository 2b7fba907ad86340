"""A snapshot of the gossip of one node."""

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
"""Why a datagram is refused that :data:`laminar.security.datagram_seal.REASONS` let through."""

DOUBTED: Final[Mapping[str, str]] = MappingProxyType(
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
"""Why a part of a message has no effect; the rest of it has."""


@dataclass(frozen=True, slots=True)
class GossipStatistics:
    """What one node has done, and how it sees the others."""

    rounds: int
    members: Mapping[MemberState, int]
    """How many nodes are in each state, the own one included."""
    datagrams_sent: int
    bytes_sent: int
    datagrams_received: int
    bytes_received: int
    """Those that were refused included."""
    unanswered: int
    """How often a node was asked whether it is there and did not answer in time."""
    suspicions: int
    """How often a node became suspect."""
    refutations: int
    """How often this node showed that it lives because it was said not to answer."""
    deaths: int
    """How often a node was taken for dead."""
    renewals: int
    """How often this node took a newer incarnation because of what was said of it."""
    lateness_s: float
    """By how much the latest tick was late."""
    health_score: int
    """0 when this process keeps time; all timeouts are that many times longer."""
    drops: Mapping[str, int]
    """What was refused or not believed, by reason: see :data:`REFUSED`, :data:`DOUBTED` and
    :data:`laminar.security.datagram_seal.REASONS`."""
