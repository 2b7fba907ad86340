"""Arrow to JSON. Polars formats the values, and Arrow joins the columns that need corrections."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.arrays import (
    concat_text,
    flatten,
    in_field,
    is_binary,
    list_array,
    split_nulls,
    unwrap,
    with_nulls,
)
from laminar.io.conversion.messages import convert
from laminar.io.nested import is_list, is_text, storage, walk

_TEXT: Any = pa.large_string()
_arrow: Any = pc  # the stubs lack most overloads for large strings


def encode(batch: pa.RecordBatch) -> Any:
    """An :data:`.Encoder`."""
    for path, field in walk(batch.schema):
        if field.type != pa.uuid() and is_binary(storage(field.type)):
            raise ValueError(
                f"JSON has no binary type: cast column {path[0]!r} to string, or drop it"
            )
    return _objects(batch.schema.names, batch.columns, len(batch)).cast(pa.large_binary())


def _objects(names: list[str], columns: list[Any], rows: int) -> Any:
    if len(set(names)) < len(names):
        raise ValueError(f"the names of a JSON object must be distinct, got {names}")
    if names and all(map(str.isidentifier, names)):  # polars gives other names a meaning
        with suppress(ValueError):  # raised again below, with the name of its column
            direct = list(map(_for_polars, columns))
            if all(direct_column is not None for direct_column in direct):
                return _polars_objects(pa.record_batch(direct, names)).view(_TEXT)
    parts: list[Any] = []
    for name, column in zip(names, columns, strict=True):
        separator = "," if parts else ""
        with in_field(name):
            parts += [f"{separator}{json.dumps(name, ensure_ascii=False)}:", _text(column)]
    return concat_text("{", *parts, "}") if parts else pa.array(["{}"] * rows, _TEXT)


def _for_polars(array: Any) -> Any:
    """``array`` in a type that polars prints as :func:`_text` does; None if it needs more."""
    kind, types = array.type, pa.types
    if types.is_integer(kind) or types.is_boolean(kind):
        return array
    if kind == pa.float64() and not _arrow.is_finite(array).false_count:
        return array
    if types.is_timestamp(kind) and kind.tz in (None, "UTC") and kind.unit != "s":
        return array.cast(pa.timestamp(kind.unit, "UTC"))
    if types.is_string(kind) or types.is_large_string(kind):
        array.validate(full=True)
        return array
    return None


def _text(array: Any) -> Any:
    """The JSON text of each value."""
    array = unwrap(array)
    if array.null_count == len(array):
        return pa.repeat(pa.scalar("null", _TEXT), len(array))
    if array.null_count:
        present, valid = split_nulls(array)
        return with_nulls(_text(present), valid).fill_null("null")
    kind = array.type
    if pa.types.is_struct(kind):
        return _objects([field.name for field in kind], array.flatten(), len(array))
    if is_list(kind):
        lengths, items = flatten(array)
        return concat_text("[", _joined(lengths, _text(items)), "]")
    if pa.types.is_map(kind):
        lengths, entries = flatten(array)
        keys = _text(convert(entries.field(0), _TEXT))
        return concat_text(
            "{", _joined(lengths, concat_text(keys, ":", _text(entries.field(1)))), "}"
        )
    return _leaf(array)


def _joined(lengths: Any, items: Any) -> Any:
    lists = list_array(pa.large_list(_TEXT), lengths, items)
    return _arrow.binary_join(lists, pa.scalar(",", _TEXT))


def _leaf(array: Any) -> Any:
    kind, types = array.type, pa.types
    if types.is_integer(kind) or types.is_boolean(kind):
        return array.cast(_TEXT)
    if types.is_floating(kind):
        return _floats(array)
    if types.is_timestamp(kind):
        return _timestamps(_in_milliseconds_or_less(array))
    if types.is_duration(kind):
        return _with_polars(_in_milliseconds_or_less(array))
    if types.is_date(kind):
        return _with_polars(array.cast(pa.date32()))
    if types.is_decimal(kind) and (kind.bit_width > 128 or not 0 <= kind.scale <= kind.precision):
        # polars lacks these types.
        return pa.array([f'"{value:f}"' for value in array.to_pylist()], _TEXT)
    if kind == pa.uuid():
        return _with_polars(convert(array, _TEXT))
    if types.is_time(kind) or types.is_decimal(kind) or is_text(kind):
        array.validate(full=True)
        return _with_polars(array)
    raise ValueError(f"JSON has no type for {kind}: cast the column, or drop it")


def _floats(array: Any) -> Any:
    """JSON has no numbers for NaN and infinity; these strings are those of Jackson and Spark."""
    text, values = _with_polars(array), array.to_numpy()
    for name, found in [
        ("NaN", np.isnan(values)),
        ("Infinity", np.isposinf(values)),
        ("-Infinity", np.isneginf(values)),
    ]:
        if found.any():
            text = _arrow.if_else(found, f'"{name}"', text)
    return text


def _in_milliseconds_or_less(array: Any) -> Any:
    """Polars has no seconds, and multiplies them without checking for overflow."""
    if array.type.unit != "s":
        return array
    is_timestamp = pa.types.is_timestamp(array.type)
    return array.cast(pa.timestamp("ms", array.type.tz) if is_timestamp else pa.duration("ms"))


def _timestamps(array: Any) -> Any:
    """With an offset, since a consumer would otherwise assume the zone of its machine."""
    kind, utc = array.type, array.cast(pa.timestamp(array.type.unit, "UTC"))
    if kind.tz in (None, "UTC") or kind.tz[0] in "+-":  # polars knows few fixed offsets
        return _with_polars(utc)
    # ISO 8601 has no seconds in an offset, but the local mean times of the past do.
    exact = _arrow.equal(_arrow.second(_arrow.local_timestamp(array)), _arrow.second(utc))
    text = _with_polars(array)
    return text if exact.false_count == 0 else _arrow.if_else(exact, text, _with_polars(utc))


def _with_polars(array: Any) -> Any:
    objects = _polars_objects(pa.record_batch({"v": array}))
    return _arrow.binary_slice(objects, len('{"v":'), -len("}")).view(_TEXT)


def _polars_objects(batch: pa.RecordBatch) -> Any:
    import polars as pl  # slow to import

    try:
        objects = pl.DataFrame(batch).to_struct().struct.json_encode()
    except (pl.exceptions.PolarsError, pl.exceptions.PanicException) as error:
        raise ValueError(str(error)) from error
    return objects.cast(pl.Binary).to_arrow()
