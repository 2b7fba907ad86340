"""Keeps the named index of a pandas frame with its rows.

pandas exports a ``RangeIndex`` as metadata instead of a column, and chooses that index by itself
for evenly spaced integers. The columns of a frame must not depend on its values.
"""

from __future__ import annotations

import logging
from functools import lru_cache
from typing import Any

import pyarrow as pa

from laminar.support.libraries import is_instance

_log = logging.getLogger(__name__)


def with_named_index(data: Any) -> Any:
    """Pandas data with a named index as a table that has index columns; other data unchanged.

    Raises ``ArrowInvalid`` for a Series whose values are not structs, as its own export does.
    """
    is_series = is_instance(data, "pandas", "Series")
    is_frame = is_instance(data, "pandas", "DataFrame")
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
    """Pandas' own export of ``data``, if the caller's schema has just its columns; else ``data``.

    That export, like ``Schema.from_pandas``, omits a ``RangeIndex`` and any index of a Series. A
    note says that the named index is dropped.
    """
    is_frame = is_instance(data, "pandas", "DataFrame")
    if declared is None or not (is_frame or is_instance(data, "pandas", "Series")):
        return data
    names = [name for name in data.index.names if name is not None]
    if not names or (is_frame and len(declared) >= len(data.columns) + data.index.nlevels):
        return data
    exported = pa.RecordBatchReader.from_stream(data)
    if len(exported.schema) != len(declared):
        return data
    dropped = [name for name in names if str(name) not in declared.names]
    _note_dropped_index(", ".join(map(repr, dropped or names)))
    return exported.read_all()


@lru_cache(maxsize=64)  # one note, however many frames follow
def _note_dropped_index(names: str) -> None:
    _log.warning(
        "the pandas index %s is dropped, because the schema has no column for it: to keep it, "
        "derive the schema with preserve_index=True",
        names,
    )
