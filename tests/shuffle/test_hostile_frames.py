"""A protocol violation ends its connection, is counted, and affects no other peer."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012

from contextlib import suppress

import anyio
import pytest

from laminar.errors import PeerLostError, ProtocolError, StreamError
from laminar.wire.frames import SCRATCH_BYTES, Kind, encode_frame, encode_preface
from laminar.wire.handshake import ServerHandshake
from laminar.wire.messages import End
from tests.arrow_memory import allocated_bytes
from tests.shuffle.hostile import CONFIG, barrier, data_header, receiver_with_healthy_peer
from tests.wiring import KIB, MIB, Raw, eventually, hello, limited, numbered, opening, rows_of

VIOLATIONS = {
    "an unknown kind": ("kind", data_header(0, kind=9)),
    "garbage": ("kind", b"\xff" * 100),
    "a channel that is not open": ("channel", data_header(1, channel=7) + b"x"),
    "a large body for a channel that is not open": (
        "channel", data_header(60 * KIB * 5, channel=7) + bytes(SCRATCH_BYTES)
    ),
    "a channel opened twice": ("channel", opening("other", 0)),
    "a name opened twice": ("channel", opening("default", 1)),
    "too many channels": ("channel", b"".join(opening(f"c{n}", n) for n in range(1, 4))),
    "a name that is too long": ("control", opening("x" * 129, 1)),
    "a frame of the maximum length": ("size", data_header(2**32 - 1)),
    "a frame above the limit": ("size", data_header(CONFIG.max_frame_bytes + 1)),
    "a large control frame": ("size", data_header(2**20, kind=Kind.PING)),
    "a gap": ("gap", data_header(1, sequence=2) + b"x"),
    "sequence 0": ("gap", data_header(1, sequence=0) + b"x"),
    "an empty batch body": ("arrow", data_header(0)),
    "more control frames than allowed": (
        "credit", b"".join(barrier(n, sequence=n + 1) for n in range(101))
    ),
    "hello again": ("order", hello()),
    "a proof again": ("order", encode_frame(Kind.PROOF, bytes(40))),
    "a challenge from a sender": ("order", encode_frame(Kind.CHALLENGE, bytes(40))),
    "credit from a sender": ("order", encode_frame(Kind.CREDIT, sequence=1)),
    "a Close that is not a map": ("control", encode_frame(Kind.CLOSE, b"\xc1")),
    "a barrier that is far too large": (
        None, encode_frame(Kind.BARRIER, bytes(200 * KIB), sequence=1)
    ),
    "an end with a body": (None, encode_frame(Kind.END, bytes(200 * KIB), sequence=1)),
    "a watermark with a large body": (
        None, encode_frame(Kind.WATERMARK, bytes(200 * KIB), sequence=1)
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", VIOLATIONS)
@limited
async def test_protocol_violation_disconnects_the_peer(name):
    """Without a consumer: the reader detects it."""
    reason, sent = VIOLATIONS[name]
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(sent)
        await evil.wait_closed()
        drops = receiver.statistics().drops
        assert drops == {reason: 1} if reason else sum(drops.values()) == 1
        await eventually(lambda: receiver.statistics().peers.keys() == {"a"})
        with pytest.raises(PeerLostError, match="evil was disconnected") as caught:
            while True:
                await receiver.recv()
        assert caught.value.peer == "evil"
        assert receiver.drain_available() == []


@limited
async def test_frame_after_an_end_is_rejected():
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(evil.frame(Kind.END), evil.frame(Kind.END))
        await evil.wait_closed()
        assert receiver.statistics().drops == {"order": 1}
        assert receiver.drain_available() == [("evil", End())]


@limited
async def test_complete_frames_before_a_bad_frame_are_delivered():
    """Also when both are received by one call."""
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr, channel=None)
        await evil.send(opening("default"), evil.data(numbered(0, 5)), data_header(0, kind=200))
        await evil.wait_closed()
        assert receiver.statistics().drops == {"kind": 1}
        assert rows_of((await receiver.recv())[1].batch) == list(range(5))
        with pytest.raises(PeerLostError, match="evil was disconnected"):
            await receiver.recv()


@limited
async def test_no_memory_is_allocated_for_a_body_without_credit():
    """Sixty megabytes are announced again and again; a window is 64 KiB."""
    async with receiver_with_healthy_peer() as receiver:
        before = allocated_bytes()
        for number in range(20):
            evil = await Raw.connect(receiver.local_addr, f"evil-{number}")
            filler = evil.data(numbered(0, 1000, 40))
            await evil.send(filler, data_header(60 * MIB, sequence=2), bytes(SCRATCH_BYTES))
            await evil.wait_closed()
            assert allocated_bytes() - before < 8 * MIB
        assert receiver.statistics().drops == {"credit": 20}


@limited
async def test_frames_are_delivered_up_to_the_credit_and_rejected_beyond():
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr)
        for start in range(0, 100, 10):  # ten times 10 KiB into a window of 64 KiB
            await evil.send_batch(numbered(start, 10, KIB))
        await evil.wait_closed()
        assert receiver.statistics().drops == {"credit": 1}
        rows = []
        with pytest.raises(PeerLostError, match="exceeds the window"):
            while True:
                rows += rows_of((await receiver.recv())[1].batch)
        assert rows == list(range(60))


@limited
async def test_truncated_body_is_a_lost_peer():
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(evil.data(numbered(0, 1)), evil.data(numbered(1, 100, 300))[:-1])
        await evil.stream.send_eof()
        assert rows_of((await receiver.recv())[1].batch) == [0]
        with pytest.raises(PeerLostError):
            await receiver.recv()
        assert receiver.drain_available() == []


def raise_internal_error(*_):
    raise KeyError("an injected bug")


@pytest.mark.parametrize("where", ["handshake", "frames", "replies", "decoding"])
@limited
async def test_internal_error_ends_only_that_connection(monkeypatch, caplog, where):
    async with receiver_with_healthy_peer() as receiver:
        if where == "handshake":
            monkeypatch.setattr(ServerHandshake, "on_frame", raise_internal_error)
            evil = await Raw.dial(receiver.local_addr)
            await evil.send(encode_preface(), hello())
            await evil.wait_closed()
        else:
            evil = await Raw.connect(receiver.local_addr)
            session = receiver._peers.sessions["evil"]
            if where == "decoding":
                monkeypatch.setattr(session.channels["default"], "read", raise_internal_error)
            else:
                call = "on_frames" if where == "frames" else "take"
                monkeypatch.setattr(session, call, raise_internal_error)
            await evil.send(encode_frame(Kind.PING, sequence=2), evil.data(numbered(0, 1)))
            with pytest.raises((PeerLostError, ProtocolError), match=r"internal: .*an injected"):
                while True:
                    await receiver.recv()
            evil.stream.close()
        assert receiver.statistics().drops == {"internal": 1}
        assert "KeyError: 'an injected bug'" in caplog.text
        monkeypatch.undo()


@pytest.mark.slow
@limited
async def test_unread_pongs_do_not_accumulate():
    """A million pings whose pongs are never read: the client blocks or is disconnected."""
    pings = encode_frame(Kind.PING, sequence=1) * (16 * KIB)
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr, channel=None)
        session = receiver._peers.sessions["evil"]
        with anyio.move_on_after(0.5), suppress(StreamError):
            for _ in range(64):
                await evil.send(pings)
        assert len(session.take()) <= 1  # the newest confirms those before
        evil.stream.close()
