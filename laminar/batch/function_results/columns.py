"""Converts a result that is a dict of columns. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from itertools import chain
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.arrow.nested_types import any_type
from laminar.arrow.polars_objects import check_no_objects
from laminar.io.nested import Field, children, is_list, map_children
from laminar.support.libraries import is_instance, library_of

_SCALARS: Final = {int, float, bool, str, bytes, type(None)}


def is_dict(data: object) -> bool:
    """Whether ``data`` is a mapping that does not convert itself to Arrow."""
    return isinstance(data, Mapping) and not hasattr(data, "__arrow_c_stream__")


def table_of(columns: Mapping[Any, Any]) -> pa.Table:
    """Raises ``ValueError``, which names the column and the remedy."""
    tables = {}
    for name, values in columns.items():
        if not isinstance(name, str):
            raise ValueError(f"the key {name!r} is not a column name: use strings")
        try:
            tables[name] = _named_column(name, values)
        except (pa.ArrowException, TypeError, ValueError, OverflowError) as error:
            raise ValueError(
                f"column {name!r} cannot be converted ({error}): give it a list or an array, with "
                "one value of the same type for each row"
            ) from error
    if len(set(map(len, tables.values()))) > 1:
        lengths = ", ".join(f"{name!r} has {len(table):,}" for name, table in tables.items())
        raise ValueError(f"the columns differ in length ({lengths}): return one value for each row")
    schema = pa.schema(table.field(0) for table in tables.values())
    return pa.table([table.column(0) for table in tables.values()], schema=schema)


def _named_column(name: str, values: Any) -> pa.Table:
    """A polars Series converts as in a frame, unless Arrow would get the addresses of objects."""
    if is_instance(values, "polars", "Series") and str(values.dtype) != "Object":
        check_no_objects(frame := values.to_frame(name))
        return pa.table(frame)
    return pa.table({name: _column_of(values)})


def _column_of(values: Any) -> Any:
    if isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    dimensions = getattr(values, "ndim", 1)
    # pyarrow would make a row of each character or key.
    if isinstance(values, str | bytes | bytearray | Mapping | Set) or dimensions == 0:
        raise TypeError(f"it is a single {type(values).__name__}")
    if dimensions > 1:
        return _vectors(values if np.ma.isMaskedArray(values) else np.asarray(values))
    if _has_strings(values):  # pyarrow would end each at its first NUL
        return pa.array(values.tolist(), pa.binary() if values.dtype.kind == "S" else pa.string())
    if str(getattr(values, "dtype", "object")).lower() != "object":
        return pa.array(values)
    return _inferred(values)


def _inferred(objects: Iterable[Any]) -> Any:
    values = objects.tolist() if isinstance(objects, np.ma.MaskedArray) else list(objects)
    kinds = set(map(type, values))
    if any(hasattr(kind, "ndim") for kind in kinds):
        values = list(map(_nested_lists, values))
    is_pandas = "pandas" in map(library_of, {type(objects), *kinds})  # its NaN and NaT are nulls
    array = pa.array(values, from_pandas=is_pandas)
    if any(any_type(field.type, is_list) for field in children(array.type).values()):
        values = list(map(_nested_lists, values))  # arrays within the rows' lists and dicts
        array = pa.array(values, from_pandas=is_pandas)
    exact_type = _with_nanoseconds(array.type, values)
    if exact_type == array.type:
        return array
    return pa.array(values, exact_type, from_pandas=is_pandas)


def _has_strings(values: Any) -> bool:
    return isinstance(values, np.ndarray) and values.dtype.kind in "SU"


def _nested_lists(value: Any) -> Any:
    """Within a list, pyarrow converts only arrays of one dimension, and ignores their masks."""
    if isinstance(value, dict):
        return {name: _nested_lists(item) for name, item in value.items()}
    is_masked, dimensions = np.ma.isMaskedArray(value), getattr(value, "ndim", 0)
    if isinstance(value, np.ndarray) and value.dtype == object:
        return _nested_lists(value.tolist())
    if isinstance(value, list | tuple) and not set(map(type, value)) <= _SCALARS:
        return list(map(_nested_lists, value))
    if dimensions > 1:
        return [_nested_lists(row) for row in (value if is_masked else np.asarray(value))]
    if _has_strings(value) or (is_masked and dimensions == 0):
        return value.tolist()
    # Items keep their type, which tolist() would not.
    return [None if item is np.ma.masked else item for item in value] if is_masked else value


def _with_nanoseconds(kind: Any, values: Iterable[Any]) -> Any:
    """Correct an inferred type. pyarrow takes the times of pandas for microseconds."""
    if not any_type(kind, _has_microseconds):
        return kind
    if _has_microseconds(kind):
        if not any(getattr(value, "unit", None) == "ns" for value in values):
            return kind
        return pa.timestamp("ns", kind.tz) if pa.types.is_timestamp(kind) else pa.duration("ns")
    present: list[Any] = [value for value in values if isinstance(value, Iterable)]

    def correct(name: str, child: Field) -> Field:
        is_struct = pa.types.is_struct(kind)
        items = (row.get(name) for row in present) if is_struct else chain.from_iterable(present)
        return child.with_type(_with_nanoseconds(child.type, items))

    return map_children(kind, correct)


def _has_microseconds(kind: Any) -> bool:
    return (pa.types.is_timestamp(kind) or pa.types.is_duration(kind)) and kind.unit == "us"


def _vectors(matrix: Any) -> Any:
    """One fixed-size list for each row, nested for each further dimension."""
    if 0 in matrix.shape[1:]:
        raise ValueError(f"an array of shape {matrix.shape} has empty vectors")
    array = _column_of(matrix.reshape(-1))
    for size in reversed(matrix.shape[1:]):
        array = pa.FixedSizeListArray.from_arrays(array, size)
    return array
