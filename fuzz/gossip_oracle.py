"""Test oracle: the invariants of one node's gossip under arbitrary input.

After each datagram, and each tick:

- a datagram that is refused is counted for one reason, changes nothing else and is not answered;
- a datagram from an address that is not known draws one at most, and no more bytes than it has;
  one from a member's address ``delta_datagrams_max``; none larger than a datagram may be;
- whatever is sent can be read by others, and identifies its sender first;
- no datagram changes the node's own keys, and the KV events match what can be read;
- memory is bounded.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

from fuzz.invariants import InvariantError, expect
from fuzz.state import state_of
from laminar.cluster.gossip.codec import decode
from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.message_builder import Outgoing
from laminar.cluster.gossip.messages import Message
from laminar.cluster.gossip.slot import LEFT_KEY, RESERVED_PREFIX, Slot
from laminar.cluster.gossip.statistics import REFUSED, SUSPECT_DROPS
from laminar.cluster.kv import KvEvent
from laminar.config import DatagramConfig, GossipConfig
from laminar.errors import ConfigError, ProtocolError
from laminar.model import Incarnation, NodeId, node_id
from laminar.security.datagram_seal import REASONS, Opened, SealStatistics

CONFIG = GossipConfig(
    interval_s=1.0,
    fanout_max=2,
    tombstone_s=8.0,
    tombstones_max=2,
    forget_s=15.0,
    nodes_max=4,
    forgotten_max=2,
    keys_max=5,
    slot_bytes_max=500,
    delta_datagrams_max=3,
)
DATAGRAMS = DatagramConfig(datagram_bytes_max=840, senders_max=2, sender_idle_s=5.0)
SEAL_BYTES = 45
STATE_BYTES_MAX = 12_000
"""Limit of a node's whole state: there are few nodes, each with few keys."""
WALL_NS = 1_700_000_000 * 10**9

NAMES = tuple(map(NodeId, ("me", "a", "b", "c", "d" * 128, "e", "f", "g")))
ADDRS = ("10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1", "10.0.0.4:1")
"""The first is the node's own, the second that of the honest one."""

DATAGRAM_DROP_REASONS = REASONS.keys() | REFUSED.keys()
PART_DROP_REASONS = SUSPECT_DROPS.keys()


class TransparentSealer:
    """A sealer without encryption or authentication, with the overhead of the real one."""

    def __init__(self, node: NodeId) -> None:
        self._head = bytes(SEAL_BYTES) + bytes([len(node)]) + node.encode()
        self.payload_bytes_max = DATAGRAMS.datagram_bytes_max - len(self._head)

    def seal(self, payload: bytes) -> bytes:
        """Prefix the sender's id."""
        expect(len(payload) <= self.payload_bytes_max, "a payload does not fit its datagram")
        return self._head + payload

    def open(self, datagram: bytes, source: str, now: float) -> Opened:
        """Accept the claimed sender."""
        if len(datagram) > DATAGRAMS.datagram_bytes_max:
            raise ProtocolError("size", source)
        name = datagram[SEAL_BYTES + 1 :][: (datagram[SEAL_BYTES : SEAL_BYTES + 1] or b"\0")[0]]
        try:
            sender = node_id(name.decode("ascii"))
        except (ConfigError, UnicodeDecodeError):
            raise ProtocolError("sender", source) from None
        return Opened(sender, datagram[SEAL_BYTES + 1 + len(name) :])

    def statistics(self) -> SealStatistics:
        """Unused."""
        return SealStatistics(0, 0, 0, {})


