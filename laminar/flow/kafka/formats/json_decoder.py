"""JSON to Arrow: msgspec parses and type-checks the fields of the schema, and skips all others."""

from __future__ import annotations

import json
import math
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial, reduce
from itertools import chain
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError
from laminar.flow.kafka.formats.interface import no_field_error
from laminar.io.conversion.arrays import build, interleave, list_array, map_array, struct_array
from laminar.io.conversion.exact import decimal_array
from laminar.io.conversion.messages import convert
from laminar.io.nested import is_bytes, is_list, is_text, storage
from laminar.partition.gather import array_of

_NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")
_OUT_OF_RANGE: Final = object()
"""Has no JSON type, so it fails only in a field that is read."""


class JsonDecoder:
    """A :data:`.Decoder`."""

    def __init__(self, schema: pa.Schema) -> None:
        self._schema, self._kind = schema, pa.struct(schema)
        self._rows = msgspec.json.Decoder(_python_type(self._kind))
        names = {f"f{n}": name for n, name in enumerate(schema.names)}
        fields = [(name, Any, msgspec.UNSET) for name in names]
        presence = msgspec.defstruct("Presence", fields, rename=names)
        self._presence, self._no_field = msgspec.json.Decoder(presence), presence()

    def __call__(self, values: Sequence[bytes]) -> pa.RecordBatch:
        """See :data:`.Decoder`."""
        rows = _parse(self._rows, values)
        batch = pa.RecordBatch.from_arrays(_nested(rows, self._kind).flatten(), schema=self._schema)
        if all(column.null_count for column in batch.columns):
            # Only a second pass tells a field that is null from one that is missing.
            is_null = reduce(pc.and_, (column.is_null() for column in batch.columns))
            suspects = [values[index] for index in np.flatnonzero(np.asarray(is_null)).tolist()]
            if self._no_field in _parse(self._presence, suspects):
                raise no_field_error(self._schema.names)
        return batch


def _parse(parser: msgspec.json.Decoder[Any], values: Sequence[bytes]) -> list[Any]:
    try:
        return list(map(parser.decode, values))
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return [_parse_leniently(parser, value) for value in values]


def _parse_leniently(parser: msgspec.json.Decoder[Any], value: bytes) -> Any:
    """Also accept byte order marks, and the NaN that Python's producers write."""
    try:
        try:
            return parser.decode(value)
        except msgspec.ValidationError:
            raise
        except (msgspec.DecodeError, UnicodeError):
            text = value.decode("utf-8-sig", "surrogateescape")
            return msgspec.convert(json.loads(text, parse_float=_fraction), parser.type)
    except json.JSONDecodeError as error:
        raise ValueError(f"invalid JSON: {error}") from error
    except (msgspec.ValidationError, RecursionError) as error:
        raise ValueError(str(error)) from error


def _fraction(text: str) -> object:
    with suppress(ArithmeticError):
        if math.isfinite(float(text)):
            return Decimal(text)
    return _OUT_OF_RANGE


def _python_type(declared: Any) -> Any:
    """The type that msgspec checks a value against. Struct fields are named by position."""
    kind, types = storage(declared), pa.types
    if types.is_struct(kind):
        fields = [(f"f{n}", _python_type(field.type) | None, None) for n, field in enumerate(kind)]
        names = {f"f{n}": field.name for n, field in enumerate(kind)}
        return msgspec.defstruct("Row", fields, rename=names, gc=False)
    if types.is_map(kind) and is_text(kind.key_type):
        return dict[str, _python_type(kind.item_type) | None]  # type: ignore[misc]
    if is_list(kind):
        return list[_python_type(kind.value_type) | None]  # type: ignore[misc]
    leaves: list[tuple[bool, Any]] = [
        (types.is_integer(kind), int),
        (types.is_floating(kind), int | float | str),
        (types.is_boolean(kind), bool),
        (types.is_decimal(kind), Decimal),
        (types.is_time(kind), int | str),
        (types.is_timestamp(kind) or types.is_date(kind), str),
        (is_text(kind) or is_bytes(kind) or declared == pa.uuid(), str),
        (types.is_null(kind), type(None) | Any),
    ]
    for matches, python_type in leaves:
        if matches:
            return python_type
    raise ConfigError(f"the type {declared} is not supported by kafka.json: read another and cast")


@cache
def _field_getter(index: int) -> Callable[[Sequence[Any]], list[Any]]:
    # Three times as fast as attrgetter: the interpreter specialises an attribute that it can see.
    getter: Any = eval(f"lambda rows: [row.f{index:d} for row in rows]")
    return getter  # type: ignore[no-any-return]


def _column(values: Sequence[Any], kind: Any) -> Any:
    if pa.types.is_int64(kind):
        with suppress(struct.error):  # a null, or out of range
            packed = struct.Struct(f"{len(values)}q").pack(*values)  # faster than pa.array
            return array_of(np.frombuffer(packed, np.int64))
    if pa.types.is_integer(kind) or pa.types.is_boolean(kind) or is_text(kind):
        return pa.array(values, kind)
    if kind == pa.float64():
        with suppress(pa.ArrowInvalid, pa.ArrowTypeError):  # a large integer, or "NaN"
            return pa.array(values, kind)
    if kind == pa.uuid() or pa.types.is_timestamp(kind) or pa.types.is_date(kind):
        return convert(pa.array(values, pa.string()), kind)
    return build(values, kind, partial(_present, kind=storage(kind)))


def _present(values: Sequence[Any], kind: Any) -> Any:
    if pa.types.is_nested(kind):
        return _nested(values, kind)
    if pa.types.is_floating(kind):
        floats = [value if type(value) is float else _as_float(value, kind) for value in values]
        return convert(pa.array(floats), kind, round_floats=True)
    if pa.types.is_decimal(kind):
        return decimal_array(values, kind)
    if pa.types.is_time(kind):  # text, or a count of the type's unit
        is_count = [type(value) is int for value in values]
        texts = convert(pa.array([value for value in values if type(value) is str]), kind)
        counts = convert(pa.array([value for value in values if type(value) is int]), kind)
        return interleave([texts, counts], is_count)
    if pa.types.is_null(kind):
        raise ValueError("expected null")
    return convert(pa.array(values), kind)


def _nested(values: Sequence[Any], kind: Any) -> Any:
    if pa.types.is_struct(kind):
        return struct_array(kind, len(values), partial(_struct_field, values))
    lengths, flat = np.fromiter(map(len, values), np.int64), list(chain.from_iterable(values))
    if is_list(kind):
        return list_array(kind, lengths, _column(flat, kind.value_type))
    items = _column(list(chain.from_iterable(map(dict.values, values))), kind.item_type)
    return map_array(kind, lengths, pa.array(flat, kind.key_type), items)


def _struct_field(rows: Sequence[Any], index: int, field: Any) -> Any:
    return _column(_field_getter(index)(rows), field.type)


def _as_float(value: int | str, kind: Any) -> float:
    if isinstance(value, str):
        if value not in _NOT_FINITE:
            raise ValueError(f"expected a number, got the string {value!r}")
        return float(value)
    with np.errstate(over="ignore"):
        rounded = np.dtype(f"f{kind.byte_width}").type(float(value))
    # JavaScript prints a large float as its shortest digits, padded with zeros.
    if float(rounded) != value and Decimal(str(rounded)) != value:
        raise ValueError(f"{value} would change as {kind}")
    return float(rounded)
