"""The frames of the internal channels: trailers, reassembly, requests and responses.

An accepted request is answered with rows of the partitions that it names. An accepted response
gives a read the number of rows in its handle, or loses the output, or leaves the read waiting.

An input is a list of entries: flags (one byte), length (two bytes), and a frame's body or, with
flag 1, MessagePack that is framed behind valid blocks.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import suppress

import pyarrow as pa
from laminar.shuffle.retained.read_plan import ReadPlan

from fuzz.cursor import ByteCursor
from fuzz.invariants import expect
from fuzz.targets.arrow import ENTRY
from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.decoding import BlockDecoder
from laminar.errors import ProtocolError
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained import messages
from laminar.shuffle.retained.messages import Message, PartRequest, Reassembler, Request
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.response import ResponseWriter
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.sender import ShuffleSender
from laminar.wire import control

MESSAGE_BYTES_MAX = 2048
PARTITIONS = [0, 0, 1, 3, 3, 3]
ROWS = pa.table({"partition": PARTITIONS, "text": pa.array("abcabc").dictionary_encode()})

_HOLDER = RetainedOutputs(ShuffleSender("me"), ShuffleReceiver("me"), random.Random(0))
OUTPUT = _HOLDER.write_blocking("s", ROWS, WriteOptions(partitions=4, partition=PARTITIONS))
WHOLE = PartRequest(OUTPUT._location.id, [(0, 2), (3, 4)], 0, len(ROWS), MESSAGE_BYTES_MAX)


def _response(request: Request) -> tuple[list[bytes], Message]:
    writer = ResponseWriter(1, list(map(_HOLDER.store.select, request.parts)))
    bodies, reassembler = [], Reassembler()
    while not writer.done:
        bodies.append(b"".join(writer.next_frame(request.frame_bytes).buffers))
        message = reassembler.add(bodies[-1], lambda _: 1 << 30)
    expect(message, "a response cannot be reassembled")
    return bodies, message


_VALID = _response(Request([WHOLE], MESSAGE_BYTES_MAX))[1]
_BLOCKS = bytes(_VALID.content.view(0, _VALID.content.size - len(_VALID.description)))


def check(data: bytes) -> None:
    """Treat each message both as a request and as a response."""
    source, reassembler = ByteCursor(data), Reassembler()
    while not source.exhausted:
        flags, body, message = source.u8(), source.take(source.u16()), None
        if flags & 1:
            body = _BLOCKS + body + messages.trailer(1, 0, len(body))
        with suppress(ProtocolError):
            message = reassembler.add(body, lambda number: MESSAGE_BYTES_MAX * (number % 2))
        held = message.content.size if message else sum(map(len, reassembler._bodies))
        expect(held <= MESSAGE_BYTES_MAX, "a message exceeds its limit")
        if message is not None:
            expect(message.number % 2, "an unwanted message was kept")
            _serve(message)
            with suppress(ProtocolError):
                _read(message)


def _serve(message: Message) -> None:
    try:
        request = messages.decode_request(message.description)
    except ProtocolError:
        return
    answers = messages.decode_response(_response(request)[1], OUTPUT._location.largest_bytes)
    for part, answer in zip(request.parts, answers, strict=True):
        expect(bool(answer.lost) == (part.output != WHOLE.output), "the wrong output is lost")
        named = [it for first, stop in part.ranges for it in PARTITIONS if first <= it < stop]
        found = _partitions(answer.slices)
        expect(found == named[answer.position :][: len(found)], "rows that were not requested")


def _read(message: Message) -> None:
    for selection in messages.decode_response(message, OUTPUT._location.largest_bytes):
        plan = ReadPlan([OUTPUT], None, 2 << 20)
        (part,) = plan.to_request(1 << 20)
        plan.resolve(part, selection)
        rows = sum(len(_partitions(slices)) for _, slices in plan.take())
        expect(rows == len(ROWS) if plan.done else rows <= len(ROWS), f"a read of {rows} rows")


def _partitions(slices: list[BlockSlice]) -> list[int]:
    batches = map(BlockDecoder(ROWS.schema, validate_full=True).decode, slices)
    return [row["partition"] for batch in batches for row in batch.to_pylist()]


def _entries(*bodies: bytes, flags: int = 0) -> bytes:
    return b"".join(ENTRY.pack(flags, len(body)) + body for body in bodies)


def seeds() -> Iterator[tuple[str, bytes]]:
    """Requests and responses: whole, in pieces, and at the edges."""
    most = 2**64 - 1
    requests = {
        "request": [WHOLE],
        "probe": [],
        "unknown-output": [PartRequest(bytes(16), [], 0, 0, 0)],
        "far-ranges": [PartRequest(WHOLE.output, [(most - 1, most), (3, 300)], 0, most, most)],
        "reversed-range": [PartRequest(WHOLE.output, [(4, 0), (0, 4)], 0, 6, 0)],
    }
    for name, parts in requests.items():
        yield name, _entries(control.encode(Request(parts, 400)), flags=1)
    yield "request-frames", _entries(*messages.encode_request(1, Request([WHOLE], 1), 64))
    bodies = _response(Request([WHOLE], 300))[0]
    yield "response", _entries(_VALID.description, flags=1)
    yield "response-frames", _entries(*bodies)
    yield "missing-frame", _entries(bodies[0], *bodies[2:], *bodies)
    short = messages._decode_response(_VALID.description)
    short.parts[0].slices.pop()
    yield "short-response", _entries(control.encode(short), flags=1)
    yield "oversized", _entries(bytes(MESSAGE_BYTES_MAX), flags=1)
