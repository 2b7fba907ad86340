"""Converts the fields of messages, such as JSON or Avro, to and from a declared schema.

Invariant: each value is unchanged or raises ``ValueError``, whatever else its array holds. Arrow's
safe cast is not enough: it truncates timestamps to dates, overflows floats, ignores nulls in lists
that forbid them, and rejects a null struct that has a required field.
"""

from __future__ import annotations

import re
from contextlib import suppress
from decimal import Context, Decimal
from typing import Any, Final
from uuid import UUID

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.arrays import (
    flatten,
    interleave,
    is_binary,
    list_array,
    map_array,
    split_nulls,
    struct_array,
    unwrap,
    with_nulls,
    wrap,
)
from laminar.io.conversion.exact import decimal_array, times_of_day
from laminar.io.nested import Field, is_list, is_text, storage

_ZONE_OFFSET: Final = r"[T ].*[Z+-]"
_TRAILING_ZEROS: Final = r"(?:(\.\d*[1-9])|\.)0*(Z|[+-]|$)"


def convert(array: Any, kind: Any, *, round_floats: bool = False) -> Any:
    """``array`` as ``kind``. Struct fields are matched by name, and null if ``array`` lacks them.

    With ``round_floats`` a float may become the nearest one of a narrower type.
    """
    if array.type == kind and not kind.num_fields:
        return array
    array = unwrap(array)
    if not len(array):
        return pa.nulls(0, kind)
    if array.null_count:
        present, valid = split_nulls(array)
        return with_nulls(convert(present, kind, round_floats=round_floats), valid)
    if kind == pa.uuid() and is_text(array.type):
        array = pa.array([UUID(text).bytes for text in array.to_pylist()], pa.binary(16))
    try:
        return wrap(_convert_present(array, storage(kind), round_floats), kind)
    except pa.ArrowNotImplementedError:
        raise ValueError(f"cannot convert {array.type} to {kind}") from None


def _convert_present(array: Any, kind: Any, round_floats: bool) -> Any:
    def child(values: Any, field: Field) -> Any:
        return convert(values, field.type, round_floats=round_floats)

    def column(_: int, field: Field) -> Any:
        known = field.name in array.type.names
        return child(array.field(field.name) if known else pa.nulls(len(array)), field)

    if pa.types.is_struct(kind) and pa.types.is_struct(array.type):
        return struct_array(kind, len(array), column)
    if is_list(kind) and (is_list(array.type) or pa.types.is_map(array.type)):
        lengths, items = flatten(array)
        return list_array(kind, lengths, child(items, kind.value_field))
    if pa.types.is_map(kind) and pa.types.is_map(array.type):
        lengths, entries = flatten(array)
        keys, items = map(child, entries.flatten(), (kind.key_field, kind.item_field))
        return map_array(kind, lengths, keys, items)
    if pa.types.is_nested(kind) or pa.types.is_nested(array.type):
        raise pa.ArrowNotImplementedError
    converted = _convert_leaf(array, kind, round_floats)
    converted.validate(full=True)  # such as a time of day beyond midnight
    return converted


def _convert_leaf(array: Any, kind: Any, round_floats: bool) -> Any:
    source = array.type
    if source == kind:
        return array
    if source == pa.uuid():
        if is_text(kind):
            return pa.array(list(map(str, array.to_pylist())), kind)
        return _convert_leaf(array.storage, kind, round_floats)
    if is_text(source):
        return _parse(array, kind)
    if is_text(kind):
        return _format(array).cast(kind)
    if is_binary(source) != is_binary(kind):
        raise pa.ArrowNotImplementedError
    if round_floats and pa.types.is_floating(source) and pa.types.is_floating(kind):
        rounded = array.cast(kind)
        wide, back = array.cast(pa.float64()).to_numpy(), rounded.cast(pa.float64()).to_numpy()
        _refuse(array, (np.isinf(wide) != np.isinf(back)) | ((wide == 0) != (back == 0)), kind)
        return rounded
    converted = _cast(array, kind)
    back = _cast(converted, source)
    if not back.equals(array):  # which is also so for NaN
        old = array.to_numpy(zero_copy_only=False)
        new = back.to_numpy(zero_copy_only=False)
        _refuse(array, (old != new) & (old == old), kind)
    return converted


def _refuse(array: Any, changed: Any, kind: Any) -> None:
    if changed.any():
        value = array[int(changed.argmax()) :][:1].cast(pa.string())[0]
        raise ValueError(f"{value} would change as {kind}")


def _cast(array: Any, kind: Any) -> Any:
    source = array.type
    if pa.types.is_temporal(source) != pa.types.is_temporal(kind):  # a count of the type's unit
        width = (source if pa.types.is_temporal(source) else kind).bit_width
        return array.cast(pa.int32() if width == 32 else pa.int64()).cast(kind)
    # Through text, since Arrow's casts of decimals neither round correctly nor always fail.
    if pa.types.is_decimal(kind) or (pa.types.is_decimal(source) and pa.types.is_floating(kind)):
        wide = array.cast(pa.float64()) if pa.types.is_floating(source) else array
        return _parse(wide.cast(pa.string()), kind)
    if pa.types.is_integer(source) and pa.types.is_floating(kind):
        with suppress(pa.ArrowInvalid):  # Arrow refuses all large integers, even those that fit
            return array.cast(kind)
        rounded = array.cast(kind, safe=False)
        pairs = zip(array.to_pylist(), rounded.to_pylist(), strict=True)
        _refuse(array, np.array([old != new for old, new in pairs]), kind)
        return rounded
    return array.cast(kind)


def _format(array: Any) -> Any:
    text = array.cast(pa.large_string())
    if pa.types.is_temporal(array.type):  # Arrow prints "<value out of range: ...>"
        _refuse(array, pc.starts_with(text, "<").to_numpy(zero_copy_only=False), "text")
    return text


def _parse(text: Any, kind: Any) -> Any:
    if pa.types.is_timestamp(kind):
        return _parse_timestamps(text.cast(pa.string()), kind)
    if pa.types.is_time(kind):
        return times_of_day(text.cast(pa.string()), kind)
    if pa.types.is_decimal(kind):
        quiet = Context(traps=[])  # anything else than a number becomes NaN
        return decimal_array([Decimal(number, quiet) for number in text.to_pylist()], kind)
    if pa.types.is_floating(kind):
        return _convert_leaf(text.cast(pa.float64()), kind, round_floats=True)
    return text.cast(kind)


def _parse_timestamps(text: Any, kind: Any) -> Any:
    """ISO 8601, in UTC unless there is an offset. Arrow's cast takes only one of the two forms."""

    def parse(part: Any, zoned: bool) -> Any:
        unit: Any = "ns" if kind.unit == "ns" else "us"
        return part.cast(pa.timestamp(unit, "UTC" if zoned else None)).cast(kind)

    with suppress(pa.ArrowInvalid):
        return parse(text, bool(re.search(_ZONE_OFFSET, text[0].as_py())))
    text = pc.replace_substring_regex(text, _TRAILING_ZEROS, r"\1\2")
    zoned = pc.match_substring_regex(text, _ZONE_OFFSET).to_numpy(zero_copy_only=False)
    return interleave([parse(text.filter(~zoned), False), parse(text.filter(zoned), True)], zoned)
