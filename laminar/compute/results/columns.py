"""Converts a result that is a dict of columns. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import Any

import numpy as np
import pyarrow as pa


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
    return pa.array(values)


def _vectors(matrix: Any) -> Any:
    """One fixed-size list for each row, nested for each further dimension."""
    if 0 in matrix.shape[1:]:
        raise ValueError(f"an array of shape {matrix.shape} has empty vectors")
    array = pa.array(matrix.reshape(-1))
    for size in reversed(matrix.shape[1:]):
        array = pa.FixedSizeListArray.from_arrays(array, size)
    return array
