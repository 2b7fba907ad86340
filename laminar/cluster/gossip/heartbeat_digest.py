"""Compact heartbeat digest: four bits per node, between peers with the same view.

In a steady state, views differ only in heartbeats, so node ids are omitted. The digest has the low
four bits of each heartbeat, in node id order, and a tag: a hash of the view (members, incarnations
and versions) and of the full heartbeats. The receiver expands each to the value nearest to its own,
then checks the tag, which verifies that the views are equal and that no heartbeat was out of range.
On a mismatch it discards the heartbeats, and full digests are exchanged.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Mapping
from hashlib import blake2b
from operator import attrgetter
from typing import Final

from laminar.cluster.gossip.messages import NUMBER_MAX, TAG_BYTES, Heartbeats
from laminar.cluster.gossip.slot import Slot
from laminar.model import NodeId

_ROW: Final = struct.Struct(">QQB")
_name: Final = attrgetter("node")
_RANGE: Final = 16
"""Number of distinct values in four bits."""


class HeartbeatDigest:
    """The nodes of a view that are not gone, sorted by id."""

    def __init__(self, slots: Mapping[NodeId, Slot]) -> None:
        self._slots = slots
        self._order: list[Slot] = []
        self._hash = b""
        self._fresh = False
        self._next = 0

    def changed(self) -> None:
        """Invalidate the cache after any change to the view other than a heartbeat."""
        self._fresh = False

    def __len__(self) -> int:
        return len(self._current_slots())

    def after(self, node: NodeId) -> list[Slot]:
        """All other nodes in ring order, starting with the successor of ``node``."""
        order = self._current_slots()
        place = bisect_left(order, node, key=_name)
        ring = order[place:] + order[:place]
        return ring[1:] if ring and ring[0].node == node else ring

    def next_part(self, available_bytes: int) -> Heartbeats:
        """The heartbeats that fit in ``available_bytes``; the next call continues after them."""
        nodes, capacity = len(self._current_slots()), 2 * max(0, available_bytes)
        start = self._next if self._next < nodes and capacity < nodes else 0
        self._next = start + capacity
        return self.part(start, capacity)

    def part(self, start: int, count: int) -> Heartbeats:
        """The heartbeats of up to ``count`` nodes (an even number), from index ``start``."""
        beats = [slot.heartbeat for slot in self._current_slots()[start : start + count]]
        low = [beat % _RANGE for beat in beats] + [0] * (len(beats) % 2)
        packed = bytes(
            first * _RANGE + second for first, second in zip(low[::2], low[1::2], strict=True)
        )
        return Heartbeats(start, packed, self._tag(start, beats))

    def is_whole(self, beats: Heartbeats) -> bool:
        """Whether these are the heartbeats of all nodes."""
        return beats.start == 0 and 2 * len(beats.low) >= len(self._current_slots())

    def read(self, beats: Heartbeats) -> list[tuple[Slot, int]] | None:
        """Decode ``beats`` into slots and heartbeats; ``None`` if they are from another view."""
        order = self._current_slots()[beats.start : beats.start + 2 * len(beats.low)]
        if len(order) + len(order) % 2 != 2 * len(beats.low):
            return None
        low = [part for pair in beats.low for part in divmod(pair, _RANGE)]
        advanced: list[int] = []
        for slot, bits in zip(order, low, strict=False):
            ahead = (bits - slot.heartbeat) % _RANGE
            advanced.append(slot.heartbeat + ahead - (_RANGE if ahead >= _RANGE // 2 else 0))
        if advanced and not 0 <= min(advanced) <= max(advanced) <= NUMBER_MAX:
            return None
        if self._tag(beats.start, advanced) != beats.tag:
            return None
        return list(zip(order, advanced, strict=False))

    def _tag(self, start: int, beats: list[int]) -> bytes:
        self._current_slots()
        text = struct.pack(f">Q{len(beats)}Q", start, *beats)
        return blake2b(text, digest_size=TAG_BYTES, key=self._hash).digest()

    def _counts(self, slot: Slot) -> bool:
        return not slot.state.gone

    def _current_slots(self) -> list[Slot]:
        if not self._fresh:
            self._order = sorted(filter(self._counts, self._slots.values()), key=_name)
            self._hash = blake2b(b"".join(map(_row, self._order))).digest()
            self._fresh = True
        return self._order


def _row(slot: Slot) -> bytes:
    name = slot.node.encode()
    # The length prefix makes the concatenated rows unambiguous.
    return _ROW.pack(slot.incarnation, slot.keys.max_version, len(name)) + name
