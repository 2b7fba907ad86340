"""The memory that Arrow's Parquet writer needs for long values, besides the rows. No I/O.

It ends a page only after a number of rows, copies the page several times to compress it, and keeps
the buffers of the last column until the next row group begins.
"""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.memory_budget import MIB, PAGE_BYTES
from laminar.io.nested import leaf_arrays, leaves, storage

WRITE_BATCH_ROWS: Final = 1024
"""Arrow's default for the rows after which the size of a page is checked."""

LARGE_PAGE_BYTES: Final = 4 * MIB
ENCODING_COPIES: Final = 6
RETAINED_COPIES: Final = 3

_BINARY_IDS: Final = frozenset(
    kind.id for kind in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
)


def write_batch_rows(rows: pa.Table) -> int:
    """The ``write_batch_size`` that keeps the pages of the last column near their target size."""
    size = _last_column_bytes(rows)
    return (
        max(1, min(WRITE_BATCH_ROWS, PAGE_BYTES * len(rows) // size)) if size else WRITE_BATCH_ROWS
    )


def retained_bytes(rows: pa.Table, batch_rows: int) -> int:
    """What an open file keeps of the row group ``rows``; 0 unless its pages are large."""
    size = _last_column_bytes(rows)
    if size <= LARGE_PAGE_BYTES:
        return 0
    page = max(size * min(batch_rows, len(rows)) // len(rows), _longest(rows.columns[-1]))
    return RETAINED_COPIES * page if page > LARGE_PAGE_BYTES else 0


def exceeds(rows: pa.Table, memory_bytes: int) -> bool:
    """Whether a single value takes more than ``memory_bytes`` to encode."""
    most = memory_bytes // ENCODING_COPIES
    columns = (
        rows.column(index)
        for index, kind in enumerate(map(storage, rows.schema.types))
        if kind.num_fields or kind.id in _BINARY_IDS
    )
    return any(column.nbytes > most and _longest(column) > most for column in columns)


def in_small_chunks(rows: pa.Table) -> pa.Table:
    """The same rows without a copy, in chunks that let a page end after each long value."""
    pending, chunks = rows.to_batches()[::-1], []
    while pending:
        batch = pending.pop()
        if (half := len(batch) // 2) and batch.nbytes > LARGE_PAGE_BYTES:
            pending += batch.slice(half), batch.slice(0, half)
        else:
            chunks.append(batch)
    return pa.Table.from_batches(chunks, rows.schema)


def _last_column_bytes(rows: pa.Table) -> int:
    last = rows.column(rows.num_columns - 1) if rows.num_columns and len(rows) else None
    return last.nbytes if last is not None and last.get_total_buffer_size() > PAGE_BYTES else 0


def _longest(column: Any) -> int:
    """The length of the longest string or binary value, also within lists and structs."""
    kinds = (storage(leaf.type) for leaf in leaves([pa.field("", column.type)]))
    if not any(kind.id in _BINARY_IDS for kind in kinds):
        return 0
    arrays = [array for array in leaf_arrays(column.chunks) if array.type.id in _BINARY_IDS]
    return max((pc.max(pc.binary_length(array)).as_py() or 0 for array in arrays), default=0)
