"""The compressed form of Arrow IPC bytes: segments that are narrowed, compressed, or both.

Invariant: :func:`decompress` returns exactly the bytes that :func:`compress` was given. For any
other input it returns as many bytes as the header declares, all determined by the input, or raises
``ProtocolError``. Both functions are thread-safe, and release the GIL for most of their work.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.compression.layout import OPAQUE, Chunks, batch_buffers
from laminar.arrow.compression.narrowing import SIGNED, Bytes, Narrowing, narrow, widen
from laminar.errors import ProtocolError
from laminar.support.interrupts import raise_if_interrupt

HEADER: Final = struct.Struct("<I")
"""The size after decompression."""

SEGMENT: Final = struct.Struct("<BB?II")
"""Literal bytes that precede it, integer width, whether zstd applies, original and stored size."""

LANE: Final = struct.Struct("<B?qq")
"""A :class:`Narrowing`. Integers wider than eight bytes have one for each of their words."""

LITERAL_BYTES_MAX: Final = 255

BUFFER_BYTES_MIN: Final = 2048
"""Smaller buffers share a segment with their neighbours, which bounds the work per byte."""

SAVING_MIN: Final = 1.1
"""The smallest compression ratio that is worth the cost of decompression."""

_WIDTHS: Final = (2, 4, 8, 16, 32)


class Level(IntEnum):
    """How much work is spent on making data smaller."""

    PLAIN = 0
    NARROW = 1
    ZSTD = 2
    """Narrowing, then zstd."""


class Compressed(NamedTuple):
    """The outcome of :func:`compress`."""

    level: Level
    buffers: list[bytes | memoryview]
    size: int
    original_size: int
    narrowed_size: int
    """About what :attr:`size` would be without zstd."""

    @property
    def worthwhile(self) -> bool:
        """Whether to use this instead of the original."""
        return self.size * SAVING_MIN <= self.original_size


def compress(
    buffers: Sequence[bytes | pa.Buffer], widths: Sequence[int], level: Level
) -> Compressed:
    """Compress ``buffers``: whole IPC messages, of less than 4 GiB in all.

    ``widths`` are the :func:`~laminar.arrow.compression.layout.buffer_widths` of their schema.
    Without any, the buffers need not be messages.
    """
    stream = Chunks(buffers)
    zstd = pa.Codec("zstd", 1) if level is Level.ZSTD else None
    out: list[bytes | memoryview] = [HEADER.pack(stream.size)]
    saved = 0
    for literal, data, hint in _segments(stream, widths):
        width, lanes, stored = _narrowed(data, hint)
        shrunk = False
        if zstd is not None and len(stored) > LITERAL_BYTES_MAX:
            smaller = zstd.compress(stored, asbytes=True)
            if shrunk := len(smaller) < len(stored):
                saved += len(stored) - len(smaller)
                stored = memoryview(smaller)
        header = SEGMENT.pack(len(literal), width, shrunk, len(data), len(stored))
        out += header + literal + lanes, stored
    size = sum(map(len, out))
    return Compressed(level, out, size, stream.size, size + saved)


def _segments(stream: Chunks, widths: Sequence[int]) -> Iterator[tuple[bytes, memoryview, int]]:
    """Cut ``stream`` around its large buffers: the padding before each part, it, and its width."""
    position = 0
    for start, length, width in batch_buffers(stream, widths) if widths else ():
        if length < BUFFER_BYTES_MIN:
            continue
        literal = b""
        if start - position > LITERAL_BYTES_MAX:
            yield b"", stream.view(position, start), OPAQUE
        elif start > position:
            literal = bytes(stream.view(position, start))
        position = start + length - length % (width or 1)
        yield literal, stream.view(start, position), width
    if position < stream.size:
        yield b"", stream.view(position, stream.size), OPAQUE


def _narrowed(data: memoryview, width: int) -> tuple[int, bytes, memoryview]:
    """The width, lane headers and planes of ``data``; it is left opaque unless it shrinks."""
    if width == OPAQUE:
        return OPAQUE, b"", data
    words, lanes = np.frombuffer(data, SIGNED[min(width, 8)]), max(1, width // 8)
    headers, parts, planes = b"", [], 0
    for lane in range(lanes):
        narrowing, part = narrow(words[lane::lanes])
        headers += LANE.pack(*narrowing)
        parts.append(part)
        planes += narrowing.planes
    if planes == width:
        return OPAQUE, b"", data
    return width, headers, (parts[0] if lanes == 1 else np.concatenate(parts)).data


def original_size(body: bytes | pa.Buffer) -> int:
    """The size that ``body`` declares, which the caller must check before :func:`decompress`.

    Raises :class:`~laminar.errors.ProtocolError` unless it exceeds that of ``body``.
    """
    if len(body) < HEADER.size:
        raise _invalid("it has no header")
    size: int = HEADER.unpack_from(body)[0]
    if size <= len(body):
        raise _invalid(f"it has {len(body):,} bytes and declares only {size:,}")
    return size


def decompress(body: bytes | pa.Buffer) -> pa.Buffer:
    """Restore the original bytes; raises :class:`~laminar.errors.ProtocolError`."""
    original = pa.allocate_buffer(original_size(body))
    rest = np.frombuffer(memoryview(original), np.uint8)
    source = _Reader(memoryview(body).cast("B")[HEADER.size :])
    zstd = pa.Codec("zstd")
    for _ in range(2 * (original.size // BUFFER_BYTES_MIN) + 1):
        rest = rest[_restore_segment(source, rest, zstd) :]
        if not len(rest):
            if source.rest:
                raise _invalid("bytes follow its last segment")
            return original
    raise _invalid("it has too many segments")


class _Reader:
    def __init__(self, data: memoryview) -> None:
        self.rest = data

    def take(self, size: int) -> memoryview:
        taken, self.rest = self.rest[:size], self.rest[size:]
        if len(taken) < size:
            raise _invalid("it is truncated")
        return taken


def _restore_segment(source: _Reader, out: Bytes, zstd: pa.Codec) -> int:
    """Restore the next segment at the start of ``out``, and return its size."""
    literal, width, shrunk, size, stored_size = SEGMENT.unpack(source.take(SEGMENT.size))
    if literal + size > len(out):
        raise _invalid("its segments exceed the declared size")
    if literal:
        out.data[:literal] = source.take(literal)
    out = out[literal : literal + size]
    narrowings = [] if width == OPAQUE else _read_lanes(source, width, size)
    sizes = [narrowing.stored_bytes(size // width) for narrowing in narrowings] or [size]
    stored = source.take(stored_size)
    if shrunk:
        try:
            stored = memoryview(zstd.decompress(stored, sum(sizes)))  # or fails, if it is shorter
        except (OSError, pa.ArrowException) as error:
            raise_if_interrupt(error)
            raise _invalid(str(error)) from error
    elif stored_size != sum(sizes):
        raise _invalid(f"a segment stores {stored_size:,} bytes instead of {sum(sizes):,}")
    data = np.frombuffer(stored, np.uint8)
    if width == OPAQUE:
        out[:] = data
    for lane, narrowing in enumerate(narrowings):
        words = out.view(SIGNED[min(width, 8)])
        widen(narrowing, data[: sizes[lane]], words[lane :: len(narrowings)])
        data = data[sizes[lane] :]
    return int(literal + size)


def _read_lanes(source: _Reader, width: int, size: int) -> list[Narrowing]:
    if width not in _WIDTHS or size < width or size % width:
        raise _invalid(f"a segment of {size:,} bytes has integers of {width} bytes")
    headers = source.take(LANE.size * max(1, width // 8))
    narrowings = list(map(Narrowing._make, LANE.iter_unpack(headers)))
    if any(narrowing.planes > min(width, 8) for narrowing in narrowings):
        raise _invalid("integers are stored wider than they are")
    return narrowings


def _invalid(why: str) -> ProtocolError:
    return ProtocolError("compression", f"a compressed body is invalid: {why}")
