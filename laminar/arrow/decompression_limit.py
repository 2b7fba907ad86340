"""Computes the decompressed size of a body before any memory is allocated for it.

Arrow compresses each buffer separately, prefixed with its uncompressed length, and pyarrow
allocates that length unchecked: 17 KB of zstd can expand to half a gigabyte. This module sums the
lengths first. It parses a small part of the encapsulated message format and of Message.fbs (Arrow
columnar format, "Serialization and Interprocess Communication"), and rejects malformed input.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

import pyarrow as pa

from laminar.arrow.ipc_metadata import BUFFER, DICTIONARY_BATCH, RECORD_BATCH, Table, root
from laminar.errors import ProtocolError

CONTINUATION = 0xFFFFFFFF
STORED = -1
"""The length prefix of a buffer that is stored uncompressed."""

_U32, _I64 = struct.Struct("<I"), struct.Struct("<q")


def inflated_bytes(body: bytes | pa.Buffer) -> int:
    """Bytes that the compressed buffers in ``body`` take when inflated.

    Raises :class:`~laminar.errors.ProtocolError` (``arrow``) when it is not a series of Arrow
    IPC messages.
    """
    return sum(inflated_sizes(memoryview(body)))


def inflated_sizes(body: memoryview, start: int = 0) -> Iterator[int]:
    """The decompressed size of each message; 0 for one that is not compressed."""
    try:
        for message, data in _messages(body, start):
            yield _of_message(message, data)
    except struct.error as error:
        raise ProtocolError(
            "arrow", f"the IPC messages of a body are truncated: {error}"
        ) from error


def _messages(body: memoryview, start: int) -> Iterator[tuple[Table, memoryview]]:
    """The ``Message`` table of every message that has one, and the data behind it."""
    while start < len(body):
        (length,) = _U32.unpack_from(body, start)
        start += _U32.size
        if length == CONTINUATION:
            (length,) = _U32.unpack_from(body, start)
            start += _U32.size
        if length == 0:
            return  # Arrow's end-of-stream marker
        metadata = body[start : start + length]
        message = root(metadata)
        data_bytes = message.i64(3)
        start += length
        if not 0 <= data_bytes <= len(body) - start:
            raise ProtocolError("arrow", f"an IPC message declares {data_bytes} bytes of data")
        yield message, body[start : start + data_bytes]
        start += data_bytes


def _of_message(message: Table, data: memoryview) -> int:
    kind = message.u8(1)
    if kind not in (DICTIONARY_BATCH, RECORD_BATCH):
        return 0
    batch = message.table(2)
    if batch is not None and kind == DICTIONARY_BATCH:
        batch = batch.table(1)
    if message.has(4):
        # Arrow 0.17 declared compression in custom metadata, and pyarrow still honours that.
        raise ProtocolError("arrow", "a batch with custom metadata")
    if batch is None or not batch.has(3):
        return 0
    return sum(_of_buffer(data, offset, length) for offset, length in batch.structs(2, BUFFER))


def _of_buffer(data: memoryview, offset: int, length: int) -> int:
    if length == 0:
        return 0
    if not 0 <= offset <= len(data) - length or length < _I64.size:
        raise ProtocolError("arrow", f"a compressed buffer of {length} bytes at {offset}")
    (inflated,) = _I64.unpack_from(data, offset)
    if inflated == STORED:
        return 0
    if inflated < 0:
        raise ProtocolError("arrow", f"a compressed buffer of {inflated} bytes")
    return int(inflated)