class GossipOracle:
    """A core with its clock, and a record of its events."""

    def __init__(self, number: int, now: float = 1000.0) -> None:
        name, self.addr = NAMES[number], ADDRS[number]
        self.sealer, self.rng, self.now = TransparentSealer(name), Random(number), now
        incarnation = Incarnation(WALL_NS + number)
        self.core = GossipCore(
            name, self.addr, incarnation, self.sealer, CONFIG, wall_ns=WALL_NS, now=self.now
        )
        self.reported: dict[tuple[NodeId, str], str] = {}
        self.sent: bytes = b""

    def receive(self, source: str, datagram: bytes) -> list[Outgoing]:
        """Deliver a datagram, and check its effects."""
        core = self.core
        drops, own = core.statistics().drops, self._keys()
        stopped = core.error is not None
        sender, message = self._read(datagram)
        # A message that identifies its sender is accepted, unless that is this node.
        honest = (
            not isinstance(message, str) and core.node != _claimed_sender(message, sender) == sender
        )
        before = None if honest and not stopped else state_of(core)
        answer = core.on_datagram(source, datagram, self.now, self.rng)
        refused = _counted(drops, core.statistics().drops, sender, message, stopped)
        if refused or stopped:
            expect(not answer, f"{refused} is answered")
            expect(state_of(core) == before, f"{refused} changed something")
        expect(self._keys() == own, "a datagram changed the node's own keys")
        self._check_answer(sender, source, len(datagram), answer)
        self._check_sent(answer)
        return answer

    def _keys(self) -> dict[str, str]:
        return dict(self.core._own.keys.items(self.now))

    def _read(self, datagram: bytes) -> tuple[NodeId | None, Message | str]:
        """The sender, and the message or the reason that it is unreadable."""
        sender = None
        try:
            sender, payload = self.sealer.open(datagram, "", self.now)
            return sender, decode(payload)
        except ProtocolError as error:
            return sender, error.reason

    def _check_answer(
        self, sender: NodeId | None, source: str, size: int, answer: Sequence[Outgoing]
    ) -> None:
        expect({out.addr for out in answer} <= {source}, "a reply went to another address")
        if sender is not None and self.core._view.is_at(sender, source):
            expect(len(answer) <= CONFIG.delta_datagrams_max, "too many datagrams in an answer")
            return
        expect(len(answer) <= 1, "more than one datagram to an unknown address")
        sent = sum(len(out.datagram) for out in answer)
        expect(sent <= size, "an unknown address gets more than it sent")

    def wait_until(self, now: float) -> None:
        """Advance the clock. Keys that expire meanwhile are reported with the next events."""
        self.now = now
        self.core._view.expire(now)

    def tick(self) -> list[Outgoing]:
        """Begin a round."""
        out = self.core.on_tick(self.now, self.rng)
        expect(len(out) <= 3 * CONFIG.fanout_max + CONFIG.nodes_max, "too much is sent at once")
        self._check_sent(out)
        return out

    def check(self) -> None:
        """Check the invariants that hold after any step."""
        self._check_events()
        self._check_memory()

    def _check_sent(self, sent: Sequence[Outgoing]) -> None:
        for out in sent:
            expect(len(out.datagram) <= DATAGRAMS.datagram_bytes_max, "a large datagram")
            sender, payload = self.sealer.open(out.datagram, "", self.now)
            try:
                message = decode(payload)
            except ProtocolError as error:
                raise InvariantError(f"sent an undecodable message: {error.detail}") from error
            core, claimed = self.core, _claimed_sender(message, sender)
            expect(sender == claimed == core.node, f"sent by {sender} as {claimed}")
            incarnations = {digest.incarnation for digest in message.digests[:1]}
            expect(incarnations <= {core.incarnation}, f"sent with the incarnation {incarnations}")
            self.sent = payload

    def _check_events(self) -> None:
        for event in self.core.take_events():
            if isinstance(event, KvEvent):
                cell = (event.node, event.key)
                expect(self.reported.get(cell) != event.value, f"duplicate event: {event}")
                if event.value is None:
                    del self.reported[cell]
                else:
                    self.reported[cell] = event.value
        seen = {
            cell: value
            for cell, value in self.reported.items()
            if not cell[1].startswith(RESERVED_PREFIX)
        }
        found = self.core.scan("", self.now)
        held = {(node, key): value for node, keys in found.items() for key, value in keys.items()}
        expect(seen == held, f"events give {seen}, but {held} is read")

    def _check_memory(self) -> None:
        core, view = self.core, self.core._view
        expect(len(state_of(core)) <= STATE_BYTES_MAX, "too much is remembered")
        expect(len(view.slots) <= CONFIG.nodes_max, "too many nodes")
        expect(len(view.forgotten) <= CONFIG.forgotten_max, "too many forgotten nodes")
        expect(len(view.rotation) == len(view.slots) - 1, "the rotation is not of all others")
        expect(view._expiring <= view.slots.keys(), "expiring keys of an unknown node")
        expect(view.updates.keys() <= view.slots.keys(), "updates of an unknown node")
        for slot in view.slots.values():
            self._check_slot(slot)

    def _check_slot(self, slot: Slot) -> None:
        own = slot is self.core._own
        # The leave marker is written even if the slot is full.
        slack_bytes = len(LEFT_KEY) + 1 if own else CONFIG.slot_bytes_max
        expect(slot.keys.size_bytes <= CONFIG.slot_bytes_max + slack_bytes, "a large slot")
        most = CONFIG.keys_max + 1 if own else 2 * CONFIG.keys_max + CONFIG.tombstones_max
        expect(len(slot.keys) <= most, "too many keys")
        keys = slot.keys
        entries = list(keys._entries.values())
        held = list(keys._all_entries())
        size = sum(len(key.encode()) + len((entry.value or "").encode()) for key, entry in held)
        expect(keys.size_bytes == size, "bytes are miscounted")
        expect(
            keys.tombstones == sum(entry.value is None for entry in entries),
            "tombstones are miscounted",
        )
        versions = [entry.version for entry in entries]
        expect(versions == sorted(set(versions)), "versions do not grow")
        expect(not versions or versions[-1] <= keys.max_version, "a version above max_version")


def _claimed_sender(message: Message, sender: NodeId | None) -> NodeId | None:
    """The node of the first digest; without digests, the sender."""
    return message.digests[0].node if message.digests else sender


def _counted(
    before: Mapping[str, int],
    after: Mapping[str, int],
    sender: NodeId | None,
    message: Message | str,
    stopped: bool,
) -> str | None:
    """The reason that a datagram was refused, if any; checks that the counters agree."""
    grown = {reason: count - before.get(reason, 0) for reason, count in after.items()}
    grown = {reason: count for reason, count in grown.items() if count}
    if stopped:
        expect(not grown, "a stopped node counts drops")
        return None
    if isinstance(message, str):
        expect(grown == {message: 1}, f"{message} was counted as {grown}")
        expect(message in DATAGRAM_DROP_REASONS, f"{message} is not a known reason")
        return message
    whole = grown.keys() & DATAGRAM_DROP_REASONS
    if whole:
        expect(sum(grown.values()) == 1, f"refused for more than one reason: {grown}")
        return whole.pop()
    expect(grown.keys() <= PART_DROP_REASONS, f"{grown} are not known reasons")
    expect(sender == _claimed_sender(message, sender), f"{sender} impersonates another node")
    parts = len(message.digests) + len(message.deltas) + len(message.forgotten) + 1
    expect(sum(grown.values()) <= parts, f"{grown} of {parts} parts")
    return None
