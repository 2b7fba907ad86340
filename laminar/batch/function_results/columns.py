"""Converts a result that is a dict of columns. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set
from typing import Any

import numpy as np
import pyarrow as pa


def is_dict(data: object) -> bool:
    """Whether ``data`` is a mapping that does not convert itself to Arrow."""
    return isinstance(data, Mapping) and not hasattr(data, "__arrow_c_stream__")


def table_of(columns: Mapping[Any, Any]) -> pa.Table:
    """Raises ``ValueError``, which names the column and the remedy."""
    arrays = {}
    for name, values in columns.items():
        if not isinstance(name, str):
            raise ValueError(f"the key {name!r} is not a column name: use strings")
        try:
            arrays[name] = _column_of(values)
        except (pa.ArrowException, TypeError, ValueError, OverflowError) as error:
            raise ValueError(
                f"column {name!r} cannot be converted ({error}): give it a list or an array, with "
                "one value of the same type for each row"
            ) from error
    if len(set(map(len, arrays.values()))) > 1:
        lengths = ", ".join(f"{name!r} has {len(array):,}" for name, array in arrays.items())
        raise ValueError(f"the columns differ in length ({lengths}): return one value for each row")
    return pa.table(arrays)


def _column_of(values: Any) -> Any:
    if isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    dimensions = getattr(values, "ndim", 1)
    # pyarrow would make a row of each character or key.
    if isinstance(values, str | bytes | bytearray | Mapping | Set) or dimensions == 0:
        raise TypeError(f"it is a single {type(values).__name__}")
    if dimensions > 1:
        return _vectors(values if np.ma.isMaskedArray(values) else np.asarray(values))
    values = list(values) if isinstance(values, Iterator) else values
    try:
        return pa.array(values)
    except pa.ArrowException:
        if not any(getattr(value, "ndim", 0) > 1 for value in values):
            raise
    return pa.array([_nested_lists(value) for value in values])


def _nested_lists(value: Any) -> Any:
    """Pyarrow converts only arrays of one dimension within a list."""
    if getattr(value, "ndim", 0) <= 1:
        return value
    if np.ma.isMaskedArray(value):
        return value.tolist()
    return [_nested_lists(row) for row in np.asarray(value)]


def _vectors(matrix: Any) -> Any:
    """One fixed-size list for each row, nested for each further dimension."""
    if 0 in matrix.shape[1:]:
        raise ValueError(f"an array of shape {matrix.shape} has empty vectors")
    array = pa.array(matrix.reshape(-1))
    for size in reversed(matrix.shape[1:]):
        array = pa.FixedSizeListArray.from_arrays(array, size)
    return array
