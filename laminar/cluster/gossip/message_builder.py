"""Builds the outgoing gossip messages of one node."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import ceil, log
from random import Random
from typing import NamedTuple

from laminar.cluster.gossip.codec import HEARTBEATS_OVERHEAD_BYTES, MessageWriter
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import (
    Delta,
    Digest,
    Forgotten,
    Heartbeats,
    Hint,
    Kind,
    Message,
)
from laminar.cluster.gossip.slot import Slot
from laminar.cluster.gossip.view import View
from laminar.config import GossipConfig
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.security.datagram_seal import DatagramSealer

_ANSWERS = {
    Kind.SYN: Kind.SYN_ACK,
    Kind.PUSH: Kind.SYN_ACK,
    Kind.SYN_ACK: Kind.ACK,
    Kind.ACK: Kind.DELTA,
}

SYN_BYTES_MIN = 160
"""Padded size of a SYN. A peer that does not know this node's address replies with no more bytes
than it received; this is enough for the digest of a node with a typical id."""

FORGOTTEN_MAX = 4
"""Maximum number of forgotten notices per reply, and of notices relayed per round."""

FIRST_ITEMS = 4
"""Changes of each node that are sent before all others: a node's first keys are its addresses."""

SUSPICION_HINT_INTERVALS = 10
"""Intervals for which a death is reported to peers whose view differs."""


class Outgoing(NamedTuple):
    """A datagram to be sent."""

    addr: str
    datagram: bytes


