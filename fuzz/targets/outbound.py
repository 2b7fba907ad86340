"""The outbound session, and any sequence of replies.

It sends data only within its grants or its exclusive credit, and its budget ends at zero.
An input is a list of steps: what to do, a channel, and a number.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from fuzz.cursor import ByteCursor
from fuzz.invariants import expect
from laminar.config import ShuffleConfig
from laminar.errors import ProtocolError
from laminar.model import Incarnation, NodeId
from laminar.shuffle.outbound.budget import SendBudget
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.session import OutboundSession
from laminar.wire import control
from laminar.wire.frames import HEADER, HEADER_BYTES, Frame, Kind, encode_preface
from laminar.wire.messages import Welcome

CONFIG = ShuffleConfig(window_bytes=512, network_memory_bytes=4096)
PEER = NodeId("peer")
NAMES = ("c0", "c1")
STEPS_MAX = 128
SEND, GRANT, CREDIT, WELCOME = range(4)


class _Connection:
    """The receiver's view, from the bytes on the wire alone."""

    def __init__(self, session: OutboundSession, exclusive_bytes: int, received: int) -> None:
        self._session, self._exclusive_bytes = session, exclusive_bytes
        self._sent, self._granted, self._consumed = (Counter[int]() for _ in range(3))
        self._frames: list[tuple[int, int, int]] = []
        session.detach()
        session.hello()
        session.on_preface(encode_preface())
        known = {NAMES[0]: (received, 0)} if received else {}
        welcome = Welcome(PEER, Incarnation(1), 512, 4, 1, known, exclusive_bytes)
        session.on_frame(Frame(Kind.WELCOME, 0, 0, 0, control.encode(welcome)))

    def reply(self, kind: int, number: int, value: int) -> None:
        self._session.on_frame(Frame(kind, 0, number, value, b""))
        positions = self._granted if kind == Kind.GRANT else self._consumed
        positions[number] = max(positions[number], value)

    def receive(self) -> None:
        stream, at = b"".join(self._session.take(1 << 20)), 0
        while at < len(stream):
            size, kind, _, number, sequence = HEADER.unpack_from(stream, at)
            at += HEADER_BYTES + size
            if kind == Kind.REQUEST:
                expect(0 < sequence - self._sent[number] <= 512, "a request outside the window")
            elif kind == Kind.DATA:
                self._on_data(number, sequence, size)

    def _on_data(self, number: int, sequence: int, size: int) -> None:
        self._sent[number] += size
        self._frames.append((number, sequence, size))
        held = sum(
            it[2] for it in self._frames if it[0] == number and it[1] > self._consumed[number]
        )
        expect(held <= 512, "the window is overdrawn")
        if self._exclusive_bytes and held > self._exclusive_bytes:
            expect(self._sent[number] <= self._granted[number], "data without a grant")


def _push_data(channel: OutboundChannel, size: int) -> None:
    """Queue a frame of exactly ``size`` bytes, which is smaller than any encoded batch."""
    header = HEADER.pack(size, Kind.DATA, 0, channel.number, channel.window.next_sequence)
    channel.window.push(size, HEADER_BYTES + size, (header, bytes(size)))
    channel.settle()


def check(data: bytes) -> None:
    """Run the steps up to the first protocol error."""
    source, budget = ByteCursor(data), SendBudget(CONFIG)
    session = OutboundSession(NodeId("me"), PEER, Incarnation(1), CONFIG, None, budget)
    channels = list(map(session.channel, NAMES))
    connection = _Connection(session, 16, 0)
    try:
        for _ in range(min(STEPS_MAX, len(data) // 3)):
            action, number = source.u8(), source.u8()
            value = source.u64() if action & 0x80 else source.u8()
            if action % 4 == SEND:
                channel, size = channels[number % 2], 1 + value % 256
                _push_data(channel, size)
                session.scheduler.add(channel)
            elif action % 4 == WELCOME:
                connection = _Connection(session, value, number)
            else:
                kind = Kind.GRANT if action % 4 == GRANT else Kind.CREDIT
                connection.reply(kind, number % 3, value)
            connection.receive()
    except ProtocolError:
        pass
    for name in NAMES:
        session.release(name)
    expect(not budget.used_bytes, "the budget leaks")


def seeds() -> Iterator[tuple[str, bytes]]:
    """Valid and invalid replies."""
    send, grant = bytes([SEND, 0, 99]), bytes([GRANT, 0, 100])
    yield "granted", send * 2 + grant + bytes([CREDIT, 0, 1])
    yield "exclusive", bytes([SEND, 1, 7]) * 3 + bytes([CREDIT, 1, 2])
    yield "no-grants", bytes([WELCOME, 0, 0]) + send * 6
    yield "reconnect", send * 2 + grant + bytes([WELCOME, 1, 16]) + grant
    yield "huge-grant", send * 6 + bytes([GRANT | 0x80, 0]) + b"\xff" * 8
    yield "huge-exclusive", bytes([WELCOME | 0x80, 0]) + b"\xff" * 8 + send
    yield "unknown-channel", bytes([GRANT, 2, 1])
