"""Compressed bodies: any bytes are restored completely or rejected, and compression is lossless.

An input is used twice: as a compressed body, and as the values of integer columns.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa

from fuzz.cursor import ByteCursor
from fuzz.guidance import note
from fuzz.invariants import expect
from laminar.arrow.codec import stream_buffers
from laminar.arrow.compression.codec import (
    BUFFER_BYTES_MIN,
    HEADER,
    LANE,
    SEGMENT,
    Level,
    compress,
    decompress,
)
from laminar.arrow.compression.layout import buffer_widths
from laminar.errors import ProtocolError
from laminar.shuffle.compression.bodies import CompressedBody

LIMIT_BYTES = 1 << 18
KINDS = (pa.int16(), pa.int32(), pa.int64(), pa.decimal128(38), pa.decimal256(76))


def check(data: bytes) -> None:
    """Decompress ``data``, and compress a column that repeats it."""
    _check_restored(data)
    if data:
        kind = KINDS[data[0] % len(KINDS)]
        values = np.resize(np.frombuffer(data, np.uint8)[::-1], BUFFER_BYTES_MIN).tobytes()
        rows = len(values) // kind.byte_width
        column = pa.Array.from_buffers(kind, rows, [None, pa.py_buffer(values)])
        original, body = _compressed(column, Level(1 + data[-1] % 2))
        if len(body) < len(original):
            expect(bytes(decompress(body)) == original, f"a column of {kind} changed")


def _check_restored(data: bytes) -> None:
    try:
        body = CompressedBody(data, LIMIT_BYTES)
        original = bytes(body.original())
    except ProtocolError as error:
        note(str(error))
        return
    expect(len(data) < len(original) == len(body) <= LIMIT_BYTES, "a body escapes the limits")
    expect(original == _reference(data), "the reference decoder restores other bytes")


def _reference(data: bytes) -> bytes:
    """Decode a valid body with Python integers."""
    source, out = ByteCursor(data[HEADER.size :]), b""
    while not source.exhausted:
        literal, width, shrunk, size, stored_size = SEGMENT.unpack(source.take(SEGMENT.size))
        out += source.take(literal)
        lanes = [LANE.unpack(source.take(LANE.size)) for _ in range(-(-width // 8))]
        stored = source.take(stored_size)
        if shrunk and stored:
            stored = pa.CompressedInputStream(pa.BufferReader(stored), "zstd").read()
        if not width:
            out += stored
            continue
        planes, word = ByteCursor(stored), min(width, 8)
        columns = [_lane(planes, size // width, *lane) for lane in lanes]
        words = (value % 256**word for row in zip(*columns, strict=True) for value in row)
        out += b"".join(value.to_bytes(word, "little") for value in words)
    return out


def _lane(
    source: ByteCursor, count: int, planes: int, delta: int, base: int, first: int
) -> list[int]:
    stored = [source.take(count - delta) for _ in range(planes)]
    values = [first] if delta else []
    for index in range(count - delta):
        value = base + int.from_bytes(bytes(plane[index] for plane in stored), "little")
        values.append(values[-1] + value if delta else value)
    return values


def _compressed(column: pa.Array, level: Level) -> tuple[bytes, bytes]:
    batch = pa.RecordBatch.from_arrays([column], ["x"])
    buffers, _ = stream_buffers([batch])
    result = compress(buffers, buffer_widths(batch.schema), level)
    return b"".join(map(bytes, buffers)), b"".join(result.buffers)


def seeds() -> Iterator[tuple[str, bytes]]:
    """A body of each integer width and coding, at each level."""
    steps = np.arange(1024)
    columns = {
        "constant": pa.array(steps * 0 + 7, pa.int16()),
        "range": pa.array(steps * 7919 % 200 - 100, pa.int32()),
        "planes": pa.array(steps[:256] * 7919**2 % 100_000),
        "deltas": pa.array(steps[:256] ** 2 + 2**62),
        "decimal128": pa.array(steps[:128] - 64).cast(pa.decimal128(38)),
        "decimal256": pa.array(steps[:64]).cast(pa.decimal256(76)),
        "strings": pa.array(["a", "bcd", ""] * 200),
    }
    for name, column in columns.items():
        for level in (Level.NARROW, Level.ZSTD):
            yield f"{name}-{level.name.lower()}", _compressed(column, level)[1]
