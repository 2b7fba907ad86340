"""Separates a result from memory that it must not share while it waits to be written. Pure.

Arrow wraps a NumPy array or a tensor without a copy, and models often reuse their output buffer.

Invariant: the rows that are written are those that the function returned, whatever it does next.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import pyarrow as pa

from laminar.arrow.codec import copied, size_of
from laminar.arrow.row_sizes import bounded_slices
from laminar.io.memory_budget import BATCH_BYTES_MAX


def detached(result: pa.RecordBatch, given: pa.RecordBatch | None) -> Iterator[pa.RecordBatch]:
    """``result``, with copies of the columns that are not from the input batch ``given``."""
    if result is given or not result.num_rows:
        yield result
        return
    shared: set[int] = set()
    if given is not None and not _is_short_slice(result, given):
        shared = _addresses(given.columns)
    foreign = [
        index for index, column in enumerate(result.columns) if _addresses([column]) - shared
    ]
    if not foreign:
        yield result
        return
    for part in bounded_slices(result, BATCH_BYTES_MAX):
        columns = part.columns
        for index, column in zip(foreign, copied(part.select(foreign)).columns, strict=True):
            columns[index] = column
        yield pa.RecordBatch.from_arrays(columns, schema=result.schema)


def _is_short_slice(result: pa.RecordBatch, given: pa.RecordBatch) -> bool:
    """A short slice of the input would keep all of that in memory."""
    is_short = 2 * result.num_rows < given.num_rows
    return is_short and result.get_total_buffer_size() > 2 * size_of(result)


def _addresses(columns: Sequence[Any]) -> set[int]:
    addresses: set[int] = set()
    for column in columns:
        addresses.update(buffer.address for buffer in column.buffers() if buffer)
    return addresses
