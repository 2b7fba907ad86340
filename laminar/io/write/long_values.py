"""The memory that Arrow's Parquet writer needs for long values, besides the rows. No I/O.

The writer ends a page only after 1,024 values or with a chunk of the column. It copies the page
several times to compress it, and keeps the buffers of the last column until the next row group.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.arrow.row_sizes import bounded_slices, byte_offsets, row_sizes
from laminar.io.memory_budget import PAGE_BYTES, WRITE_BATCH_ROWS
from laminar.io.nested import leaf_arrays, storage
from laminar.support.schema_cache import once_per_schema

ENCODING_COPIES: Final = 6
RETAINED_COPIES: Final = 7
"""Three of the page, and the minimum and maximum of the page and of the column chunk."""

_BINARY_IDS: Final = frozenset(
    kind.id for kind in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
)


def in_pages(rows: pa.Table) -> pa.Table:
    """The same rows without a copy, in chunks that keep every page near its target size."""
    for index in _large_columns(rows, PAGE_BYTES):
        column = rows.column(index)
        chunks = [page for chunk in column.chunks for page in _pages(chunk)]
        if len(chunks) > column.num_chunks:
            rows = rows.set_column(index, rows.field(index), pa.chunked_array(chunks))
    return rows


def retained_bytes(rows: pa.Table) -> int:
    """What an open file keeps of the row group ``rows``; 0 unless a value is larger than a page."""
    if not rows.num_columns:
        return 0
    last = rows.column(rows.num_columns - 1)
    while pa.types.is_struct(last.type) and last.type.num_fields:
        last = last.flatten()[-1]
    return RETAINED_COPIES * _longest_above(last, PAGE_BYTES)


def exceeds(rows: pa.Table, memory_bytes: int) -> bool:
    """Whether a single value takes more than ``memory_bytes`` to encode."""
    most = memory_bytes // ENCODING_COPIES
    return any(_longest_above(rows.column(index), most) for index in _large_columns(rows, most))


def _large_columns(rows: pa.Table, size_bytes: int) -> Iterator[int]:
    if rows.get_total_buffer_size() > size_bytes:
        for index in _columns_that_may_be_long(rows.schema):
            if rows.column(index).get_total_buffer_size() > size_bytes:
                yield index


@once_per_schema
def _columns_that_may_be_long(schema: pa.Schema) -> tuple[int, ...]:
    return tuple(
        index
        for index, kind in enumerate(map(storage, schema.types))
        if kind.num_fields or kind.id in _BINARY_IDS or pa.types.is_fixed_size_binary(kind)
    )


def _pages(chunk: Any) -> list[Any]:
    if _is_narrow(chunk, PAGE_BYTES):
        return [chunk]
    return [page[0] for page in bounded_slices(pa.record_batch([chunk], [""]), PAGE_BYTES)]


def _longest_above(column: Any, size_bytes: int) -> int:
    """The size of the longest value if it exceeds ``size_bytes``, and otherwise 0."""
    longest = 0
    for chunk in column.chunks:
        if not _is_narrow(chunk, size_bytes):
            longest = max(longest, int(row_sizes(pa.record_batch([chunk], [""])).max()))
    return longest if longest > size_bytes else 0


def _is_narrow(chunk: Any, size_bytes: int) -> bool:
    """Whether none of the writer's batches of ``chunk`` exceeds ``size_bytes`` in one leaf.

    Each leaf has pages of its own, so an object with thousands of small fields is narrow.
    """
    if not len(chunk) or chunk.get_total_buffer_size() <= size_bytes or chunk.nbytes <= size_bytes:
        return True
    if pa.types.is_struct(chunk.type):
        fields = map(chunk.field, range(chunk.type.num_fields))
        return all(_is_narrow(field, size_bytes) for field in fields)
    if chunk.type.num_fields and all(leaf.nbytes <= size_bytes for leaf in leaf_arrays([chunk])):
        return True
    edges = np.append(np.arange(0, len(chunk), WRITE_BATCH_ROWS), len(chunk))
    return bool(np.diff(byte_offsets([chunk], edges)).max() <= size_bytes)
