"""The parts of a Parquet footer, in Thrift's compact protocol.

Arrow neither exposes nor writes some logical types. Fields are kept as encoded, so their parameters
need not be understood. The input is a footer that Arrow has parsed or serialised, or a
page header.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

from laminar.support.varint import decode_varint, encode_varint

Struct: TypeAlias = dict[int, tuple[int, bytes]]
"""The wire type and the encoded value of each field, by field id."""

TRUE: Final = 1
_I32, _I64, _BINARY, _LIST, _SET, _STRUCT = 5, 6, 8, 9, 10, 12
_VARINTS: Final = (4, 5, 6)
_FIXED_BYTES: Final = {1: 0, 2: 0, 3: 1, 7: 8, 13: 16}
_SCHEMA_FIELD: Final = 2
_ROWS_FIELD: Final = 3
_GROUPS_FIELD: Final = 4
_ENTRIES_FIELD: Final = 5
_INDEXES: Final[Mapping[int, Any]] = {
    1: {3: dict.fromkeys((14, 15)), **dict.fromkeys((4, 5, 6, 7))}
}
"""The fields of a row group's chunks that locate Bloom filters and page indexes."""


def split_footer(footer: bytes) -> tuple[bytes, list[Struct], bytes]:
    """The bytes before the schema elements of a ``FileMetaData``, those, and the bytes after."""
    number, kind, at = _field_header(footer, 0, 0)
    while number != _SCHEMA_FIELD:
        number, kind, at = _field_header(footer, _end(footer, at, kind), number)
    size, _, at = _list_header(footer, at)
    before, elements = footer[:at], []
    for _ in range(size):
        element, at = decode_at(footer, at)
        elements.append(element)
    return before, elements, footer[at:]


def with_only_entry(footer: bytes, key: bytes, value: bytes) -> bytes:
    """A ``FileMetaData`` whose key-value metadata is this one entry, for Arrow to read.

    The field is appended, because the last occurrence wins and skipping row groups here is slow.
    """
    entry = encode([{1: (_BINARY, _sized(key)), 2: (_BINARY, _sized(value))}])
    return footer[:-1] + bytes([_LIST, _ENTRIES_FIELD << 1, 1 << 4 | _STRUCT]) + entry + b"\0"


def around_rows(footer: bytes) -> tuple[bytes, bytes] | None:
    """A ``FileMetaData`` before its row count, and after its row groups; None if in other order."""
    fields = decode(footer)

    def encode_fields_before(limit: int) -> bytes:
        earlier = {number: field for number, field in fields.items() if number < limit}
        return encode([earlier])[:-1]  # without the byte that ends a struct

    start = encode_fields_before(_ROWS_FIELD)
    rows = encode_fields_before(_ENTRIES_FIELD)
    return (start, footer[len(rows) :]) if footer.startswith(rows) else None


def rows_of_single_group(footer: bytes, start: int) -> int | None:
    """The row count at ``start``, unless the file has several row groups."""
    data = footer[start : start + 16].ljust(32, b"\0")
    zigzag, at = decode_varint(data, 1)
    is_single = (data[0], data[at], data[at + 1]) == (16 | _I64, 16 | _LIST, 16 | _STRUCT)
    return zigzag >> 1 if is_single and not zigzag & 1 else None


def row_groups(footer: bytes) -> tuple[Struct, list[bytes]]:
    """The other fields of a ``FileMetaData``, and each of its row groups as it is encoded."""
    fields, groups = Struct(), []
    number, kind, at = _field_header(footer, 0, 0)
    while kind:
        if number == _GROUPS_FIELD:
            count, _, at = _list_header(footer, at)
            for _ in range(count):
                start, at = at, _end(footer, at, _STRUCT)
                groups.append(footer[start:at])
        else:
            start, at = at, _end(footer, at, kind)
            fields[number] = kind, footer[start:at]
        number, kind, at = _field_header(footer, at, number)
    return fields, groups


def with_row_groups(fields: Struct, groups: Sequence[bytes], rows: int) -> bytes:
    """The inverse of :func:`row_groups`, for some of them, which have so many ``rows``."""
    count = len(groups)
    header = bytes([min(count, 15) << 4 | _STRUCT])
    if count >= 15:
        header += encode_varint(count)
    listed = _LIST, header + b"".join(groups)
    return encode([fields | {_ROWS_FIELD: (_I64, encode_varint(rows << 1)), _GROUPS_FIELD: listed}])


def only_row_count(rows: int) -> bytes:
    """A ``FileMetaData`` without columns, and thus without statistics, for so many ``rows``."""
    root = encode([{4: (_BINARY, _sized(b"schema")), 5: (_I32, b"\0")}])  # name, children
    fields = {1: (_I32, b"\2"), _SCHEMA_FIELD: (_LIST, bytes([1 << 4 | _STRUCT]) + root)}
    no_chunks, no_bytes = (_LIST, bytes([_STRUCT])), (_I64, b"\0")
    group = encode([{1: no_chunks, 2: no_bytes, 3: (_I64, encode_varint(rows << 1))}])
    return with_row_groups(fields, [group], rows)


