"""Slot: the state that a node keeps for one member, possibly itself."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.messages import Delta, Digest
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.versioned_map import VersionedMap
from laminar.cluster.kv import KEY_LENGTH_MAX, check_key, check_value
from laminar.config import GossipConfig
from laminar.errors import ConfigError
from laminar.model import Incarnation, NodeId

RESERVED_PREFIX: Final = "gossip:"
"""Prefix of the keys that gossip uses internally; users can neither read nor write them."""

ADDR_KEY: Final = "gossip:addr"
"""A node's gossip address, as ``host:port``."""

LEFT_KEY: Final = "gossip:left"
"""Set when a node leaves gracefully."""

GUEST_KEY: Final = "gossip:guest"
"""Marks a node that is not listed as a member once it is gone."""


@dataclass(slots=True, eq=False)
class Slot:
    """One incarnation of a node: its keys, heartbeat and liveness state."""

    node: NodeId
    incarnation: Incarnation
    heartbeat: int
    liveness: Liveness
    keys: VersionedMap = field(default_factory=VersionedMap)
    state: MemberState = MemberState.JOINING
    since: float = field(init=False)
    """When the member entered its current state."""
    agrees: bool = False
    """Whether the member's view matched the local one in the last exchange."""
    contacted_at: float = -1.0
    """When the member last sent a message directly to this node."""
    indirect_only: bool = False
    """Whether the member is alive according to peers, but does not answer this node."""
    reached: float = -1.0
    """Time of the last direct evidence of liveness."""
    evidence_s: float = 0.0
    """How long direct evidence of liveness stays valid."""
    unreachable_until: float = -1.0
    """When the direct evidence against its liveness expires."""

    def __post_init__(self) -> None:
        self.since = self.liveness.last_contact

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


def check_writable(key: str) -> None:
    """Raise :class:`~laminar.errors.ConfigError` if ``key`` is reserved for gossip."""
    if key.startswith(RESERVED_PREFIX):
        raise ConfigError(f"KV keys that begin with {RESERVED_PREFIX!r} are reserved: {key!r}")


def check_capacity(
    own: Slot, key: str, value: str, ttl_s: float | None, entry_bytes_max: int, config: GossipConfig
) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless this may be written into ``own``.

    It must be valid, fit a datagram (``entry_bytes_max`` for key and value), and fit the slot.
    """
    check_value(check_key(key), value)
    check_writable(key)
    if ttl_s is not None and not 0 < ttl_s < 2**32:
        raise ConfigError(f"the TTL must be greater than 0 s, got {ttl_s!r} for {key!r}")
    size = len(key.encode()) + len(value.encode())
    if size > entry_bytes_max or len(key.encode()) > KEY_LENGTH_MAX:
        raise ConfigError(
            f"the KV key {key[:64]!r} and its value have {size} bytes; a gossip entry must fit in "
            f"one datagram: at most {entry_bytes_max} bytes in total, and {KEY_LENGTH_MAX} for "
            "the key. Publish a reference to the value instead"
        )
    old = own.keys.entry(key)
    if old is None and len(own.keys) >= config.keys_max:
        raise ConfigError(
            f"cannot add the KV key {key!r}: this node has {len(own.keys)} of at most "
            f"{config.keys_max} keys (keys_max), including tombstones"
        )
    replaced = 0 if old is None else len(key.encode()) + len((old.value or "").encode())
    if own.keys.size_bytes - replaced + size > config.slot_bytes_max:
        raise ConfigError(
            f"cannot add the KV key {key!r}: this node's keys have {own.keys.size_bytes} of at "
            f"most {config.slot_bytes_max} bytes (slot_bytes_max)"
        )
