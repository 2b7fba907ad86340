"""Finds the buffers in the bytes of an Arrow IPC stream, and which of them hold integers.

The result only guides compression: a wrong width would cost bytes, but never change them.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Final

import pyarrow as pa

from laminar.arrow.ipc_metadata import BUFFER, RECORD_BATCH, Table, root

OPAQUE: Final = 0
"""The width of a buffer that does not hold integers."""

_VARIADIC: Final = -1
"""Stands for the data buffers of a view array, whose number differs between batches."""

_PREFIX = struct.Struct("<4xI")
"""What precedes a message: the continuation marker, and the length of its metadata."""

_COUNT = struct.Struct("<q")

_ITEM = pa.int8()
_LAYOUTS: Final = {
    kind.id: widths
    for widths, kinds in (
        ((OPAQUE, 2), (pa.int16(), pa.uint16())),
        ((OPAQUE, 4), (pa.int32(), pa.uint32(), pa.date32(), pa.time32("s"), pa.decimal32(1))),
        ((OPAQUE, 8), (pa.int64(), pa.uint64(), pa.date64(), pa.time64("us"), pa.decimal64(1))),
        ((OPAQUE, 8), (pa.timestamp("s"), pa.duration("s"))),
        ((OPAQUE, 16), (pa.decimal128(1), pa.month_day_nano_interval())),
        ((OPAQUE, 32), (pa.decimal256(1),)),
        ((OPAQUE, 4, OPAQUE), (pa.string(), pa.binary())),
        ((OPAQUE, 8, OPAQUE), (pa.large_string(), pa.large_binary())),
        ((OPAQUE, OPAQUE, _VARIADIC), (pa.string_view(), pa.binary_view())),
        ((OPAQUE, 4), (pa.list_(_ITEM), pa.map_(_ITEM, _ITEM), pa.dense_union([]))),
        ((OPAQUE, 8), (pa.large_list(_ITEM),)),
        ((OPAQUE, 4, 4), (pa.list_view(_ITEM),)),
        ((OPAQUE, 8, 8), (pa.large_list_view(_ITEM),)),
        ((OPAQUE,), (pa.struct([]), pa.list_(_ITEM, 1), pa.sparse_union([]))),
        ((), (pa.null(), pa.run_end_encoded(pa.int32(), _ITEM))),
    )
    for kind in kinds
}
"""The widths of an array's own buffers, by type id. The first is validity, or a union's tags."""


class Chunks:
    """Consecutive buffers, addressed as one sequence of bytes."""

    def __init__(self, buffers: Sequence[bytes | pa.Buffer]) -> None:
        self._buffers = buffers
        self._starts = [0, *accumulate(map(len, buffers))]
        self.size = self._starts[-1]

    def view(self, start: int, stop: int) -> memoryview:
        """The bytes in a range; copied only if they span several buffers."""
        index = bisect_right(self._starts, start) - 1
        if start == self._starts[index] and stop == self._starts[index + 1]:
            return memoryview(self._buffers[index]).cast("B")
        parts = []
        while start < stop:
            base = self._starts[index]
            parts.append(memoryview(self._buffers[index])[start - base : stop - base])
            index += 1
            start = self._starts[index]
        return parts[0].cast("B") if len(parts) == 1 else memoryview(b"".join(parts))


def buffer_widths(schema: pa.Schema) -> list[int]:
    """For each buffer of a record batch, in IPC order, the bytes per integer or :data:`OPAQUE`."""
    return [width for kind in schema.types for width in _widths(kind)]


def _widths(kind: pa.DataType) -> Sequence[int]:
    own = _LAYOUTS.get(kind.id)
    if own is None:
        if isinstance(kind, pa.BaseExtensionType):
            return _widths(kind.storage_type)
        if isinstance(kind, pa.DictionaryType):
            return _widths(kind.index_type)
        return OPAQUE, OPAQUE  # validity and values
    if not kind.num_fields:
        return own
    return [*own, *(w for index in range(kind.num_fields) for w in _widths(kind.field(index).type))]


def batch_buffers(stream: Chunks, widths: Sequence[int]) -> Iterator[tuple[int, int, int]]:
    """The start, length and width of each buffer of the record batches in ``stream``, in order."""
    position = 0
    while position < stream.size:
        (length,) = _PREFIX.unpack(stream.view(position, position + _PREFIX.size))
        if length == 0:
            return  # Arrow's end-of-stream marker
        position += _PREFIX.size + length
        message = root(stream.view(position - length, position))
        if message.u8(1) == RECORD_BATCH and (batch := message.table(2)) is not None:
            buffers = zip(batch.structs(2, BUFFER), _expanded(widths, batch), strict=False)
            for (offset, size), width in buffers:
                yield position + offset, size, width
        position += message.i64(3)


def _expanded(widths: Sequence[int], batch: Table) -> Iterator[int]:
    counts = batch.structs(4, _COUNT)
    for width in widths:
        if width == _VARIADIC:
            yield from [OPAQUE] * next(counts, (0,))[0]
        else:
            yield width