class MessageBuilder:
    """Writes the messages of one node, within the size of a datagram."""

    def __init__(self, config: GossipConfig, view: View, sealer: DatagramSealer) -> None:
        self.datagrams_sent = 0
        self.bytes_sent = 0
        self._config = config
        self._view = view
        self._sealer = sealer
        self._recent: dict[NodeId, int] = {}
        """The last round in which each recently updated node has priority."""
        self._round = 0
        self._priority_rounds = 1
        self._overhead_bytes = len(sealer.seal(b""))

    def begin_round(self, round_: int) -> None:
        """Start a round. An update has priority for as many rounds as it needs to spread."""
        nodes = len(self._view.slots)
        self._round = round_
        self._priority_rounds = 2 + 2 * ceil(log(nodes + 1, self._config.fanout_max + 1))
        self._recent = {node: until for node, until in self._recent.items() if until >= round_}

    def note(self, node: NodeId) -> None:
        """Prioritize ``node``, which has an update."""
        self._recent[node] = self._round + self._priority_rounds

    def syn(
        self, addr: str, slot: Slot | None, differ: bool, uptime: float, rng: Random
    ) -> Outgoing:
        """Start an exchange with the node of ``slot``, or with a seed, at ``addr``.

        Includes digests if the peer's view is likely to ``differ``.
        """
        view = self._view
        # Otherwise the peer may not know this node's incarnation or address. Another address of a
        # name may belong to another process.
        settled = (
            slot is not None
            and slot.agrees
            and view.own.node not in self._recent
            and view.dns.is_source(slot.addr or addr, addr)
        )
        writer = self._opening(Kind.SYN, known=settled)
        heartbeats = view.heartbeats.next_part(writer.free_bytes - HEARTBEATS_OVERHEAD_BYTES)
        writer.add(heartbeats)
        if differ:
            included = {view.own.node}
            self.add_updates(writer, included, uptime, rng)
            self.add_all_in_turn(writer, included, 0, uptime)
        writer.leaves_out_own = settled and view.heartbeats.is_whole(heartbeats)
        return self.send(addr, writer)

    def ping(self, slot: Slot, addr: str, lossy: bool) -> Outgoing:
        """Ask an unresponsive node for a heartbeat newer than the known one.

        On a ``lossy`` network, the ping also compares views.
        """
        writer = self._opening(Kind.SYN, known=False)
        writer.add(_hint(slot))
        if lossy:
            writer.add(self._view.heartbeats.part(0, 0))
        return self.send(addr, writer)

    def push(
        self,
        addr: str,
        updates: dict[NodeId, int | None],
        silent: list[NodeId],
        now: float,
        uptime: float,
    ) -> Outgoing:
        """Push the updates after each node's given version, and hints for ``silent`` nodes."""
        writer = self._opening(Kind.PUSH)
        slots = self._view.slots
        for node in silent:
            if node in slots and not writer.add(_hint(slots[node])):
                break
        deltas: list[Delta] = []
        for node, before in updates.items():
            slot = slots.get(node)
            if slot is None or not self._view.is_gossiped(slot, uptime):
                continue
            # A delta makes the digest redundant, unless the incarnation may be new to the peer.
            if not (before or slot is self._view.own or writer.add(slot.digest)):
                break
            if before is not None and slot.keys.complete and before < slot.keys.max_version:
                deltas.append(_delta(slot, before, now))
        for delta in deltas:
            writer.add_delta(delta)
        return self.send(addr, writer)

    def pass_on(self, forgotten: Iterable[Forgotten], now: float) -> list[Outgoing]:
        """Relay forgotten notices to the live nodes that they refer to.

        Two nodes that have forgotten each other do not communicate directly.
        """
        out: list[Outgoing] = []
        for notice in forgotten:
            slot = self._view.slots.get(notice.node)
            if slot is None or slot.state.gone or slot.incarnation > notice.incarnation:
                continue
            addr = self._view.locate(slot, now)
            if addr is not None and len(out) < FORGOTTEN_MAX:
                writer = self._opening(Kind.PUSH)
                writer.add(notice)
                out.append(self.send(addr, writer))
        return out

    def _opening(self, kind: Kind, *, known: bool = True) -> MessageWriter:
        """Start a request, padded for peers that do not know this node's address."""
        writer = self.writer(kind, self._sealer.payload_bytes_max)
        if self._view.own.state is MemberState.JOINING:
            writer.pad(self._sealer.payload_bytes_max)  # allow a full-size reply
        elif not known:
            writer.pad(SYN_BYTES_MIN)
        return writer

    def writer(self, kind: Kind, limit_bytes: int) -> MessageWriter:
        """Start a message with the local digest."""
        return MessageWriter(kind, self._view.own.digest, limit_bytes)

    def limits(self, sender: NodeId, source: str, size_bytes: int) -> tuple[int, int]:
        """Limits of a reply to ``source``: the number of datagrams, and payload bytes in each.

        Source addresses are easily spoofed. To prevent amplification attacks, an address not known
        to be the sender's gets no more bytes than it sent.
        """
        largest = self._sealer.payload_bytes_max
        if self._view.is_at(sender, source):
            return self._config.delta_datagrams_max, largest
        return 1, min(largest, size_bytes - self._overhead_bytes)

    def send(self, addr: str, writer: MessageWriter) -> Outgoing:
        """Seal a message."""
        datagram = self._sealer.seal(writer.finish())
        self.datagrams_sent += 1
        self.bytes_sent += len(datagram)
        return Outgoing(addr, datagram)

    def add_updates(
        self, writer: MessageWriter, included: set[NodeId], uptime: float, rng: Random
    ) -> None:
        """Add the digests of recently updated nodes, using up to half of the free space."""
        enough = writer.free_bytes // 2
        updates = [node for node in self._recent if node not in included]
        rng.shuffle(updates)
        for node in updates:
            slot = self._view.slots.get(node)
            if slot is None or not self._view.is_gossiped(slot, uptime):
                continue
            if writer.free_bytes < enough or not writer.add(slot.digest):
                break
            included.add(node)

    def add_suspicions(self, writer: MessageWriter, uptime: float) -> None:
        """Add hints for suspect and recently dead nodes, which the peer may have missed."""
        since = uptime - self._config.interval_s * SUSPICION_HINT_INTERVALS
        for slot in self._view.others():
            recently_dead = slot.state is MemberState.DEAD and slot.since > since
            if (recently_dead or slot.state is MemberState.SUSPECT) and not writer.add(_hint(slot)):
                break

    def add_all_in_turn(
        self, writer: MessageWriter, included: set[NodeId], enough: int, uptime: float
    ) -> None:
        """Fill the space with other nodes' digests; the next call continues the rotation."""
        view = self._view

        def fits(node: NodeId) -> bool:
            slot = view.slots[node]
            if node in included or not view.is_gossiped(slot, uptime):
                return True
            return writer.free_bytes >= enough and writer.add(slot.digest)

        view.rotation.take(fits)


