"""A malformed frame body ends its channel, is counted, and affects no other."""

import struct

import msgpack
import pyarrow as pa
import pytest

from laminar.errors import ProtocolError
from laminar.model import CheckpointBarrier, CheckpointId
from laminar.wire.frames import Kind, encode_frame
from laminar.wire.messages import Barrier, End
from tests.shuffle.hostile import barrier, receiver_with_healthy_peer
from tests.wiring import Raw, eventually, limited, numbered, opening, rows_of


def stream_body(batch):
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
        end = sink.tell()
    return bytes(sink.getvalue())[:end], len(batch.schema.serialize())


def with_offsets(*offsets):
    """The body of a batch of strings, whose offsets are replaced by anything at all."""
    good = [0, 11, 12, 17]
    batch = pa.record_batch({"row": ["hello-there", "!", "again"]})
    was, now = (struct.pack("<4i", *numbers) for numbers in (good, offsets))
    body, _ = stream_body(batch)
    assert body.count(was) == 1
    return body.replace(was, now)


GOOD, SCHEMA_BYTES = stream_body(numbered(0, 100))

BODIES = {
    "noise": b"\x00\x01\x02\x03" * 200,
    "zeros": bytes(2000),
    "an end of stream": b"\xff\xff\xff\xff\x00\x00\x00\x00",
    "a schema alone": GOOD[:SCHEMA_BYTES],
    "a batch cut short": GOOD[:-100],
    "bytes behind the batch": GOOD + bytes(8),
    "two batches": GOOD + GOOD[SCHEMA_BYTES:],
    "a corrupt schema": GOOD[:8] + b"\xff" * 40 + GOOD[48:],
    "corrupt metadata": GOOD[: SCHEMA_BYTES + 8] + b"\xff" * 40 + GOOD[SCHEMA_BYTES + 48 :],
    "metadata of 2 GiB": GOOD[:SCHEMA_BYTES] + struct.pack("<Ii", 0xFFFFFFFF, 2**31 - 1) + GOOD,
    "offsets that run backwards": with_offsets(0, 11, 5, 17),
    "offsets beyond the data": with_offsets(0, 11, 12, 2**30),
    "negative offsets": with_offsets(-(2**30), 11, 12, 17),
}


@pytest.mark.parametrize("name", BODIES)
@limited
async def test_invalid_batch_body_is_rejected(name):
    async with receiver_with_healthy_peer(validate="full") as receiver:
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(evil.frame(Kind.DATA, BODIES[name], flags=2))
        with pytest.raises(ProtocolError, match="arrow: channel 'default' of peer"):
            await receiver.recv()
        assert receiver.statistics().drops == {"arrow": 1}
        assert receiver.drain_available() == []


@limited
async def test_a_batch_before_its_schema_is_refused():
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(evil.frame(Kind.DATA, GOOD[SCHEMA_BYTES:]))
        with pytest.raises(ProtocolError, match="before the schema"):
            await receiver.recv()
        assert receiver.statistics().drops == {"arrow": 1}


@limited
async def test_nothing_behind_a_bad_frame_is_delivered():
    """Above all no barrier: its checkpoint would lack the rows of the frame that was dropped."""
    async with receiver_with_healthy_peer() as receiver:
        other = receiver.channel("other")
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(
            opening("other", 1),
            evil.data(numbered(0, 5)),
            evil.frame(Kind.DATA, bytes(100)),
            evil.data(numbered(5, 5)),
            barrier(3, sequence=4),
            encode_frame(Kind.END, sequence=5),
            barrier(0, channel=1, sequence=1),
        )
        await eventually(lambda: _frames(receiver) == {"default": 5, "other": 1})
        assert rows_of((await receiver.recv())[1].batch) == list(range(5))
        with pytest.raises(ProtocolError, match="arrow"):
            await receiver.recv()
        assert receiver.statistics().drops == {"arrow": 1}
        # Other channels of the same peer do not notice.
        await evil.send(encode_frame(Kind.END, channel=1, sequence=2))
        assert [await other.recv() for _ in range(2)] == [
            ("evil", Barrier(CheckpointBarrier(CheckpointId(1)), "other")),
            ("evil", End("other")),
        ]
        evil.stream.close()
        await eventually(lambda: receiver.statistics().peers.keys() == {"a"})
        assert receiver.drain_available() == other.drain_available() == []


def _frames(receiver):
    peer = receiver.statistics().peers.get("evil")
    return {name: c.frames for name, c in peer.channels.items()} if peer else {}


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (Kind.WATERMARK, b"short"),
        (Kind.BARRIER, b"\xc1"),
        (Kind.BARRIER, msgpack.packb({"id": -1, "epoch": 0, "flags": 0, "last": 0})),
        (Kind.BARRIER, msgpack.packb({"id": 1, "epoch": 0, "flags": 1 << 40, "last": 0})),
    ],
)
@limited
async def test_malformed_control_body_is_rejected(kind, body):
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(evil.frame(kind, body))
        with pytest.raises(ProtocolError, match="control"):
            await receiver.recv()
        assert receiver.statistics().drops == {"control": 1}


@limited
async def test_barrier_after_a_gap_is_rejected():
    async with receiver_with_healthy_peer() as receiver:
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(evil.data(numbered(0, 1)), barrier(7, sequence=2))
        assert rows_of((await receiver.recv())[1].batch) == [0]
        with pytest.raises(ProtocolError, match="gap"):
            await receiver.recv()
        assert receiver.statistics().drops == {"gap": 1}
