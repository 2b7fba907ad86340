"""A peer on a real socket reaches only complete outputs, and its garbage harms nobody else."""

import random
from contextlib import asynccontextmanager
from typing import NamedTuple

import anyio
import pyarrow as pa
import pytest

from laminar.errors import ProtocolError
from laminar.model import Incarnation
from laminar.net.stream import receive_exactly
from laminar.security.user_key import user_keyring
from laminar.shuffle.fetch.holders import INVALID_RESPONSES_MAX
from laminar.shuffle.fetch.messages import PIECES_MAX, Answer, Request, decode_answer, encode
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.row_writer import RowWriter
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.retained.write_hints import WriteHints
from laminar.shuffle.retained.writing import begin
from laminar.shuffle.sender import ShuffleSender
from laminar.wire import control
from laminar.wire.close_frame import close_frame
from laminar.wire.frames import HEADER, Kind, encode_frame
from laminar.wire.handshake_driver import introduce, receive_frames
from laminar.wire.messages import Data, Hello, Purpose, Welcome
from tests.wiring import Raw, limited, numbered

ROWS = pa.table(numbered(0, 1000))


class Node(NamedTuple):
    sender: ShuffleSender
    receiver: ShuffleReceiver
    service: RetainedOutputs
    output: ShuffleOutput
    """It is spilled."""

    async def read(self, *outputs):
        return await self.service.read(ReadOptions.of(outputs)).read_all()


@asynccontextmanager
async def node(name, folder):
    async with (
        ShuffleReceiver(name) as receiver,
        ShuffleSender(name) as sender,
        RetainedOutputs(sender, receiver, random.Random(name)) as service,
    ):
        output = await service.write("s", ROWS, WriteOptions(memory_limit=1, spill_dir=folder))
        yield Node(sender, receiver, service, output)


@asynccontextmanager
async def target(folder):
    """A node whose connections with an honest one must outlive the block, and still work."""
    async with node("a", folder) as a, node("b", folder) as b:
        a.sender.register_peer("b", b.receiver.local_addr)
        b.sender.register_peer("a", a.receiver.local_addr)

        async def use_connections():
            await b.sender.send_to("a", Data(numbered(0, 3)))
            assert await a.receiver.recv() == ("b", Data(numbered(0, 3)))
            assert await a.read(b.output) == await b.read(a.output) == ROWS
            return [set(each.service._server._readers) for each in (a, b)]

        before = await use_connections()
        yield a
        after = await use_connections()
        assert all(old <= new for old, new in zip(before, after, strict=True))
        assert b.sender.statistics().peers["a"].connections == 1


async def connect(holder: Node) -> Raw:
    raw = await Raw.dial(holder.receiver.local_addr)
    hello = Hello("laminar", "raw", Incarnation(1), round=1, purpose=Purpose.FETCH)
    await introduce(raw.stream, hello, user_keyring().keys)
    return raw


async def receive(raw: Raw) -> tuple[int, bytes, bytes]:
    """The kind, the blocks and the body of the next frame."""
    length, kind, _, _, size = HEADER.unpack(await receive_exactly(raw.stream, HEADER.size))
    data = bytes(await receive_exactly(raw.stream, size + length))
    return kind, data[:size], data[size:]


@limited
async def test_a_request_reaches_only_complete_outputs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sixteen-byte.txt").write_text("private")
    async with target(tmp_path) as a:
        dropped = await a.service.write("t", ROWS, WriteOptions())
        await a.service.drop_output(dropped)
        unfinished = begin(a.service.store, "u", WriteOptions(), is_sorted=False)
        list(RowWriter(unfinished, WriteOptions().routing(), None, WriteHints()).write(ROWS, None))
        raw = await connect(a)
        names = a.output._location.id, b"sixteen-byte.txt", dropped._location.id, unfinished.id
        for name, rows in zip(names, (len(ROWS), 0, 0, 0), strict=True):
            request = Request([(name, [(0, 1000)], 0, len(ROWS))], 2**63)
            await raw.send(encode_frame(Kind.FETCH, encode(request)))
            _, content, body = await receive(raw)
            answer = decode_answer(body)
            assert sum(stop - start for _, _, start, stop in answer.slices) == rows
            assert (bool(content), list(answer.lost)) == ((True, []) if rows else (False, [name]))
            assert answer.is_last
            assert bytes(tmp_path) not in content + body


