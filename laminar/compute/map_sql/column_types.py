"""Converts Arrow columns to types that DuckDB reads, and its results back to the input types."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.types as pat

from laminar.io.conversion.cast import cast
from laminar.io.nested import Field, children, map_child_arrays, map_children, map_fields
from laminar.partition.buckets import DECIMAL_DIGITS_MAX

DAY_NS: Final = 86_400 * 10**9
_INTERVAL: Final = np.dtype([("months", "i4"), ("days", "i4"), ("nanoseconds", "i8")])


def readable(schema: pa.Schema) -> pa.Schema:
    """The schema in which DuckDB gets an input.

    DuckDB would truncate durations to microseconds. The cast to this schema fails instead.
    """

    def change(_: tuple[str, ...], field: Field) -> Field:
        kind = field.type
        if pat.is_float16(kind):
            return field.with_type(pa.float32())
        if pat.is_decimal256(kind) or (pat.is_decimal(kind) and kind.scale < 0):
            scale = max(0, min(kind.scale, DECIMAL_DIGITS_MAX))
            digits = min(kind.precision - kind.scale + scale, DECIMAL_DIGITS_MAX)
            return field.with_type(pa.decimal128(digits, scale))
        if kind == pa.duration("ns"):
            return field.with_type(pa.duration("us"))
        return field

    return map_fields(schema, change)


def restored(array: Any, kind: Any, categories: Any = None) -> Any:
    """A column of a result as ``kind``, the type that it had in the input.

    An ordered dictionary needs its ``categories``. Raises ``pyarrow.ArrowException`` if there is
    no such conversion.
    """
    if array.type == kind:
        return array
    if isinstance(kind, pa.BaseExtensionType):
        values = _uuids(array) if kind == pa.uuid() else restored(array, kind.storage_type)
        return pa.ExtensionArray.from_storage(kind, values)
    if pat.is_dictionary(kind) and kind.ordered:
        if categories is None:
            raise pa.ArrowNotImplementedError("the order of the categories is unknown")
        indices = pc.index_in(restored(array, kind.value_type), categories).cast(kind.index_type)
        return pa.DictionaryArray.from_arrays(indices, categories, ordered=True)
    if pat.is_duration(kind) and pat.is_interval(array.type):
        return _durations(array).cast(kind)
    if wanted := children(kind):
        same_layout = map_children(array.type, wanted.get)
        array = map_child_arrays(
            array, same_layout, lambda child, field: restored(child, field.type)
        )
    if pat.is_list_view(kind) or pat.is_large_list_view(kind):
        make: Any = pa.ListViewArray if pat.is_list_view(kind) else pa.LargeListViewArray
        offsets = array.offsets.to_numpy()
        return make.from_arrays(
            offsets[:-1], np.diff(offsets), array.values, type=kind, mask=array.is_null()
        )
    return cast(array, kind)


def _uuids(texts: Any) -> Any:
    """The 16 bytes of each UUID."""
    data = texts.fill_null("0" * 32)
    joined: Any = pc.binary_join(pa.ListArray.from_arrays([0, len(data)], data), "")
    content = pa.py_buffer(bytes.fromhex(joined[0].as_py().replace("-", "")))
    values = pa.Array.from_buffers(pa.binary(16), len(texts), [None, content])
    return pc.if_else(texts.is_valid(), values, None)


def _durations(intervals: Any) -> Any:
    """Intervals that were durations, and therefore have no months."""
    count, offset = len(intervals), intervals.offset * _INTERVAL.itemsize
    parts = np.frombuffer(intervals.buffers()[1] or b"", _INTERVAL, count, offset)
    microseconds = parts["days"].astype(np.int64) * (DAY_NS // 1000) + parts["nanoseconds"] // 1000
    nulls = intervals.is_null().to_numpy(zero_copy_only=False)
    return pa.array(microseconds, pa.duration("us"), mask=nulls)
