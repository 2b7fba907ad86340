"""The parts of a Parquet footer, in Thrift's compact protocol.

Arrow neither exposes nor writes some logical types. Fields are kept as encoded, so their parameters
need not be understood. The input is a footer that Arrow has parsed or serialised, or a
page header.
"""

from __future__ import annotations

from collections.abc import Sequence
from io import BytesIO
from typing import Final, TypeAlias

Struct: TypeAlias = dict[int, tuple[int, bytes]]
"""The wire type and the encoded value of each field, by field id."""

TRUE: Final = 1
_I64, _BINARY, _LIST, _SET, _STRUCT = 6, 8, 9, 10, 12
_VARINTS: Final = (4, 5, 6)
_FIXED_BYTES: Final = {1: 0, 2: 0, 3: 1, 7: 8, 13: 16}
_SCHEMA_FIELD: Final = 2
_ROWS_FIELD: Final = 3
_GROUPS_FIELD: Final = 4
_ENTRIES_FIELD: Final = 5


def split_footer(footer: bytes) -> tuple[bytes, list[Struct], bytes]:
    """The bytes before the schema elements of a ``FileMetaData``, those, and the bytes after."""
    data = BytesIO(footer)
    number, kind = _field_header(data, 0)
    while number != _SCHEMA_FIELD:
        _skip(data, kind)
        number, kind = _field_header(data, number)
    size, _ = _list_header(data)
    before = footer[: data.tell()]
    return before, [_struct(data) for _ in range(size)], data.read()


def with_only_entry(footer: bytes, key: bytes, value: bytes) -> bytes:
    """A ``FileMetaData`` whose key-value metadata is this one entry, for Arrow to read.

    The field is appended, because the last occurrence wins and skipping row groups here is slow.
    """
    entry = encode([{1: (_BINARY, _sized(key)), 2: (_BINARY, _sized(value))}])
    return footer[:-1] + bytes([_LIST, _ENTRIES_FIELD << 1, 1 << 4 | _STRUCT]) + entry + b"\0"


def around_rows(footer: bytes) -> tuple[bytes, bytes] | None:
    """A ``FileMetaData`` before its row count, and after its row groups; None if in other order."""
    fields = decode(footer)
    start = encode([{number: it for number, it in fields.items() if number < _ROWS_FIELD}])[:-1]
    rows = encode([{number: it for number, it in fields.items() if number < _ENTRIES_FIELD}])[:-1]
    return (start, footer[len(rows) :]) if footer.startswith(rows) else None


def rows_of_single_group(footer: bytes, start: int) -> int | None:
    """The row count at ``start``, unless the file has several row groups."""
    data = BytesIO(footer[start : start + 16].ljust(16, b"\0"))
    header, zigzag, groups = data.read(1), _varint(data), data.read(2)
    is_single = (header, groups) == (
        bytes([1 << 4 | _I64]),
        bytes([1 << 4 | _LIST, 1 << 4 | _STRUCT]),
    )
    return zigzag >> 1 if is_single and not zigzag & 1 else None


def row_groups(footer: bytes) -> tuple[Struct, list[bytes]]:
    """The fields of a ``FileMetaData``, and each of its row groups as it is encoded."""
    data, fields, groups = BytesIO(footer), Struct(), []
    number, kind = _field_header(data, 0)
    while kind:
        count = _list_header(data)[0] if number == _GROUPS_FIELD else 1
        for _ in range(count):
            start = data.tell()
            _skip(data, _STRUCT if number == _GROUPS_FIELD else kind)
            fields[number] = kind, footer[start : data.tell()]
            groups += [fields[number][1]] * (number == _GROUPS_FIELD)
        number, kind = _field_header(data, number)
    return fields, groups


def with_row_groups(fields: Struct, groups: Sequence[bytes], rows: int) -> bytes:
    """The inverse of :func:`row_groups`, for some of them, which have so many ``rows``."""
    count = len(groups)
    header = bytes([min(count, 15) << 4 | _STRUCT]) + _encoded(count) * (count >= 15)
    own = {
        _ROWS_FIELD: (_I64, _encoded(rows << 1)),
        _GROUPS_FIELD: (_LIST, header + b"".join(groups)),
    }
    return encode([fields | own])


def _sized(value: bytes) -> bytes:
    return _encoded(len(value)) + value


def _encoded(number: int) -> bytes:
    prefix = bytearray()
    while number > 0x7F:
        prefix.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*prefix, number])


def decode(encoded: bytes) -> Struct:
    """The fields of one struct."""
    return _struct(BytesIO(encoded))


def decode_prefix(encoded: bytes) -> tuple[Struct, int]:
    """The first struct and its size. Raises ``IndexError`` if it is incomplete."""
    data = BytesIO(encoded)
    return _struct(data), data.tell()


def encode(structs: Sequence[Struct]) -> bytes:
    """Structs, one after the other. Field ids are below 64."""
    encoded = bytearray()
    for fields in structs:
        previous = 0
        for number, (kind, value) in sorted(fields.items()):
            step = number - previous
            encoded += bytes([step << 4 | kind] if step < 16 else [kind, number << 1]) + value
            previous = number
        encoded.append(0)
    return bytes(encoded)


def integer(fields: Struct, number: int) -> int | None:
    """The value of an integer field, if it is set."""
    if number not in fields:
        return None
    zigzag = _varint(BytesIO(fields[number][1]))
    return (zigzag >> 1) ^ -(zigzag & 1)


def _struct(data: BytesIO) -> Struct:
    fields: Struct = {}
    number, kind = _field_header(data, 0)
    while kind:
        start = data.tell()
        _skip(data, kind)
        fields[number] = kind, data.getvalue()[start : data.tell()]
        number, kind = _field_header(data, number)
    return fields


def _field_header(data: BytesIO, previous: int) -> tuple[int, int]:
    step, kind = divmod(data.read(1)[0], 16)
    return (previous + step if step or not kind else _varint(data) >> 1), kind


def _list_header(data: BytesIO) -> tuple[int, int]:
    size, kind = divmod(data.read(1)[0], 16)
    return (_varint(data) if size == 15 else size), kind


def _skip(data: BytesIO, kind: int) -> None:
    if kind in _FIXED_BYTES:
        data.read(_FIXED_BYTES[kind])
    elif kind in _VARINTS:
        _varint(data)
    elif kind == _BINARY:
        data.read(_varint(data))
    elif kind in (_LIST, _SET):
        size, element = _list_header(data)
        for _ in range(size):
            _skip(data, max(element, 3))  # in a list, a boolean takes a byte
    elif kind == _STRUCT:
        _struct(data)
    else:
        raise ValueError(f"unsupported Thrift type {kind}")


def _varint(data: BytesIO) -> int:
    number = shift = 0
    while (byte := data.read(1)[0]) & 0x80:
        number |= (byte & 0x7F) << shift
        shift += 7
    return number | byte << shift
