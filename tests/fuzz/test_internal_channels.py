"""A peer on a real socket reaches only outputs, and its garbage harms no other channel."""

import random
from contextlib import asynccontextmanager

import pyarrow as pa
import pytest
from laminar.shuffle.retained.channels import channel_to, next_frame, schedule

from laminar.errors import OutputLostError
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained import messages
from laminar.shuffle.retained.messages import PartRequest, Reassembler, Request, trailer
from laminar.shuffle.retained.options import ReadOptions, WriteOptions
from laminar.shuffle.retained.row_writer import RowWriter
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.retained.write_hints import WriteHints
from laminar.shuffle.retained.writing import begin
from laminar.shuffle.sender import ShuffleSender
from laminar.wire import control
from laminar.wire.channel_name import BLOCKS_CHANNEL, FETCH_CHANNEL
from laminar.wire.frames import Flag, Kind
from laminar.wire.messages import Data
from tests.wiring import Raw, eventually, limited, numbered

ROWS = pa.table(numbered(0, 1000))


@asynccontextmanager
async def endpoints(name):
    async with ShuffleReceiver(name) as receiver, ShuffleSender(name) as sender:
        yield sender, receiver


class Peer:
    """Sends any bytes on the internal channels of ``node``, which holds the spilled ``output``."""

    def __init__(self, sender, receiver, node, node_receiver, output):
        self.sender, self.node, self.node_receiver, self.output = (
            sender,
            node,
            node_receiver,
            output,
        )
        self._inboxes = {name: receiver.channel(name) for name in (FETCH_CHANNEL, BLOCKS_CHANNEL)}

    def send(self, name, body):
        link, channel = channel_to(self.sender, "a", name)
        channel.push_bytes([body], len(body), None)
        schedule(link, channel)

    async def receive(self, name):
        channel, frame = await next_frame(self._inboxes[name])
        return Reassembler().add(channel.take_bytes(frame), lambda _: 1 << 20)


@asynccontextmanager
async def hostile_peer(folder):
    """Afterwards its own ordinary channel, and honest reads in both directions, must work."""
    async with (
        endpoints("a") as a,
        endpoints("b") as b,
        endpoints("evil") as evil,
        RetainedOutputs(*a, random.Random(1)) as node,
        RetainedOutputs(*b, random.Random(2)) as honest,
    ):
        for sender, _ in (a, b, evil):
            for _, receiver in (a, b, evil):
                sender.register_peer(receiver.local_id, receiver.local_addr)
        options = WriteOptions(memory_limit=1, spill_dir=folder)
        outputs = [await each.write("s", ROWS, options) for each in (node, honest)]
        yield Peer(*evil, node, a[1], outputs[0])
        await evil[0].send_to("a", Data(numbered(0, 3)))
        assert await a[1].recv() == ("evil", Data(numbered(0, 3)))
        assert evil[0].statistics().peers["a"].connections == 1
        for each in (node, honest):
            found = await each.read(ReadOptions.of(outputs)).read_all()
            assert found == pa.concat_tables([ROWS, ROWS])


def described(value, number):
    body = control.encode(value)
    return body + trailer(number, 0, len(body))


GARBAGE = {
    "no trailer": lambda _: b"short",
    "no MessagePack": lambda number: b"\xc1" * 8 + trailer(number, 0, 8),
    "a description before the message": lambda number: bytes(8) + trailer(number, 0, 2**63),
    "too large": lambda number: bytes(1 << 20) + trailer(number, 0, 0),
    "no answers": lambda number: described({"blocks": [], "parts": []}, number),
    "a missing block": lambda number: described({"blocks": [[99, 99, 0, 1]], "parts": []}, number),
    "a path": lambda number: described(
        {"parts": [["file", [], 0, 1, 1]], "frame_bytes": 99}, number
    ),
    "all partitions": lambda number: described(
        {"parts": [[bytes(16), [[0, 2**63]], 0, 1, 1]], "frame_bytes": 99}, number
    ),
}


@limited
async def test_a_request_reaches_only_complete_outputs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sixteen-byte.txt").write_text("private")
    async with hostile_peer(tmp_path) as peer:
        dropped = await peer.node.write("t", ROWS, WriteOptions())
        await peer.node.drop_output(dropped)
        unfinished = begin(peer.node.store, "u", WriteOptions(), is_sorted=False)
        list(RowWriter(unfinished, WriteOptions().routing(), None, WriteHints()).write(ROWS, None))
        names = peer.output._location.id, b"sixteen-byte.txt", dropped._location.id, unfinished.id
        parts = [PartRequest(name, [(0, 1000)], 0, 2**64 - 1, 2**64 - 1) for name in names]
        peer.send(FETCH_CHANNEL, described(Request(parts, 2**63), 1))
        response = await peer.receive(BLOCKS_CHANNEL)
        held, *others = messages.decode_response(response, 1 << 20)
        assert sum(each.stop - each.start for each in held.slices) == len(ROWS)
        assert [(bool(each.lost), each.slices) for each in others] == [(True, [])] * 3
        content = bytes(response.content.view(0, response.content.size))
        assert b"private" not in content
        assert bytes(tmp_path) not in content


@pytest.mark.slow
@pytest.mark.parametrize("garbage", GARBAGE.values(), ids=GARBAGE)
@limited
async def test_garbage_is_counted_and_fails_only_reads_from_its_sender(tmp_path, garbage):
    async with hostile_peer(tmp_path) as peer:
        peer.send(FETCH_CHANNEL, garbage(1))
        await eventually(lambda: peer.node_receiver.drops)
        handle = peer.output.select(0)
        handle._location = handle._location._replace(node="evil")
        reader = peer.node.read(ReadOptions.of(handle))
        peer.send(BLOCKS_CHANNEL, garbage((await peer.receive(FETCH_CHANNEL)).number))
        with pytest.raises(OutputLostError, match="evil sent an invalid response"):
            await reader.read_all()
        assert sum(peer.node_receiver.drops.values()) == 2


@pytest.mark.slow
@pytest.mark.parametrize("name", [FETCH_CHANNEL, BLOCKS_CHANNEL])
@pytest.mark.parametrize(("kind", "flags"), [(Kind.END, 0), (Kind.DATA, Flag.COMPRESSED)])
@limited
async def test_other_frames_on_an_internal_channel_are_counted(tmp_path, name, kind, flags):
    async with hostile_peer(tmp_path) as peer:
        raw = await Raw.connect(peer.node_receiver.local_addr, "raw", channel=name)
        await raw.send(raw.frame(kind, (1 << 17).to_bytes(4, "little") + bytes(60), flags=flags))
        await eventually(lambda: peer.node_receiver.drops)
