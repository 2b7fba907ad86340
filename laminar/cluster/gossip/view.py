"""One node's view of the cluster, and how gossip updates it.

Only deltas change keys, only digests change heartbeats, and both apply only to a node's latest
known incarnation; :mod:`laminar.cluster.gossip.versioned_map` has the rules for deltas. Rejected
updates are counted by reason.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Iterator
from random import Random
from typing import TypeAlias

from laminar.cluster.gossip.codec import ITEM_OVERHEAD_BYTES, delta_overhead_bytes
from laminar.cluster.gossip.digest_rotation import Rotation
from laminar.cluster.gossip.dns_cache import DnsCache
from laminar.cluster.gossip.heartbeat_digest import HeartbeatDigest
from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.messages import NUMBER_MAX, Delta, Digest, Forgotten
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.slot import ADDR_KEY, GUEST_KEY, RESERVED_PREFIX, Slot
from laminar.cluster.gossip.versioned_map import NEVER, Change
from laminar.cluster.kv import KvEvent
from laminar.config import GossipConfig
from laminar.model import Incarnation, NodeId

Event: TypeAlias = KvEvent | Member
"""A change of a key or of a member."""

_NEVER_FORGOTTEN = (Incarnation(0), -1)

COLLECTIONS = 16
"""Garbage collection passes per tombstone lifetime."""


class View:
    """The slots of all known nodes, including the local one.

    ``now`` is the caller's clock; ``uptime`` is the listening time, which excludes local pauses:
    see :class:`~laminar.cluster.gossip.local_health.LocalHealth`.
    """

    def __init__(
        self, config: GossipConfig, own: Slot, payload_bytes: int, wall_ns: int, now: float
    ) -> None:
        """``payload_bytes`` is the space for a single-item delta in any node's datagram."""
        self.own = own
        self.slots: dict[NodeId, Slot] = {own.node: own}
        self.forgotten: OrderedDict[NodeId, tuple[Incarnation, int]] = OrderedDict()
        """The last incarnation and heartbeat of each forgotten node."""
        self.drops: Counter[str] = Counter()
        self.updates: dict[NodeId, int] = {}
        """Nodes updated since :meth:`take_updates`, with their versions before the update."""
        self.heartbeats = HeartbeatDigest(self.slots)
        self.rotation = Rotation()
        """Round-robin order of the digests to send."""
        self.turns = Rotation()
        """Round-robin order of the gossip targets."""
        self.seeds: tuple[str, ...] = ()
        """Seed addresses or DNS names, as ``host:port``."""
        self.dns = DnsCache(config.resolve_interval_s, config.nodes_max)
        self.expected_s = 2 * config.interval_s
        """Expected heartbeat interval of a newly discovered node."""
        self._config = config
        self._payload_bytes = payload_bytes
        self._events: list[Event] = [own.member]
        self.set_clock(wall_ns, now)
        self._expiring: set[NodeId] = set()
        """Nodes with keys that have a time to live."""
        self.next_expiry = NEVER
        """When :meth:`expire` has something to do."""
        self._expired = now
        self._next_collection = now

    def set_clock(self, wall_ns: int, now: float) -> None:
        """Record that the wall clock reads ``wall_ns`` at ``now``."""
        self._wall_ns = wall_ns - round(now * 1e9)

    # -- reading --------------------------------------------------------------------------------

    def take_events(self) -> list[Event]:
        """Drain the events since the last call."""
        events, self._events = self._events, []
        return events

    def take_updates(self) -> dict[NodeId, int]:
        """Drain the nodes updated since the last call, with their versions before the update."""
        updates, self.updates = self.updates, {}
        return updates

    def members(self) -> dict[NodeId, Member]:
        """All known nodes including this one, except guests that are gone."""
        return {
            node: slot.member
            for node, slot in self.slots.items()
            if slot is self.own or not (slot.state.gone and slot.keys.entry(GUEST_KEY))
        }

    def others(self) -> Iterator[Slot]:
        """All slots except the local one."""
        own = self.own
        return (slot for slot in self.slots.values() if slot is not own)

    def locate(self, slot: Slot, now: float) -> str | None:
        """The numeric address to send to; ``None`` while there is none, or if it is this node's."""
        found = None if slot.addr is None else self.dns.next_address(slot.addr, now)
        return None if found in self.own_addrs(now) else found

    def is_at(self, node: NodeId, source: str) -> bool:
        """Whether ``source`` is a known address of ``node`` or of a seed."""
        slot = self.slots.get(node)
        addrs = self.seeds if slot is None or slot.addr is None else (slot.addr, *self.seeds)
        return any(source in self.dns.known(addr) for addr in addrs)

    def own_addrs(self, now: float) -> tuple[str, ...]:
        """This node's own addresses."""
        return () if self.own.addr is None else self.dns.look_up(self.own.addr, now)

    def read(self, node: str, key: str, now: float) -> str | None:
        """The value of ``key`` on ``node``; ``None`` if it is absent or the node has left."""
        slot = self.slots.get(NodeId(node))
        if slot is None or slot.state is MemberState.LEFT:
            return None
        return slot.keys.read(key, now)

    def scan(self, prefix: str, now: float) -> dict[NodeId, dict[str, str]]:
        """All keys with ``prefix``, by node, except reserved keys and those of nodes that left."""
        found: dict[NodeId, dict[str, str]] = {}
        for slot in self.slots.values():
            keys = {
                key: value
                for key, value in ({} if self._silent(slot) else slot.keys.items(now))
                if key.startswith(prefix) and not key.startswith(RESERVED_PREFIX)
            }
            if keys:
                found[slot.node] = keys
        return found

    def is_gossiped(self, slot: Slot, uptime: float) -> bool:
        """Whether ``slot`` is still gossiped to peers.

        A dead node is not: a peer that considers it alive probes it and finds out. Neither is a
        node that left and will soon be forgotten: peers that already forgot it would relearn it.
        """
        if slot.state is MemberState.LEFT:
            return uptime - slot.since < self._config.forget_s / 2
        return slot.state is not MemberState.DEAD

    # -- local slot -----------------------------------------------------------------------------

    def write(self, key: str, value: str | None, now: float, ttl_s: float | None) -> None:
        """Set a key in the local slot; ``None`` deletes it."""
        keys = self.own.keys
        version, before = keys.max_version, keys.read(key, now)
        expires = NEVER if ttl_s is None else now + ttl_s
        keys.set(key, value, now, expires)
        self._note_expiry(self.own, expires)
        self._changed(self.own, version, [(key, value)] if value != before else [])

    def renew(self, incarnation: Incarnation) -> None:
        """Give the local slot a new incarnation."""
        self.own.incarnation = incarnation
        self._events.append(self.own.member)
        self._changed(self.own, 0, [])

    # -- remote updates -------------------------------------------------------------------------

    def entry_bytes_max(self, node: NodeId) -> int:
        """Maximum size of a key of ``node`` plus its value: an entry must fit in a datagram."""
        return self._payload_bytes - delta_overhead_bytes(node) - ITEM_OVERHEAD_BYTES

    def is_plausible(self, incarnation: Incarnation, known: int, now: float) -> bool:
        """Whether ``incarnation`` is within the maximum clock skew.

        Without this limit, one forged value could leave a node no higher incarnation to take.
        """
        newest = max(known, self._wall_ns + round(now * 1e9))
        return incarnation <= min(newest + self._config.incarnation_ahead_s * 1e9, NUMBER_MAX)

    def merge_digest(
        self, digest: Digest, now: float, uptime: float, rng: Random
    ) -> Slot | Forgotten | None:
        """Process the digest of a remote node, creating a slot for a new incarnation.

        Returns the node's slot, which may have a newer incarnation than the digest; a forgotten
        notice if a forgotten or dead incarnation supersedes the digest; or ``None`` if the digest
        is rejected.
        """
        node, incarnation = digest.node, digest.incarnation
        slot = self.slots.get(node)
        if slot is not None:
            if incarnation < slot.incarnation and slot.state is MemberState.DEAD:
                return Forgotten(node, slot.incarnation)  # its clock went back: notify it
            if incarnation <= slot.incarnation:
                return slot
            known = slot.incarnation
        else:
            known, beat = self.forgotten.get(node, _NEVER_FORGOTTEN)
            # A node that was forgotten during a partition returns with a higher heartbeat.
            if (incarnation, digest.heartbeat) <= (known, beat):
                self.drops["ghost"] += 1
                return Forgotten(node, known)
        if not self.is_plausible(incarnation, known, now):
            self.drops["incarnation"] += 1
            return None
        if slot is None and len(self.slots) >= self._config.nodes_max:
            self.drops["nodes"] += 1
            return None
        if slot is not None:
            self._emit_deletions(slot, now)
        self.forgotten.pop(node, None)
        liveness = Liveness(uptime, self.expected_s)
        slot = Slot(node, incarnation, digest.heartbeat, liveness)
        self.slots[node] = slot
        self.rotation.add(node, rng)
        self.turns.add(node, rng)
        self.updates.pop(node, None)
        self._events.append(slot.member)
        self._changed(slot, 0, [])
        return slot

    def take(self, delta: Delta, now: float, uptime: float) -> Slot | None:
        """Apply a delta to a remote node's slot; return the slot if there is a version gap."""
        slot = self.slots.get(delta.node)
        if slot is None or slot is self.own or slot.incarnation != delta.incarnation:
            self.drops["unknown"] += 1
            return None
        keys, version = slot.keys, slot.keys.max_version
        if not keys.accepts(delta):
            missing = delta.end > version
            self.drops["gap" if missing else "repeated"] += 1
            return slot if missing else None
        if delta.item_bytes_max > self.entry_bytes_max(delta.node):
            # It could not be forwarded, and would block all later changes.
            self.drops["large"] += 1
            return None
        # Twice the owner's limit: a replica keeps its old entries during a reset.
        if (
            len(keys) + len(delta.items) > 2 * self._config.keys_max + self._config.tombstones_max
            or keys.size_bytes + delta.size_bytes > 2 * self._config.slot_bytes_max
        ):
            self.drops["full"] += 1
            return None
        changes = keys.apply(delta, now)
        for item in delta.items:
            if item.ttl_ms is not None:
                self._note_expiry(slot, now + item.ttl_ms / 1000)
        if keys.tombstones > self._config.tombstones_max:
            keys.collect(now - self._config.tombstone_s, self._config.tombstones_max)
        self._changed(slot, version, changes)
        if any(key == ADDR_KEY for key, _ in changes):
            self._events.append(slot.member)
        if slot.left and slot.state is not MemberState.LEFT:
            self._emit_deletions(slot, now)
            self.set_state(slot, MemberState.LEFT, uptime)
        return None

    def set_state(self, slot: Slot, state: MemberState, uptime: float) -> None:
        """Move ``slot`` to ``state``, and emit a member event."""
        slot.state = state
        slot.since = uptime
        self.heartbeats.changed()
        self._events.append(slot.member)

    def _changed(self, slot: Slot, before: int, changes: list[Change]) -> None:
        self.heartbeats.changed()
        self.updates.setdefault(slot.node, before)
        self._emit_changes(slot, changes)

    def _emit_changes(self, slot: Slot, changes: list[Change]) -> None:
        if not self._silent(slot):
            self._events += [KvEvent(slot.node, key, value) for key, value in changes]

    def _emit_deletions(self, slot: Slot, now: float) -> None:
        if not self._silent(slot):
            self._events += [KvEvent(slot.node, key, None) for key, _ in slot.keys.items(now)]

    def _silent(self, slot: Slot) -> bool:
        return slot.state is MemberState.LEFT and slot is not self.own

    # -- expiry and garbage collection ----------------------------------------------------------

    def expire(self, now: float) -> None:
        """Delete the expired keys. Call before any other operation."""
        if now < self.next_expiry:
            return
        notified_at, self._expired, self.next_expiry = self._expired, now, NEVER
        for node in list(self._expiring):
            slot = self.slots[node]
            keys, version = slot.keys, slot.keys.max_version
            changes = keys.expire(now, notified_at)
            if slot is self.own and changes:
                for key, _ in changes:
                    keys.set(key, None, now)
                self._changed(slot, version, changes)
            else:
                self._emit_changes(slot, changes)
            following = keys.next_expiry_after(now)
            if following == NEVER:
                self._expiring.discard(node)
            self.next_expiry = min(self.next_expiry, following)

    def collect(self, now: float) -> None:
        """Garbage-collect old tombstones in all slots; rate-limited."""
        if now < self._next_collection:
            return
        age = self._config.tombstone_s
        self._next_collection = now + age / COLLECTIONS
        for slot in self.slots.values():
            if slot.keys.tombstones:
                slot.keys.collect(now - age, self._config.tombstones_max)

    def forget(self, slot: Slot, now: float) -> None:
        """Remove a long-gone node, keeping only its incarnation and last heartbeat."""
        self._emit_deletions(slot, now)
        node = slot.node
        del self.slots[node]
        self.rotation.discard(node)
        self.turns.discard(node)
        self.heartbeats.changed()
        self.updates.pop(node, None)
        self._expiring.discard(node)
        self.forgotten.pop(node, None)
        last = NUMBER_MAX if slot.state is MemberState.LEFT else slot.heartbeat
        self.forgotten[node] = (slot.incarnation, last)
        if len(self.forgotten) > self._config.forgotten_max:
            self.forgotten.popitem(last=False)

    def _note_expiry(self, slot: Slot, expires: float) -> None:
        if expires < NEVER:
            self._expiring.add(slot.node)
            self.next_expiry = min(self.next_expiry, expires)
