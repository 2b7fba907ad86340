"""Converts view columns to plain text while their rows are sorted, and back for each block.

Sorted views refer to values all over their buffers, and every block would have to collect its own.
Plain text is sorted with its values, so a block's values are already together.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.partition.gather import (
    bitmap_of,
    buffer_of,
    compact,
    is_short,
    valid_rows,
    value_bytes,
)

EXPANSION_MAX: Final = 4
"""Views that share long values stay views if the text would take this multiple of their memory."""

TEXT_BYTES_MAX: Final = 1 << 30

_CAST: Final[Any] = pc.get_function("cast")
_TO_BINARY: Final = pc.CastOptions(pa.binary())
_TO_VIEW: Final = pc.CastOptions(pa.binary_view())


def without_views(batch: pa.RecordBatch, columns: Sequence[int]) -> pa.RecordBatch:
    """``batch`` with ``binary`` in place of those view ``columns`` that have long values."""
    for index in columns:
        column, field = batch.column(index), batch.schema.field(index)
        if is_short(column):
            batch = batch.set_column(index, field, compact(column))
        elif value_bytes(column) <= min(
            TEXT_BYTES_MAX, EXPANSION_MAX * column.get_total_buffer_size()
        ):
            plain = _CAST.call([column], _TO_BINARY)
            batch = batch.set_column(index, field.with_type(plain.type), plain)
    return batch


def with_views(batch: pa.RecordBatch, schema: pa.Schema, columns: Sequence[int]) -> pa.RecordBatch:
    """Undo :func:`without_views`, with buffers that hold only the values of ``batch``."""
    for index in columns:
        column, field = batch.column(index), schema.field(index)
        own = (
            _as_views(column, field.type) if isinstance(column, pa.BinaryArray) else compact(column)
        )
        if own is not column:
            batch = batch.set_column(index, field, own)
    return batch


def _as_views(column: Any, kind: pa.DataType) -> Any:
    _, offsets, data = column.buffers()
    ends = np.frombuffer(offsets, np.int32, len(column) + 1, 4 * column.offset)
    validity = bitmap_of(valid_rows(column)) if column.null_count else None
    buffers = [validity, buffer_of(ends - ends[0]), data[int(ends[0]) : int(ends[-1])]]
    views = _CAST.call([pa.Array.from_buffers(column.type, len(column), buffers)], _TO_VIEW)
    validity, references, *values = views.buffers()
    return pa.Array.from_buffers(kind, len(column), [validity, references, *filter(None, values)])
