"""Reads the metadata of Arrow IPC messages: FlatBuffers tables, as declared in Message.fbs.

Malformed input raises ``struct.error`` or :class:`~laminar.errors.ProtocolError`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

from laminar.errors import ProtocolError

DICTIONARY_BATCH, RECORD_BATCH = 2, 3
"""The ``MessageHeader`` types that have a body."""

BUFFER = struct.Struct("<qq")
"""The offset and length of a buffer in the body of a message."""

_U8, _U16, _U32 = struct.Struct("<B"), struct.Struct("<H"), struct.Struct("<I")
_I32, _I64 = struct.Struct("<i"), struct.Struct("<q")


class Table:
    """A FlatBuffers table. Fields are identified by their index in the schema."""

    def __init__(self, data: memoryview, position: int) -> None:
        self._data = data
        self._position = position
        (back,) = _I32.unpack_from(data, position)
        self._vtable = _inside(data, position - back)
        (self._vtable_bytes,) = _U16.unpack_from(data, self._vtable)

    def has(self, field: int) -> bool:
        return self._place(field) is not None

    def u8(self, field: int) -> int:
        """An unsigned byte, or 0 if absent."""
        place = self._place(field)
        return 0 if place is None else int(_U8.unpack_from(self._data, place)[0])

    def i64(self, field: int) -> int:
        """A signed 64-bit integer, or 0 if absent."""
        place = self._place(field)
        return 0 if place is None else int(_I64.unpack_from(self._data, place)[0])

    def table(self, field: int) -> Table | None:
        """A nested table, or ``None`` if absent."""
        place = self._place(field)
        return None if place is None else Table(self._data, _offset(self._data, place))

    def structs(self, field: int, layout: struct.Struct) -> Iterator[tuple[int, ...]]:
        """A vector of integers or of structs of them; empty if absent."""
        place = self._place(field)
        if place is None:
            return
        vector = _offset(self._data, place)
        (count,) = _U32.unpack_from(self._data, vector)
        for number in range(count):
            yield layout.unpack_from(self._data, vector + _U32.size + number * layout.size)

    def _place(self, field: int) -> int | None:
        entry = 2 * _U16.size + field * _U16.size
        if entry + _U16.size > self._vtable_bytes:
            return None
        (inside,) = _U16.unpack_from(self._data, self._vtable + entry)
        return self._position + int(inside) if inside else None


def root(metadata: memoryview) -> Table:
    """The ``Message`` table in the metadata of an IPC message."""
    return Table(metadata, _offset(metadata, 0))


def _offset(data: memoryview, place: int) -> int:
    """Resolve the unsigned relative offset stored at ``place``."""
    return _inside(data, place + int(_U32.unpack_from(data, place)[0]))


def _inside(data: memoryview, place: int) -> int:
    if not 0 <= place < len(data):
        raise ProtocolError(
            "arrow", f"an IPC message refers to offset {place} of {len(data)} bytes"
        )
    return place
