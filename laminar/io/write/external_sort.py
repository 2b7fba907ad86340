"""External merge sort: sorts batches into runs, and merges the runs from disk.

Invariant: merging holds about ``memory_bytes`` of rows, regardless of their number. Rows are never
compared directly: :func:`positions` alone defines the order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.unifying import concat
from laminar.errors import InputError
from laminar.io.nested import leaf_count
from laminar.io.schema import physical_type
from laminar.io.sort_key import SortKey
from laminar.partition.gather import Positions, array_of, gather_rows, no_rows

ARRAYS_MAX: Final = 32_768
"""A merge keeps at most so many arrays of runs, and as many of blocks. Arrow's bookkeeping takes up
to 1 KiB for each, which for thousands of fields is more than their values."""


def check_sortable(schema: pa.Schema, keys: Sequence[SortKey]) -> None:
    """Raise :class:`~laminar.errors.InputError` for a key whose type has no order."""
    for key in keys:
        kind: Any = schema.field(key.column).type
        try:
            positions(pa.record_batch({key.column: no_rows(physical_type(kind))}), [key])
        except (pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
            raise InputError(
                f"column {key.column!r} is {kind}: rows cannot be sorted by it"
            ) from error


def positions(rows: pa.RecordBatch, keys: Sequence[SortKey]) -> Positions:
    """The indices that sort ``rows``; the sort is stable.

    Text is ordered by its UTF-8 bytes, and NaN is greater than all numbers, as in DuckDB and Spark.
    """
    columns: list[Any] = []
    descending: list[bool] = []
    for key in keys:
        column: Any = rows.column(key.column)
        if pa.types.is_dictionary(column.type):
            column = column.dictionary_decode()
        if key.categories:
            column = pc.index_in(column, pa.array(key.categories).cast(column.type))
        if key.nulls_first:  # Arrow sorts nulls last
            columns.append(column.is_valid())
            descending.append(False)
        if key.descending and pa.types.is_floating(column.type):  # Arrow always sorts NaN last
            columns.append(pc.is_nan(column))
            descending.append(True)
        columns.append(column)
        descending.append(key.descending)
    names = [str(place) for place in range(len(columns))]
    order = ["descending" if down else "ascending" for down in descending]
    sort_indices: Any = pc.sort_indices
    found = sort_indices(
        pa.record_batch(columns, names=names), sort_keys=list(zip(names, order, strict=True))
    )
    return np.frombuffer(found.buffers()[1], np.int64, len(found))  # to_numpy loads pandas


def in_order(
    batch: pa.RecordBatch, keys: Sequence[SortKey], rows_max: int
) -> Iterator[pa.RecordBatch]:
    """Sort one batch, and yield its rows in batches of at most ``rows_max``."""
    if not keys:
        yield from (batch.slice(at, rows_max) for at in range(0, batch.num_rows, rows_max))
        return
    order = positions(batch, keys)
    for start in range(0, len(order), rows_max):
        yield gather_rows(batch, order[start : start + rows_max])


def merged(
    runs: Sequence[pa.Table],
    keys: Sequence[SortKey],
    memory_bytes: int,
    release: Callable[[], None],
) -> Iterator[pa.RecordBatch]:
    """Merge sorted runs into sorted batches that share no memory with the runs.

    Runs are read in blocks, in order of their first rows (Knuth's forecasting). Rows before the
    first row of the next block can be emitted, since no unread block has a smaller one. At most one
    block per run stays buffered, and blocks are sized so that these fill half of the memory.
    ``release`` is called whenever the data read from the runs is no longer needed.
    """
    tables_max = max(2, ARRAYS_MAX // leaf_count(runs[0].schema))
    run_at = lru_cache(tables_max)(runs.__getitem__)
    numbers = range(len(runs))
    sizes = [(run.num_rows, run.get_total_buffer_size()) for run in map(run_at, numbers)]
    row_bytes = max(1.0, sum(size for _, size in sizes) / sum(rows for rows, _ in sizes))
    block_rows = max(1, int(memory_bytes / row_bytes) // (2 * len(runs)))
    blocks = [
        (number, start)
        for number, (rows, _) in enumerate(sizes)
        for start in range(0, rows, block_rows)
    ]
    firsts = [
        first for run in map(run_at, numbers) for first in _firsts(run, keys, block_rows, release)
    ]
    order = positions(concat(firsts), keys).tolist()
    held: list[pa.RecordBatch] = []
    held_rows = 0
    for place, block in enumerate(order, start=1):
        if len(held) >= tables_max:
            held = [concat(held)]
        number, start = blocks[block]
        held.append(_copied(run_at(number).slice(start, block_rows)))
        held_rows += held[-1].num_rows
        release()
        if place == len(order):
            yield from in_order(concat(held), keys, held_rows)
        elif held_rows >= 2 * len(runs) * block_rows:
            number, start = blocks[order[place]]
            # The bound goes last, so that the stable sort puts equal rows before it.
            pool = concat([*held, *run_at(number).slice(start, 1).to_batches()])
            found = positions(pool, keys)
            end = int(np.flatnonzero(found == held_rows)[0])
            ready, held = gather_rows(pool, found[:end]), [gather_rows(pool, found[end + 1 :])]
            held_rows -= end
            del pool
            yield ready


def _copied(rows: pa.Table) -> pa.RecordBatch:
    """Copy the rows into one contiguous batch."""
    batches = rows.to_batches()
    return concat([*batches, batches[0].slice(0, 0)])  # one alone would not be copied


def _firsts(
    run: pa.Table, keys: Sequence[SortKey], block_rows: int, release: Callable[[], None]
) -> list[pa.RecordBatch]:
    """The keys of every block's first row."""
    places = array_of(np.arange(0, run.num_rows, block_rows))
    firsts = run.select([key.column for key in keys]).take(places).to_batches()
    release()
    return firsts
