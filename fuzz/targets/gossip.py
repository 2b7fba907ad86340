"""One node's gossip, with lying members, unknown senders and one honest peer.

An input is a list of steps: datagrams of any payload, damaged ones, well-formed but false ones,
exchanges with an honest node, ticks, and local API calls. The seal is transparent here, so all of
it reaches the core; the target ``seal`` covers the real one. The invariants checked after each step
are in :mod:`fuzz.gossip_oracle`.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property

from fuzz.cursor import ByteCursor
from fuzz.gossip_oracle import ADDRS, CONFIG, NAMES, WALL_NS, GossipOracle, TransparentSealer
from laminar.cluster.gossip.codec import MessageWriter
from laminar.cluster.gossip.messages import (
    NUMBER_MAX,
    TAG_BYTES,
    TTL_MS_MAX,
    VERSION,
    Delta,
    Digest,
    Forgotten,
    Heartbeats,
    Hint,
    Item,
    Kind,
)
from laminar.errors import ConfigError
from laminar.model import Incarnation, NodeId

STEPS_MAX = 20
ROUNDS = 10
"""Rounds per multi-round step: a node that has just started accepts more than a settled one."""
AHEAD_NS = round(CONFIG.incarnation_ahead_s * 10**9)
KEYS = ("gossip:addr", "gossip:left", "shuffle:addr", "k", "l", "ä" * 128)
VALUES = (None, "", "1", ADDRS[2], "nonsense", "v" * 200, "v" * 500)
SMALL = (0, 1, 2, 3, 4, 5, 6, 9)
NUMBERS = (*SMALL, 2**32, 2**53, NUMBER_MAX - 1, NUMBER_MAX)
TTLS_MS = (None, None, 0, 1, 2500, TTL_MS_MAX)
PAUSES_S = (0.0, 0.001, 1.0, 1.0, 1.0, 7.0, 40.0, 700.0)


class _Scenario:
    """The steps that an input applies to a node."""

    def __init__(self, data: bytes) -> None:
        self.source = ByteCursor(data)
        self.me = GossipOracle(0)

    @cached_property
    def honest(self) -> GossipOracle:
        """Another node, once it is needed."""
        return GossipOracle(1, self.me.now)

    def run(self) -> None:
        """Run the steps, and check the invariants after each."""
        for _ in range(STEPS_MAX):
            if self.source.exhausted:
                break
            action = self.source.u8()
            if action < 0x18:
                self._tick(action)
            elif action < 0x30:
                self._call_api(action)
            elif action < 0x40:
                self._exchange(action)
            elif action < 0x60:
                self._deliver(action & 7, action, self.source.take(self.source.u16() % 1000))
            elif action < 0x80:
                self._deliver(action & 1, action, self._damaged(action))
            else:
                self._deliver(action & 7, action, self._forge(action))
            self.me.check()
        if "honest" in vars(self):
            self.honest.check()

    def _tick(self, action: int) -> None:
        for _ in range(ROUNDS if action & 8 else 1):
            self.me.now += PAUSES_S[action & 7]
            self.me.tick()
        if action & 0x10:
            self.honest.wait_until(self.me.now)
            self.honest.tick()

    def _call_api(self, action: int) -> None:
        """Make a local API call."""
        node = self.honest if action & 8 else self.me
        core, now, choice = node.core, node.now, self.source.u8()
        key, value = KEYS[choice % 6], VALUES[1 + (choice >> 3) % 6] or ""
        try:
            match action & 7:
                case 0 | 1:
                    core.write(key, value, now)
                case 2:
                    core.write(key, value, now, (choice + 1) / 16)
                case 3:
                    core.delete(key, now)
                case 4:
                    core.reachable(NAMES[choice % 8], now)
                case 5:
                    core.unreachable(NAMES[choice % 8], now)
                case 6:
                    core.set_seeds(ADDRS[choice % 5 :], now)
                case _ if choice == 0xFF:
                    core.leave(now)
        except ConfigError:
            pass  # slot full, too large, or reserved

    def _exchange(self, action: int) -> None:
        """One node starts an exchange with the other, and all replies are delivered."""
        self.honest.wait_until(self.me.now)
        one, other = (self.me, self.honest) if action & 1 else (self.honest, self.me)
        one.core.set_seeds((other.addr,), one.now)
        out = [out for out in one.tick() if out.addr == other.addr]
        for _ in range(action >> 1 & 7):
            out = [answer for sent in out for answer in other.receive(one.addr, sent.datagram)]
            one, other = other, one
        one.core.set_seeds((), one.now)

    def _deliver(self, number: int, action: int, payload: bytes) -> None:
        """Deliver a payload to the node; the input chooses the sender and its address."""
        answer = self.me.receive(_addr(action), TransparentSealer(NAMES[number])._head + payload)
        if action & 0x40:
            for out in answer:
                self.honest.receive(self.me.addr, out.datagram)

    def _damaged(self, action: int) -> bytes:
        """The last payload of the node or the honest peer, with a few bytes changed."""
        payload = bytearray((self.honest if action & 1 else self.me).sent)
        for _ in range(1 + (action >> 1 & 3)):
            at, size = self.source.u16() % (len(payload) + 1), self.source.u8()
            if size & 0x80:
                payload[at : at + 1] = self.source.take(size & 7)
            elif size & 0x40:
                del payload[at : at + (size & 7)]
            else:
                payload[at : at + (size & 7)] = self.source.take(size & 7)
        return bytes(payload)

    def _forge(self, action: int) -> bytes:
        """A well-formed message with arbitrary content."""
        shape, counts = self.source.u8(), self.source.u8()
        mine = NAMES[action % 8] if shape & 0x70 else NAMES[self.source.u8() % 8]
        own, limit = self._digest(mine), TransparentSealer(NAMES[action % 8]).payload_bytes_max
        kind = Kind.PUSH if shape & 0x40 else Kind(1 + (shape & 3))
        writer = MessageWriter(kind, own, limit)
        for _ in range(counts & 3):
            writer.add(self._digest(NAMES[self.source.u8() % 8]))
        for _ in range(counts >> 2 & 3):
            writer.add_delta(self._delta())
        for _ in range(counts >> 4 & 1):
            writer.add(Forgotten(NAMES[self.source.u8() % 8], self._incarnation()))
        if counts & 0x20:
            node, heartbeat = NAMES[self.source.u8() % 8], NUMBERS[self.source.u8() % 12]
            writer.add(Hint(node, self._incarnation(), heartbeat))
        if counts & 0x40:
            writer.add(self._beats())
            writer.leaves_out_own = bool(shape & 0x20)
        if counts & 0x80:
            writer.pad(300)
        return writer.finish()

    def _digest(self, node: NodeId) -> Digest:
        incarnation = self._incarnation()
        choices = self.source.take(3).ljust(3, b"\0")
        return Digest(node, incarnation, *(NUMBERS[choice % 12] for choice in choices))

    def _incarnation(self) -> Incarnation:
        mine, theirs = self.me.core.incarnation, Incarnation(WALL_NS + 1)
        incarnations = (
            WALL_NS,
            mine,
            theirs,
            WALL_NS + AHEAD_NS,
            mine + AHEAD_NS,
            NUMBER_MAX,
            5,
            0,
        )
        choice = self.source.u8()
        return Incarnation(min(NUMBER_MAX, max(0, incarnations[choice & 7] + (choice >> 4) - 8)))

    def _beats(self) -> Heartbeats:
        """Heartbeats of the very view that the node has, or nearly."""
        digest, choice = self.me.core._view.heartbeats, self.source.u8()
        start, count = choice & 3, choice >> 2 & 7
        slots = digest._current_slots()[start : start + count]
        beats = [max(0, slot.heartbeat + self.source.u8() - 8) for slot in slots]
        tag = digest._tag(start, beats) if choice < 0xC0 else bytes(TAG_BYTES)
        low = [beat % 16 for beat in beats] + [0]
        packed = bytes(16 * one + next_ for one, next_ in zip(low[::2], low[1::2], strict=False))
        return Heartbeats(start, packed, tag)

    def _delta(self) -> Delta:
        node, choice = NAMES[self.source.u8() % 8], self.source.u8()
        start = _start(choice)
        version, items = start, []
        for _ in range(choice >> 4 & 3):
            version += 1 + self.source.u8() % 3
            value, ttl = VALUES[self.source.u8() % 7], TTLS_MS[self.source.u8() % 6]
            items.append(Item(KEYS[self.source.u8() % 6], version, value, ttl))
        # One delta in three does not advance, and has to be refused.
        end, gc = version + self.source.u8() % 3, NUMBERS[self.source.u8() % 12]
        return Delta(node, self._incarnation(), start, end, gc, items)


def _start(choice: int) -> int:
    """After which version a delta starts."""
    return NUMBERS[choice % 12] if choice >= 0xC0 else SMALL[choice % 8]


def _addr(action: int) -> str:
    return ADDRS[action >> 3 & 3]


def check(data: bytes) -> None:
    """Run the scenario that ``data`` encodes."""
    _Scenario(data).run()


MEET, TICK, LATE, WRITE = b"\x3f\x3e", b"\x12", b"\x05", b"\x20\x03\x28\x0b"
INITIAL_INCARNATION, LARGE = 0x80, 0x80
"""In a digest: the initial incarnation. In a message: padded."""


def _message(kind: Kind, *parts: bytes, counts: int = 0, shape: int = 0, sender: int = 2) -> bytes:
    """A message from the third node, sent from its address."""
    first = bytes([0xD0 | sender, 0x10 | shape | (kind - 1), counts])
    return first + _digest_fields(1) + b"".join(parts)


def _digest_fields(
    heartbeat: int, incarnation: int = INITIAL_INCARNATION, versions: bytes = bytes(2)
) -> bytes:
    """A digest without its node."""
    return bytes([incarnation, heartbeat]) + versions


def _delta_fields(
    *items: tuple[int, int, int], node: int = 2, gc: int = 0, first: int = 0
) -> bytes:
    """A delta with up to three changes: key, value, time to live."""
    parts = b"".join(bytes([0, value, ttl, key]) for key, value, ttl in items)
    # One number chooses where it starts and how much there is.
    start = next(n for n in range(256) if n >> 4 & 3 == len(items) and _start(n) == first)
    return bytes([node, start]) + parts + bytes([0, gc, INITIAL_INCARNATION])


def _delta_message(*deltas: bytes) -> bytes:
    """A delta message from the third node."""
    return _message(Kind.DELTA, *deltas, counts=4 * len(deltas))


HELLO = _message(Kind.SYN, counts=LARGE)
KNOWN = HELLO + _delta_message(_delta_fields((0, 3, 0)))
"""The third node has published its address."""


def seeds() -> Iterator[tuple[str, bytes]]:
    """Normal operation, faults and forged messages."""
    yield from _exchange_seeds()
    yield from _claim_seeds()
    yield from _delta_seeds()


def _exchange_seeds() -> Iterator[tuple[str, bytes]]:
    yield "exchange", WRITE + MEET + TICK + MEET
    yield "keys", WRITE + MEET + b"\x2b\x0b\x20\x2c\x2a\x13" + MEET + LATE + MEET + b"\x16" * 2
    yield "silence", WRITE + MEET + LATE * 9 + b"\x06" * 3 + MEET
    yield "goodbye", WRITE + MEET + b"\x2f\xff" + b"\x33" + b"\x06" * 2
    yield "own-goodbye", WRITE + MEET + b"\x27\xff" + MEET
    yield "evidence", MEET + b"\x25\x01" + TICK + b"\x24\x01" + TICK
    yield "restless", (MEET + TICK) * 9
    another_version = b"\x42\x04\x00\x81\xa1v" + bytes([VERSION + 1])
    yield "any-payload", b"\x41\x05\x00hello\x40\x00\x00" + another_version
    yield "oversized", b"\x42\xe7\x03" + bytes(999)
    yield "damaged", MEET + b"\x62\x10\x00\x01\x7f" + b"\x66\x20\x00\x42\x30\x00\x82ab"
    yield "sent-back", MEET + b"\x60\x00\x00\x00" + b"\x61\x00\x00\x00"
    yield "stranger", HELLO
    yield "known", KNOWN + HELLO
    request = _message(Kind.SYN, b"\0" + _digest_fields(0, 0x81), counts=1)
    yield "asks-much", b"\x20\x21\x20\x22" + request + KNOWN + request
    yield "ghost", HELLO + b"\x0a" * 5 + HELLO


def _claim_seeds() -> Iterator[tuple[str, bytes]]:
    yield "another-sender", b"\xd2\x00\x00\x03" + _digest_fields(1)
    yield (
        "many-nodes",
        _message(Kind.SYN, *(bytes([n]) + _digest_fields(1) for n in (3, 4, 5)), counts=3) * 2,
    )
    incarnations = {
        "own": 0x81,
        "newer": 0x91,
        "ahead": 0x84,
        "far": 0x94,
        "last": 0x85,
        "old": 0x07,
    }
    for name, incarnation in incarnations.items():
        yield (
            f"claim-{name}",
            _message(Kind.SYN, b"\0" + _digest_fields(11, incarnation), counts=1) + TICK + HELLO,
        )
        yield (
            f"forgotten-{name}",
            _message(Kind.SYN, b"\0", bytes([incarnation]), counts=0x10) + TICK + HELLO,
        )
    versions = b"\0" + _digest_fields(0, 0x81, b"\x0b\0")
    yield "claim-version", _message(Kind.SYN, versions, counts=1) + HELLO
    claims = [
        _message(Kind.SYN, b"\0" + _digest_fields(beat, 0x91), counts=1) + TICK for beat in range(8)
    ]
    yield "double", b"\x0a" * 2 + b"".join(claims)
    view = b"\x08\x08\x08"
    yield "no-digest", MEET + TICK + _message(Kind.SYN, view, counts=0x40, shape=0x20) + TICK
    yield "no-digest-of-own", MEET + _message(Kind.SYN, view, counts=0x40, shape=0x20, sender=0)
    yield (
        "push",
        KNOWN
        + _message(
            Kind.SYN,
            b"\3" + _digest_fields(1),
            _delta_fields((3, 2, 0), first=1),
            counts=5,
            shape=0x40,
        ),
    )
    yield "hint", KNOWN + _message(Kind.SYN, b"\0\x81\x01", counts=0x20) + TICK + HELLO
    yield "hint-of-another", MEET + _message(Kind.SYN, b"\1\x03\x80", counts=0x20) + TICK * 3
    yield "hint-ahead", KNOWN + _message(Kind.SYN, b"\0\x0b\x81", counts=0x20) + TICK
    views = {"same": b"\x08\x08\x08", "later": b"\x08\x09\x0b", "other": b"\xc8\x08\x08"}
    for name, beats in views.items():
        yield f"beats-{name}", MEET + TICK + _message(Kind.SYN, beats, counts=0x40) + TICK
    digest = b"\0" + _digest_fields(0, 0x81, b"\2\0")
    parts = (_message(Kind.ACK, digest, counts=1, sender=number) for number in range(2, 8))
    yield "goodbye-known", b"\x27\xff" + b"".join(parts)


def _delta_seeds() -> Iterator[tuple[str, bytes]]:
    small, expiring, deleted = (3, 2, 0), (4, 2, 4), (3, 0, 0)
    yield "delta", KNOWN + _delta_message(_delta_fields(small, first=1)) + HELLO
    yield "mortal", KNOWN + _delta_message(_delta_fields(expiring, first=1)) + HELLO + LATE + HELLO
    both = _delta_fields(small, first=1), _delta_fields(deleted, first=2)
    yield "deleted", KNOWN + _delta_message(*both) + LATE * 3 + HELLO
    restart = _delta_fields(small, first=1), _delta_fields(expiring, gc=7)
    yield "begins-anew", KNOWN + _delta_message(*restart) + HELLO
    yield "gap", KNOWN + _delta_message(_delta_fields(small, first=3))
    yield "of-another", KNOWN + _delta_message(_delta_fields(small, node=0, first=1))
    yield "addr", KNOWN + TICK * 3
    yield "left", KNOWN + _delta_message(_delta_fields((1, 2, 0), first=1)) + TICK + HELLO
    yield "large", KNOWN + _delta_message(_delta_fields((3, 6, 0), first=1)) + HELLO
    more = _delta_fields((2, 5, 0), (3, 5, 0), (4, 5, 0), first=1)
    most = _delta_fields((0, 5, 0), (1, 5, 0), first=4)
    yield "full", KNOWN + _delta_message(more) + _delta_message(most) + HELLO