class Answer:
    """Builds the reply to one message."""

    def __init__(
        self,
        builder: MessageBuilder,
        sender: NodeId,
        source: str,
        message: Message,
        size_bytes: int,
    ) -> None:
        """``size_bytes`` is the size of the datagram from ``source`` that held the message."""
        self.sender, self.source, self.message = sender, source, message
        self._builder, self._view, self._size_bytes = builder, builder._view, size_bytes
        self._included = {digest.node for digest in message.digests}
        self._forgotten: list[Forgotten] = []
        self._views_differ = False
        self._missing: dict[NodeId, Slot] = {}
        self._compared: list[tuple[Digest, Slot]] = []

    def add_digest(self, digest: Digest, local: Slot | Forgotten | None) -> None:
        """Record a digest from the peer, with the local state of the same node."""
        if isinstance(local, Slot):
            self._compared.append((digest, local))
        elif local is not None and len(self._forgotten) < FORGOTTEN_MAX:
            self._forgotten.append(local)

    def miss(self, slot: Slot) -> None:
        """Record a version gap: the peer sent a delta whose predecessors are missing here."""
        if all(slot is not compared for _, compared in self._compared):
            self._missing[slot.node] = slot

    def compare(self, agrees: bool) -> None:
        """Record whether the peer's heartbeat digest matches the local view."""
        self._views_differ = not agrees
        forgotten = self._view.forgotten.get(self.sender)
        if forgotten is not None and not self.message.digests:
            self._forgotten.append(Forgotten(self.sender, forgotten[0]))

    def finish(self, now: float, uptime: float, rng: Random) -> list[Outgoing]:
        """The datagrams that make up the answer."""
        kind = _ANSWERS.get(self.message.kind)
        if kind is None:
            return []
        datagrams_max, limit_bytes = self._builder.limits(
            self.sender, self.source, self._size_bytes
        )
        try:
            writer = self._builder.writer(kind, limit_bytes)
        except ConfigError:
            self._view.drops["small"] += 1
            return []
        deltas = self._deltas(now, uptime)
        out: list[Outgoing] = []
        if kind is not Kind.DELTA:
            self._add_digests(writer, bool(deltas), uptime, rng)
        elif (sender := self._view.slots.get(self.sender)) and sender.state is MemberState.LEFT:
            writer.add(sender.digest)  # the acknowledgement for which it waits
        while True:
            while deltas:
                rest = writer.add_delta(deltas[0])
                if rest is not None:
                    deltas[0] = rest
                    break
                deltas.popleft()
            if not writer.has_payload and (out or self.message.kind is not Kind.SYN):
                break
            out.append(self._builder.send(self.source, writer))
            if not deltas or len(out) >= datagrams_max:
                break
            writer = self._builder.writer(Kind.DELTA, limit_bytes)
        return out

    def _add_digests(self, writer: MessageWriter, deltas: bool, uptime: float, rng: Random) -> None:
        """Add heartbeats if the views are equal, else digests; keep half the space for deltas."""
        enough = writer.free_bytes // 2 if deltas else 0
        for notice in self._forgotten:
            writer.add(notice)
        is_request, theirs = self.message.kind is Kind.SYN, self.message.heartbeats
        if is_request and theirs is not None and not self._views_differ:
            self._add_heartbeats(writer, theirs)
        wanted, newer = self._wanted_and_newer(uptime)
        for slot in wanted:
            if writer.free_bytes < enough or not writer.add(slot.digest):
                return
        if is_request and self._views_differ:
            self._builder.add_suspicions(writer, uptime)
            self._builder.add_updates(writer, self._included, uptime, rng)
        for slot in newer:
            if writer.free_bytes < enough or not writer.add(slot.digest):
                return
        if is_request and self._views_differ:
            self._builder.add_all_in_turn(writer, self._included, enough, uptime)

    def _wanted_and_newer(self, uptime: float) -> tuple[list[Slot], list[Slot]]:
        """The slots in which the peer is ahead, and those in which it is behind."""
        wanted, newer = list(self._missing.values()), []
        for digest, slot in self._compared:
            goodbye = slot.state is MemberState.LEFT and digest is self.message.digests[0]
            if slot is self._view.own:
                continue
            if _ahead(digest, slot):
                wanted.append(slot)
            elif (goodbye or _behind(digest, slot)) and self._view.is_gossiped(slot, uptime):
                newer.append(slot)
        return wanted, newer

    def _add_heartbeats(self, writer: MessageWriter, theirs: Heartbeats) -> None:
        """Add the local heartbeats of the same nodes, if any of them differs."""
        mine = self._view.heartbeats.part(theirs.start, 2 * len(theirs.low))
        if mine.low != theirs.low:
            writer.add(mine)
            writer.leaves_out_own = self._view.heartbeats.is_whole(mine)

    def _deltas(self, now: float, uptime: float) -> deque[Delta]:
        """The deltas that the peer lacks, with each node's first changes at the front."""
        first: deque[Delta] = deque()
        others: list[Delta] = []
        for digest, slot in self._compared:
            if digest.incarnation > slot.incarnation or not self._view.is_gossiped(slot, uptime):
                continue
            known = digest[-2:] if digest.incarnation == slot.incarnation else (0, 0)
            start = slot.keys.start_for(*known)
            if start is None:
                continue
            delta = _delta(slot, start, now)
            if start == 0 and len(delta.items) > FIRST_ITEMS:
                delta, rest = delta.split(FIRST_ITEMS)
                others.append(rest)
            first.append(delta)
        first.extend(others)
        return first


def _delta(slot: Slot, start: int, now: float) -> Delta:
    """The changes to ``slot`` after version ``start``."""
    keys = slot.keys
    items = keys.since(start, now)
    return Delta(slot.node, slot.incarnation, start, keys.max_version, keys.gc_version, items)


def _hint(slot: Slot) -> Hint:
    return Hint(slot.node, slot.incarnation, slot.heartbeat)


def _ahead(theirs: Digest, slot: Slot) -> bool:
    """Whether the peer has changes that are missing locally."""
    return theirs.incarnation == slot.incarnation and theirs.max_version > slot.keys.max_version


def _behind(theirs: Digest, slot: Slot) -> bool:
    """Whether the peer has an older incarnation or heartbeat."""
    return (theirs.incarnation, theirs.heartbeat) < (slot.incarnation, slot.heartbeat)
