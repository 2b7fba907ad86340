"""Keeps the named index of a pandas frame with its rows.

pandas exports a ``RangeIndex`` as metadata instead of a column, and chooses that index by itself
for evenly spaced integers. The columns of a frame must not depend on its values.
"""

from __future__ import annotations

import sys
from typing import Any

import pyarrow as pa


def _is_pandas(value: object, class_name: str) -> bool:
    """Importing pandas is slow, and another thread may be in the middle of it."""
    return isinstance(value, getattr(sys.modules.get("pandas"), class_name, ()))


def with_named_index(data: Any) -> Any:
    """Pandas data with a named index as a table that has index columns; other data unchanged.

    Raises ``ArrowInvalid`` for a Series whose values are not structs, as its own export does.
    """
    is_series, is_frame = _is_pandas(data, "Series"), _is_pandas(data, "DataFrame")
    if not (is_frame or is_series) or all(name is None for name in data.index.names):
        return data
    if is_frame:
        return pa.Table.from_pandas(data, preserve_index=True)
    table = pa.RecordBatchReader.from_stream(data).read_all()
    index = pa.Table.from_pandas(data.to_frame("rows")[[]], preserve_index=True)
    for level, (name, column) in enumerate(zip(index.column_names, index.columns, strict=True)):
        is_taken = name in table.column_names
        table = table.append_column(f"__index_level_{level}__" if is_taken else name, column)
    return table


def without_undeclared_index(data: Any, declared: pa.Schema | None) -> Any:
    """Drop the ``RangeIndex`` of a frame if the caller's schema has no place for it.

    A schema that pyarrow has derived from the frame mentions a named index only in its metadata.
    That caller expects the index, so it stays, and the missing column is reported.
    """
    if declared is None or not _is_pandas(data, "DataFrame"):
        return data
    if not _is_pandas(data.index, "RangeIndex") or len(declared) != len(data.columns):
        return data
    indexes = (declared.pandas_metadata or {}).get("index_columns", ())
    if any(isinstance(index, dict) and index["name"] is not None for index in indexes):
        return data
    return data.reset_index(drop=True)