def fetch_frame(pieces):
    return encode_frame(Kind.FETCH, encode([pieces, 1]))


REQUESTS = {
    "no MessagePack": (encode_frame(Kind.FETCH, b"\xc1" * 8), "fetch"),
    "no body": (encode_frame(Kind.DROP), "fetch"),
    "a name that is not UTF-8": (encode_frame(Kind.DROP, encode([[], b"\xff"])), "fetch"),
    "a lease of nobody": (encode_frame(Kind.LEASE, encode([0, True])), "fetch"),
    "a path": (fetch_frame([["file", [], 0, 1]]), "fetch"),
    "all partitions": (fetch_frame([[bytes(16), [[0, 2**63]], 0, 1]]), "fetch"),
    "too many pieces": (fetch_frame([[bytes(16), [], 0, 0]] * (PIECES_MAX + 1)), "fetch"),
    "too large": (HEADER.pack(1 << 30, Kind.FETCH, 0, 0, 0), "size"),
    "an unknown kind": (encode_frame(99), "kind"),
    "a response": (encode_frame(Kind.BLOCKS, encode(Answer([], [], True, {}))), "order"),
    "the end of a channel": (encode_frame(Kind.END, sequence=1), "order"),
    "rows": (encode_frame(Kind.DATA, bytes(64), sequence=1), "size"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("garbage", "reason"), REQUESTS.values(), ids=REQUESTS)
@limited
async def test_an_invalid_request_is_counted_and_ends_its_connection(tmp_path, garbage, reason):
    async with target(tmp_path) as a:
        raw = await connect(a)
        await raw.send(garbage)
        kind, _, body = await receive(raw)
        assert kind == Kind.CLOSE
        assert "could not serve a request" in control.decode_close(body).reason
        await raw.wait_closed()
        assert a.receiver.drops == {reason: 1}


def blocks_frame(blocks=(), slices=(), lost=None, content=b""):
    body = encode([blocks, slices, True, lost or {}])
    return HEADER.pack(len(body), Kind.BLOCKS, 0, 0, len(content)) + content + body


RESPONSES = {
    "no MessagePack": encode_frame(Kind.BLOCKS, b"\xc1" * 8),
    "no rows": blocks_frame(),
    "a missing block": blocks_frame([(99, 99, 0, 1)], [(1, 0, 0, 1)]),
    "a missing slice": blocks_frame([(8, 8, 0, 1)], [(2, 0, 0, 1)], content=bytes(8)),
    "a wrong checksum": blocks_frame([(8, 8, 0, 1)], [(1, 0, 0, 1)], content=bytes(8)),
    "too many rows": blocks_frame([(8, 8, 0, 2000)], [(1, 0, 0, 2000)], content=bytes(8)),
    "the loss of another output": blocks_frame(lost={bytes(16): "it was dropped"}),
    "too large": HEADER.pack(1, Kind.BLOCKS, 0, 0, 2**63),
    "another kind": encode_frame(Kind.DATA, bytes(8)),
    "a failure": close_frame("it could not serve a request"),
}


@pytest.mark.slow
@pytest.mark.parametrize("garbage", RESPONSES.values(), ids=RESPONSES)
@limited
async def test_an_invalid_response_fails_its_read_and_loses_no_output(tmp_path, garbage):
    connections = []

    async def answer(accepted):
        connections.append(accepted)
        welcome = control.encode(Welcome("broken", Incarnation(0), 1, 1, 1, {}))
        await accepted.stream.send_vectored(
            [accepted.prefaced(encode_frame(Kind.WELCOME, welcome))]
        )
        await receive_frames(accepted.stream, accepted.decoder)
        await accepted.stream.send_vectored([garbage])
        accepted.close()

    async with (
        target(tmp_path) as a,
        node("broken", tmp_path) as broken,
        anyio.create_task_group() as tasks,
    ):
        broken.receiver.acceptor.handlers[Purpose.FETCH] = lambda it: tasks.start_soon(answer, it)
        a.sender.register_peer("broken", broken.receiver.local_addr)
        with pytest.raises(ProtocolError, match="broken sent an invalid response") as caught:
            await a.read(a.output, broken.output)
        assert caught.value.peer == "broken"
        assert not hasattr(caught.value, "outputs")
        assert len(connections) == INVALID_RESPONSES_MAX