def without_indexes(footer: bytes) -> bytes:
    """A ``FileMetaData`` that refers to no page index and no Bloom filter."""
    copy = bytearray()
    _copy_without(footer, 0, {_GROUPS_FIELD: _INDEXES}, copy)
    return bytes(copy)


def _copy_without(data: bytes, at: int, dropped: Mapping[int, Any], copy: bytearray) -> int:
    """Copy a struct, and return its end. ``dropped`` has None, or what a field's structs lose."""
    number = written = 0
    while data[at]:
        number, kind, start = _field_header(data, at, number)
        if number in dropped and dropped[number] is None:
            at = _end(data, start, kind)
            continue
        copy += _header_of(number, kind, written)
        written = number
        if number not in dropped:
            at = _end(data, start, kind)
            copy += data[start:at]
            continue
        count, _, at = _list_header(data, start) if kind == _LIST else (1, kind, start)
        copy += data[start:at]
        for _ in range(count):
            at = _copy_without(data, at, dropped[number], copy)
    copy.append(0)
    return at + 1


def _sized(value: bytes) -> bytes:
    return encode_varint(len(value)) + value


def decode(encoded: bytes) -> Struct:
    """The fields of one struct."""
    return decode_at(encoded, 0)[0]


def encode(structs: Sequence[Struct]) -> bytes:
    """Structs, one after the other. Field ids are below 64."""
    encoded = bytearray()
    for fields in structs:
        previous = 0
        for number, (kind, value) in sorted(fields.items()):
            encoded += _header_of(number, kind, previous) + value
            previous = number
        encoded.append(0)
    return bytes(encoded)


def integer(fields: Struct, number: int) -> int | None:
    """The value of an integer field, if it is set."""
    return _signed(fields[number][1], 0)[0] if number in fields else None


def _header_of(number: int, kind: int, previous: int) -> bytes:
    step = number - previous
    return bytes([step << 4 | kind] if 0 < step < 16 else [kind, number << 1])


# Each of these reads at an offset, and returns the offset after what it has read.


def decode_at(data: bytes, at: int) -> tuple[Struct, int]:
    """The fields of a struct, and its end. Raises ``IndexError`` if it is incomplete."""
    fields: Struct = {}
    number, kind, at = _field_header(data, at, 0)
    while kind:
        end = _end(data, at, kind)
        fields[number] = kind, data[at:end]
        number, kind, at = _field_header(data, end, number)
    return fields, at


def leading_integers(data: bytes, at: int) -> tuple[dict[int, int], int, int]:
    """The 32-bit fields with which a struct starts, by id, and the id of the next field."""
    integers = {}
    number, kind, at = _field_header(data, at, 0)
    while kind == _I32:
        integers[number], at = _signed(data, at)
        number, kind, at = _field_header(data, at, number)
    return integers, number, at


def struct_end(data: bytes, at: int) -> int:
    """The end of a struct. Raises ``IndexError`` if it is incomplete."""
    return _end(data, at, _STRUCT)


def _signed(data: bytes, at: int) -> tuple[int, int]:
    zigzag, at = decode_varint(data, at)
    return (zigzag >> 1) ^ -(zigzag & 1), at


def _field_header(data: bytes, at: int, previous: int) -> tuple[int, int, int]:
    step, kind = divmod(data[at], 16)
    if step or not kind:
        return previous + step, kind, at + 1
    zigzag, at = decode_varint(data, at + 1)
    return zigzag >> 1, kind, at


def _list_header(data: bytes, at: int) -> tuple[int, int, int]:
    size, kind = divmod(data[at], 16)
    size, at = decode_varint(data, at + 1) if size == 15 else (size, at + 1)
    return size, kind, at


def _end(data: bytes, at: int, kind: int) -> int:
    if kind in _VARINTS:
        while data[at] & 0x80:
            at += 1
        return at + 1
    if kind == _STRUCT:
        while kind := data[at] & 15:
            at = _end(data, at + 1 if data[at] > 15 else decode_varint(data, at + 1)[1], kind)
        return at + 1
    if kind == _BINARY:
        return sum(decode_varint(data, at))
    if kind in (_LIST, _SET):
        size, element, at = _list_header(data, at)
        if size > len(data):
            raise IndexError("the list is incomplete")
        for _ in range(size):
            at = _end(data, at, max(element, 3))  # in a list, a boolean takes a byte
        return at
    if kind not in _FIXED_BYTES:
        raise ValueError(f"unsupported Thrift type {kind}")
    return at + _FIXED_BYTES[kind]
