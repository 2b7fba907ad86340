"""Unshredding of VARIANT columns, after Parquet's VariantEncoding and VariantShredding.

Spark and DuckDB choose for each file which parts of a variant get typed columns. Rows of files
that chose differently can share a file only in the plain binary encoding.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import accumulate, chain, pairwise, repeat
from typing import Any, Final

import pyarrow as pa

from laminar.io.dialects.logical_types import is_variant
from laminar.io.nested import Field, FieldPath, children, is_bytes, is_list, is_text, map_fields

_NULL: Final = b"\0"
_OBJECT, _ARRAY = 2, 3
_TRUE, _FALSE, _BINARY, _STRING = 1, 2, 15, 16
_FIXED_WIDTH: Final[dict[Any, int]] = {
    pa.int8(): 3,
    pa.int16(): 4,
    pa.int32(): 5,
    pa.int64(): 6,
    pa.float64(): 7,
    pa.date32(): 11,
    pa.timestamp("us", "UTC"): 12,
    pa.timestamp("us"): 13,
    pa.float32(): 14,
    pa.time64("us"): 17,
    pa.timestamp("ns", "UTC"): 18,
    pa.timestamp("ns"): 19,
    pa.binary(16): 20,
}
"""Primitive type ids of the types whose bytes are the same in Arrow and in a variant."""

_DECIMALS: Final = ((9, 8, 4), (18, 9, 8), (38, 10, 16))
"""The largest precision, the type id and the size in bytes."""


def plain_type(kind: Any) -> Any:
    """The unshredded type for a variant type."""
    metadata = kind.field("metadata").with_type(pa.binary()).with_nullable(False)
    return pa.struct([metadata, pa.field("value", pa.binary(), nullable=False)])


def unshredded(schema: pa.Schema) -> pa.Schema:
    """``schema`` with every variant unshredded, for files that cannot be compared in advance."""

    def plain(_: FieldPath, field: Field) -> Field:
        return field.with_type(plain_type(field.type)) if is_variant(field.type) else field

    return map_fields(schema, plain)


def unshred(array: Any) -> Any:
    """A struct array of only ``metadata`` and ``value`` for a shredded one."""
    metadata = array.field("metadata")
    rows = _encode(array, metadata.to_pylist())
    values = pa.array([encoded or _NULL for encoded in rows], pa.binary())
    names = ["metadata", "value"]
    return pa.StructArray.from_arrays([metadata, values], names, mask=array.is_null())


def _encode(group: Any, metadata: Sequence[bytes]) -> list[bytes | None]:
    """Each row of a ``value`` and ``typed_value`` pair; None where both are null."""
    parts = dict(zip(children(group.type), group.flatten(), strict=True))
    values: list[Any] = parts["value"].to_pylist() if "value" in parts else [None] * len(group)
    typed = parts.get("typed_value")
    if typed is None or typed.null_count == len(typed):
        return values
    rows = [row for row, valid in enumerate(typed.is_valid().to_pylist()) if valid]
    typed, metadata = typed.drop_null(), [metadata[row] for row in rows]
    if pa.types.is_struct(typed.type):
        encoded = _objects(typed, metadata, [values[row] for row in rows])
    elif is_list(typed.type):
        encoded = _arrays(typed, metadata)
    else:
        encoded = _primitives(typed)
    for row, value in zip(rows, encoded, strict=True):
        values[row] = value
    return values


def _primitives(array: Any) -> Iterable[bytes]:
    if isinstance(array, pa.ExtensionArray):
        array = array.storage
    kind = array.type
    if pa.types.is_boolean(kind):
        true, false = bytes([_TRUE << 2]), bytes([_FALSE << 2])
        return [true if value else false for value in array.to_pylist()]
    if is_text(kind) or is_bytes(kind):
        header = bytes([(_STRING if is_text(kind) else _BINARY) << 2])
        values = array.cast(pa.binary()).to_pylist()
        return [header + _pack([len(value)], 4) + value for value in values]
    if pa.types.is_decimal(kind) and kind.precision <= 38:
        _, number, size = next(encoding for encoding in _DECIMALS if kind.precision <= encoding[0])
        header = bytes([number << 2, kind.scale])
    elif kind in _FIXED_WIDTH:
        header, size = bytes([_FIXED_WIDTH[kind] << 2]), kind.byte_width
    else:
        raise pa.ArrowInvalid(f"a VARIANT cannot have a shredded value of type {kind}")
    return [header + value[:size] for value in array.view(pa.binary(kind.byte_width)).to_pylist()]


def _arrays(array: Any, metadata: Sequence[bytes]) -> Iterable[bytes]:
    lengths = array.value_lengths().to_pylist()
    repeated = list(chain.from_iterable(map(repeat, metadata, lengths)))
    elements = [encoded or _NULL for encoded in _encode(array.flatten(), repeated)]
    for start, stop in pairwise(accumulate(lengths, initial=0)):
        yield _container(elements[start:stop], None)


def _objects(array: Any, metadata: Sequence[bytes], rest: Sequence[Any]) -> Iterable[bytes]:
    shredded = [name.encode() for name in array.type.names]
    columns = [_encode(child, metadata) for child in array.flatten()]
    for dictionary, others, *values in zip(metadata, rest, *columns, strict=True):
        try:
            names, ids = _dictionary(dictionary)
            fields = {}
            if others:
                fields = {names[number]: value for number, value in _fields(others)}
            for name, encoded in zip(shredded, values, strict=True):
                if encoded:
                    fields[name] = encoded
            order = sorted(fields)
            yield _container([fields[name] for name in order], [ids[name] for name in order])
        except LookupError as error:
            raise pa.ArrowInvalid("a VARIANT has a field that its metadata lacks") from error


@lru_cache(maxsize=256)
def _dictionary(metadata: bytes) -> tuple[list[bytes], dict[bytes, int]]:
    """The field names by id, and the ids by name."""
    width = (metadata[0] >> 6) + 1
    (size,), data = _unpack(metadata[1:], 1, width)
    offsets, data = _unpack(data, size + 1, width)
    names = [data[start:stop] for start, stop in pairwise(offsets)]
    return names, {name: number for number, name in enumerate(names)}


def _fields(value: bytes) -> Iterable[tuple[int, bytes]]:
    """The ids and values of an encoded object, whose values may be stored in any order."""
    flags, basic_type = divmod(value[0], 4)
    if basic_type != _OBJECT:
        raise pa.ArrowInvalid("a VARIANT has shredded fields, but is not an object")
    (size,), data = _unpack(value[1:], 1, 4 if flags & 16 else 1)
    ids, data = _unpack(data, size, (flags >> 2 & 3) + 1)
    offsets, data = _unpack(data, size + 1, (flags & 3) + 1)
    ends = dict(pairwise(sorted(offsets)))
    return zip(ids, [data[start : ends[start]] for start in offsets[:-1]], strict=True)


def _container(values: Sequence[bytes], ids: Sequence[int] | None) -> bytes:
    """An encoded object, or without ``ids`` an array."""
    offsets = list(accumulate(map(len, values), initial=0))
    large, width, id_width = len(values) > 255, _width(offsets[-1]), _width(max(ids or [0]))
    flags = _ARRAY | large << 4 if ids is None else _OBJECT | large << 6 | (id_width - 1) << 4
    header = bytes([flags | (width - 1) << 2]) + _pack([len(values)], 4 if large else 1)
    return b"".join([header, _pack(ids or [], id_width), _pack(offsets, width), *values])


def _width(number: int) -> int:
    return max(1, (number.bit_length() + 7) // 8)


def _pack(numbers: Sequence[int], width: int) -> bytes:
    if width == 1:
        return bytes(numbers)
    return b"".join(number.to_bytes(width, "little") for number in numbers)


def _unpack(data: bytes, count: int, width: int) -> tuple[list[int], bytes]:
    size = count * width
    if size > len(data):
        raise pa.ArrowInvalid("a VARIANT is truncated")
    numbers = [int.from_bytes(data[at : at + width], "little") for at in range(0, size, width)]
    return numbers, data[size:]
