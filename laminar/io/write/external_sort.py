"""External merge sort: sorts batches into runs, and merges the runs from disk.

Invariant: merging holds about ``memory_bytes`` of rows, regardless of their number. Rows are never
compared directly: :func:`positions` alone defines the order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cmp_to_key, lru_cache
from itertools import zip_longest
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.row_sizes import (
    bounded_slices,
    bounded_spans,
    cut_points,
    row_sizes,
    sizes_at,
    total_bytes,
)
from laminar.arrow.unifying import concat
from laminar.errors import InputError
from laminar.io.nested import decoded_array, leaf_count
from laminar.io.schema import physical_type
from laminar.io.sort_key import SortKey
from laminar.partition.gather import Positions, gather_rows, no_rows

ARRAYS_MAX: Final = 32_768
"""A merge keeps at most so many arrays of runs, and as many of blocks. Arrow's bookkeeping takes up
to 1 KiB for each, which for thousands of fields is more than their values."""

COPIED_KEY_BYTES_MAX: Final = 4 << 10
"""Longer first keys of blocks are copied only if they fit into memory: they may be all the data."""


class _Block(NamedTuple):
    """Consecutive rows of a run."""

    run: int
    start: int
    rows: int
    size_bytes: int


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
    directions: list[str] = []
    for key in keys:
        column = decoded_array(rows.column(key.column))
        if key.categories:
            categories = pa.array(key.categories, pa.large_string())
            column = pc.index_in(column.cast(pa.large_string()), categories)
        if key.nulls_first:  # Arrow sorts nulls last
            columns.append(column.is_valid())
            directions.append("ascending")
        if key.descending and pa.types.is_floating(column.type):  # Arrow always sorts NaN last
            columns.append(pc.is_nan(column))
            directions.append("descending")
        columns.append(column)
        directions.append("descending" if key.descending else "ascending")
    names = [str(place) for place in range(len(columns))]
    sort_keys: Any = list(zip(names, directions, strict=True))
    found: Any = pc.sort_indices(pa.record_batch(columns, names=names), sort_keys=sort_keys)
    return np.frombuffer(found.buffers()[1], np.int64, len(found))  # to_numpy loads pandas


def in_order(
    batch: pa.RecordBatch, keys: Sequence[SortKey], bytes_max: int
) -> Iterator[pa.RecordBatch]:
    """Sort one batch, and yield its rows in batches of at most ``bytes_max``, or of one row."""
    if not keys:
        yield from bounded_slices(batch, bytes_max)
        return
    order = positions(batch, keys)
    if total_bytes(batch) <= bytes_max:
        yield gather_rows(batch, order)
        return
    for span in bounded_spans(row_sizes(batch).take(order), bytes_max):
        yield gather_rows(batch, order[span])


def merged(
    runs: Sequence[pa.Table],
    keys: Sequence[SortKey],
    memory_bytes: int,
    release: Callable[[], None],
) -> Iterator[pa.RecordBatch]:
    """Merge sorted runs into sorted batches that share no memory with the runs.

    Runs are read in blocks, in order of their first rows (Knuth's forecasting). Rows before the
    first row of the next block can be emitted, since no unread block has a smaller one. At most one
    block per run stays buffered, and blocks are sized so that these fill half of the memory. A
    larger row is a block by itself, and never stays.
    ``release`` is called whenever the data read from the runs is no longer needed.
    """
    tables_max = max(2, ARRAYS_MAX // leaf_count(runs[0].schema))
    run_at = lru_cache(tables_max)(runs.__getitem__)
    blocks: list[_Block] = []
    firsts: list[pa.RecordBatch] = []
    block_bytes_max = memory_bytes // (2 * len(runs))
    for number in range(len(runs)):
        run_blocks, first_keys = _blocks(number, run_at(number), keys, block_bytes_max, release)
        blocks += run_blocks
        firsts += first_keys
    blocks = [blocks[index] for index in _order(firsts, keys, memory_bytes, release)]
    del firsts
    held: list[pa.RecordBatch] = []
    held_bytes = 0
    for block, following in zip_longest(blocks, blocks[1:]):
        if len(held) >= tables_max:
            held = [concat(held)]
        held.append(_copied(run_at(block.run).slice(block.start, block.rows)))
        held_bytes += block.size_bytes
        release()
        if following is None:
            pool, held = concat(held), []
            yield gather_rows(pool, positions(pool, keys))
        elif held_bytes + following.size_bytes > memory_bytes:
            # The bound goes last, so that the stable sort puts equal rows before it.
            held += run_at(following.run).slice(following.start, 1).to_batches()
            pool, held = concat(held), []
            found = positions(pool, keys)
            end = int(np.flatnonzero(found == len(pool) - 1)[0])
            ready, held = gather_rows(pool, found[:end]), [gather_rows(pool, found[end + 1 :])]
            held_bytes = total_bytes(held[0])
            del pool
            yield ready
            del ready


def _order(
    firsts: list[pa.RecordBatch],
    keys: Sequence[SortKey],
    memory_bytes: int,
    release: Callable[[], None],
) -> list[int]:
    """The :func:`positions` of first keys. Long ones beyond the memory are compared in pairs."""
    long_bytes = 0
    for place, batch in enumerate(firsts):
        if (size := total_bytes(batch)) > COPIED_KEY_BYTES_MAX * len(batch):
            long_bytes += size
            if long_bytes <= memory_bytes:  # one at a time: each read maps the pages around it
                firsts[place] = _copied(pa.Table.from_batches([batch]))
            release()
    if long_bytes <= memory_bytes:
        return list(positions(concat(firsts), keys).tolist())
    rows = [(batch, row) for batch in firsts for row in range(len(batch))]

    def compare(left: int, right: int) -> int:
        """``sorted`` asks only whether ``left`` is less. If so, a stable sort swaps the pair."""
        pair = [batch.slice(row, 1) for batch, row in (rows[right], rows[left])]
        copied = concat(pair)
        release()
        return -1 if positions(copied, keys)[0] else 0

    return sorted(range(len(rows)), key=cmp_to_key(compare))


def _copied(rows: pa.Table) -> pa.RecordBatch:
    """Copy the rows into one contiguous batch."""
    batches = rows.to_batches()
    return concat([*batches, batches[0].slice(0, 0)])  # one alone would not be copied


def _blocks(
    number: int, run: pa.Table, keys: Sequence[SortKey], bytes_max: int, release: Callable[[], None]
) -> tuple[list[_Block], list[pa.RecordBatch]]:
    """The blocks of a run, and the keys of their first rows."""
    blocks: list[_Block] = []
    firsts: list[pa.RecordBatch] = []
    offset = 0
    for batch in filter(len, run.to_batches()):
        edges, offsets = cut_points(batch, bytes_max)
        starts = []
        for span in bounded_spans(np.diff(offsets), bytes_max):
            start, stop = int(edges[span.start]), int(edges[span.stop])
            size = int(offsets[span.stop] - offsets[span.start])
            blocks.append(_Block(number, offset + start, stop - start, size))
            starts.append(start)
        of_keys = batch.select([key.column for key in keys])
        if sizes_at(of_keys, np.array(starts)).mean() > COPIED_KEY_BYTES_MAX:
            firsts += [of_keys.slice(start, 1) for start in starts]
        else:
            firsts.append(gather_rows(of_keys, np.array(starts)))
        offset += len(batch)
        release()
    return blocks, firsts
