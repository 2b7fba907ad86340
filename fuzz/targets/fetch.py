"""Both ends of a fetch connection: FETCH, DROP and LEASE frames, and their BLOCKS frames.

A request gets exactly the rows that it names, up to its limit or to a lost output. A drop frees
only what it names. A response gives a read the number of rows in its handle, or loses the output,
or leaves the read waiting for the rest.

An input is a list of entries: a mode (one byte), a length (two bytes), and that many bytes. These
are the body of a request, the body of a BLOCKS frame behind valid blocks, or any bytes of the
reader's stream.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from functools import cache
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

import pyarrow as pa
from msgspec.structs import replace

from fuzz.cursor import ByteCursor
from fuzz.invariants import expect
from fuzz.targets.arrow import ENTRY
from laminar.arrow.buffer.blocks import Block
from laminar.arrow.buffer.decoding import BlockDecoder, HeaderCache
from laminar.arrow.concatenation import Concatenator
from laminar.config import ShuffleConfig
from laminar.errors import ProtocolError, StreamBrokenError
from laminar.net.stream import ByteStream, SendBuffer
from laminar.shuffle.fetch import messages
from laminar.shuffle.fetch.connection import Connection
from laminar.shuffle.fetch.messages import Answer, Drop, Piece, Request, encode
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained import server
from laminar.shuffle.retained.decoder import RowDecoder
from laminar.shuffle.retained.fetch import Fetch
from laminar.shuffle.retained.handle import ALL_ROWS, ShuffleOutput
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read import Read
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.close_frame import close_frame
from laminar.wire.frames import HEADER, Flag, Frame, Kind

FETCH, DROP, ANSWER, STREAM = range(4)
PARTITIONS = [0, 0, 1, 3, 3, 3]
PLAIN = pa.table({"row": range(len(PARTITIONS))})
ROWS = PLAIN.append_column("text", pa.array("abcabc").dictionary_encode())
TABLES = {"dictionary": ROWS, "plain": PLAIN}
CONFIG = ShuffleConfig(target_frame_bytes=8, coalesce_bytes=1, shorten_switch_interval=False)
"""With these frames, a response has several."""


class _Stream:
    """Never blocks, and ends after ``incoming``."""

    def __init__(self, incoming: bytes = b"") -> None:
        self.incoming, self.sent = ByteCursor(incoming), b""

    async def send_vectored(self, buffers: Sequence[SendBuffer]) -> None:
        self.sent += b"".join(buffers)

    async def receive_into(self, buffer: memoryview) -> int:
        data = self.incoming.take(min(len(buffer), 300))
        buffer[: len(data)] = data
        return len(data)


async def _inline(work: Callable[[], object], _: object) -> object:
    return work()


def _run(steps: Coroutine[Any, Any, None]) -> None:
    with suppress(StopIteration):
        steps.send(None)
        expect(False, "it waits for something else than its connection")


@cache
def _holder() -> tuple[RetainedOutputs, dict[bytes, ShuffleOutput]]:
    """A holder of ``TABLES``, whose outputs have the same ids each time."""
    sender, receiver = ShuffleSender("me", config=CONFIG), ShuffleReceiver("me", advertise="me:1")
    holder = RetainedOutputs(sender, receiver, random.Random(0))
    options = WriteOptions(partitions=4, partition=PARTITIONS)
    outputs = [holder.write_blocking(name, rows, options) for name, rows in TABLES.items()]
    return holder, {output._location.id: output for output in outputs}


def _respond(kind: int, body: bytes) -> bytes:
    stream = _Stream()
    accepted, keepalive = SimpleNamespace(stream=stream), SimpleNamespace()
    reader = server._Reader(cast("Any", accepted), cast("Any", keepalive), None)
    with patch.object(server, "in_thread", _inline):
        _run(_holder()[0]._server._respond(reader, Frame(kind, 0, 0, 0, body)))
    return stream.sent


def _frames(response: bytes) -> Iterator[tuple[bytes, Answer]]:
    source = ByteCursor(response)
    while not source.exhausted:
        length, kind, _, _, size = HEADER.unpack(source.take(HEADER.size))
        expect(kind == Kind.BLOCKS, f"a response has a frame of kind {kind}")
        yield source.take(size), messages.decode_answer(source.take(length))


def _framed(content: bytes, body: bytes, flags: int = 0) -> bytes:
    return HEADER.pack(len(body), Kind.BLOCKS, flags, 0, len(content)) + content + body


(ID, OUTPUT), (PLAIN_ID, _) = _holder()[1].items()
WHOLE: Piece = ID, [(0, 4)], 0, len(ROWS)
((BLOCKS, VALID),) = _frames(_respond(Kind.FETCH, encode(Request([WHOLE], 1 << 20))))
HEADERS = {
    it.header.checksum: it.header
    for it in messages.slices_of(VALID, pa.py_buffer(BLOCKS), {})
    if it.header
}


def check(data: bytes) -> None:
    """Serve the requests, and give the other entries to a read."""
    source, response = ByteCursor(data), b""
    while not source.exhausted:
        mode, body = source.u8() % 4, source.take(source.u16())
        if mode in (FETCH, DROP):
            (_serve if mode == FETCH else _drop)(body)
            _lease(body)
        else:
            response += _framed(BLOCKS, body) if mode == ANSWER else body
    if response:
        _read(response)


def _serve(body: bytes) -> None:
    try:
        request = messages.decode_request(body)
    except ProtocolError:
        return
    *others, (_, last) = frames = list(_frames(_respond(Kind.FETCH, body)))
    expect(last.is_last and not any(it.is_last for _, it in others), "the wrong frame is the last")
    wanted, unreadable = _model(request.pieces)
    headers: dict[int, Block] = {it: HEADERS[it] for it in request.known_headers if it in HEADERS}
    found, sizes = [], []
    for content, answer in frames:
        sizes.append(sum(size for stored_bytes, size, _, _ in answer.blocks if stored_bytes))
        for rows in messages.slices_of(answer, pa.py_buffer(content), headers):
            decoder = BlockDecoder((ROWS if rows.header else PLAIN).schema, validate_full=True)
            found += decoder.decode(rows).to_pylist()
    expect(found == wanted[: len(found)], "rows that were not requested")
    expect(last.lost.keys() <= unreadable, "the wrong output is lost")
    expect(sum(sizes[:-1]) <= request.bytes_max, "a response continues beyond its limit")
    if sum(sizes) <= request.bytes_max:
        expect(found == wanted and bool(last.lost) == bool(unreadable), "a response ends early")


def _model(pieces: list[Piece]) -> tuple[list[Any], set[bytes]]:
    """The rows up to the first piece that cannot be read, and the outputs of all such pieces."""
    outputs, wanted, unreadable = _holder()[1], [], set[bytes]()
    for output, ranges, start, stop in pieces:
        rows = TABLES[outputs[output].name].to_pylist() if output in outputs else []
        named = [it for low, end in ranges for it in rows if low <= PARTITIONS[it["row"]] < end]
        wanted += [] if unreadable else named[start:stop]
        if output not in outputs or stop > max(start, len(named)):
            unreadable.add(output)
    return wanted, unreadable


def _drop(body: bytes) -> None:
    try:
        drop = messages.decode_drop(body)
    except ProtocolError:
        return
    holder, outputs = _holder()
    try:
        frames = list(_frames(_respond(Kind.DROP, body)))
    finally:
        left = {output.id for output in holder.store.list_outputs(None)}
        if left != outputs.keys():
            _holder.cache_clear()
    expect(frames == [(b"", Answer([], [], True, {}))], f"a drop is answered with {frames}")
    others = {key for key, output in outputs.items() if output.name.encode() != drop.shuffle}
    expect(left == others - set(drop.outputs), "a drop frees other outputs than it names")


def _lease(body: bytes) -> None:
    try:
        messages.decode_lease(body)
    except ProtocolError:
        return
    frames = list(_frames(_respond(Kind.LEASE, body)))
    expect(frames == [(b"", Answer([], [], True, {}))], f"a lease is answered with {frames}")


def _read(response: bytes) -> None:
    decoder = RowDecoder(ROWS.schema, Concatenator(ROWS.schema), HeaderCache(0), lambda _: True)
    read = Read([OUTPUT], [], None, ALL_ROWS, decoder, 8 << 20, None)
    fetch = Fetch(read.to_request(8 << 20, 8 << 20), decoder)
    fetch.request()
    try:
        _run(Connection(cast("ByteStream", _Stream(response))).receive(fetch, lambda: 0.0))
    except (ProtocolError, StreamBrokenError):
        _serve(fetch.request()[HEADER.size :])  # the repeated request must be valid
        return
    fetch.finish()
    rows = 0
    while read.take():
        for batch in decoder.batches(read.taken)[0]:
            expect(batch.schema == ROWS.schema, "a batch has another schema than its handle")
            rows += len(batch.to_pylist())
    expect(rows < len(ROWS) if read.parts else rows == len(ROWS), f"a read of {rows} rows")
    expect(rows or read.lost, "a response without progress is accepted")
    expect(fetch.rows <= len(ROWS), "a response with too many rows is accepted")


def _entry(mode: int, body: bytes) -> bytes:
    return ENTRY.pack(mode, len(body)) + body


def seeds() -> Iterator[tuple[str, bytes]]:
    """Requests and responses: whole, in pieces, and at the edges."""
    most, plain = 2**64 - 1, (PLAIN_ID, [(3, 4), (0, 2)], 1, 5)
    requests = {
        "request": Request([WHOLE, plain, WHOLE], 1 << 20),
        "limited": Request([WHOLE, plain], 0, repeats=1),
        "excerpt": Request([(ID, [(1, 2)], 0, 1)], most, tuple(HEADERS)),
        "existence": Request([(ID, [], 0, 0), (bytes(16), [], 0, 0), plain], most),
        "far-ranges": Request([(ID, [(most - 1, most), (3, 300)], 0, most)], most),
        "reversed-range": Request([(ID, [(4, 0), (0, 4)], 0, 6)], most),
    }
    for name, request in requests.items():
        yield name, _entry(FETCH, encode(request))
    yield "drop", _entry(DROP, encode(Drop([ID, bytes(16)])))
    yield "drop-shuffle", _entry(DROP, encode(Drop([], b"plain")))
    yield "lease", _entry(DROP, encode(messages.Lease(7, True)))
    yield "drop-not-utf8", _entry(DROP, encode([[ID], b"\xff"]))

    short = replace(VALID, slices=[(*VALID.slices[0][:3], 2)])
    rest = replace(VALID, slices=[(*VALID.slices[0][:2], 2, len(ROWS))])
    responses = {
        "response": [VALID],
        "response-frames": [replace(short, is_last=False), rest],
        "cut-response": [replace(short, is_last=False)],
        "short-response": [short],
        "long-response": [replace(short, is_last=False), VALID],
        "empty-response": [Answer([], [], True, {})],
        "loss": [replace(short, lost={ID: "it was dropped"})],
        "other-loss": [Answer([], [], True, {PLAIN_ID: "it was dropped"})],
    }
    for name, answers in responses.items():
        yield name, b"".join(_entry(ANSWER, encode(answer)) for answer in answers)
    yield "stream", _entry(STREAM, _framed(BLOCKS, encode(VALID), Flag.MEASURE))
    yield "close", _entry(STREAM, close_frame("it could not serve a request"))
    yield "oversized", _entry(STREAM, HEADER.pack(1, Kind.BLOCKS, 0, 0, most))
