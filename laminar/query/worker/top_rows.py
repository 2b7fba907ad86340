"""Drops the rows that cannot be among the top rows of their group, before they are shuffled.

DataFusion's operator for this cannot be serialized, and keeps a heap for every group. Here, rows
are ranked in *chunks* of bounded size, and only if the sizes of the groups promise a saving.

Invariant: a row is dropped only if its rank within its chunk exceeds the limit.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.types as pat

from laminar.arrow.codec import size_of
from laminar.partition.gather import array_of, gather_rows
from laminar.query.plan.operators import TopRows
from laminar.query.worker.ranges import total_order

CHUNK_ROWS: Final = 1 << 18

KEPT_SHARE_MAX: Final = 0.25
"""Ranking a chunk pays only if at most this share of its rows remains."""

BACKOFF_FACTOR: Final = 8
"""After each chunk that does not pay, this many times more batches pass unranked."""

_RANKED_TYPES: Final = (
    *(pat.is_integer, pat.is_floating, pat.is_decimal128, pat.is_decimal256, pat.is_boolean),
    *(pat.is_date, pat.is_time, pat.is_timestamp, pat.is_duration),
    *(pat.is_string, pat.is_large_string, pat.is_string_view),
    *(pat.is_binary, pat.is_large_binary, pat.is_binary_view),
)


def can_rank(top: TopRows, schema: pa.Schema) -> bool:
    """Whether pyarrow compares all keys of ``top`` as DataFusion does."""
    positions = [*top.groups, *(key.position for key in top.order)]
    key_types = [schema.field(position).type for position in positions]
    return all(any(is_type(key_type) for is_type in _RANKED_TYPES) for key_type in key_types)


def top_rows(
    batches: Iterator[pa.RecordBatch], top: TopRows, chunk_bytes: int
) -> Iterator[pa.RecordBatch]:
    """Yield the rows that may be needed, in their order. Holds about ``chunk_bytes`` at a time."""
    backoff = 1
    while chunk := _next_chunk(batches, chunk_bytes):
        is_kept = _choose_rows(chunk, top)
        start = 0
        for batch in chunk:
            rows = np.flatnonzero(is_kept[start : start + len(batch)])
            start += len(batch)
            if len(rows):
                yield batch if len(rows) == len(batch) else gather_rows(batch, rows)
        if is_kept.mean() > KEPT_SHARE_MAX:
            backoff *= BACKOFF_FACTOR
            yield from islice(batches, backoff * len(chunk))


def _next_chunk(batches: Iterator[pa.RecordBatch], bytes_max: int) -> list[pa.RecordBatch]:
    chunk = []
    rows = 0
    size_bytes = 0
    for batch in batches:
        chunk.append(batch)
        rows += len(batch)
        size_bytes += size_of(batch)
        if rows >= CHUNK_ROWS or size_bytes >= bytes_max:
            break
    return chunk


def _choose_rows(chunk: Sequence[pa.RecordBatch], top: TopRows) -> Any:
    """Return a NumPy mask of the rows to keep."""
    row_count = sum(map(len, chunk))
    groups = _number_groups([_key(chunk, position) for position in top.groups], row_count)
    kept_min = np.minimum(np.bincount(groups), top.limit).sum()
    if kept_min > KEPT_SHARE_MAX * row_count:
        return np.ones(row_count, bool)

    keys = [_key(chunk, key.position) for key in top.order]
    rows = np.arange(row_count)
    if keys:
        # With this stride, the sample and the rows that it leaves are about equally many.
        sample = rows[:: math.isqrt(row_count // kept_min)]
        rows = _rows_within_bounds(sample, groups, keys, top)
    rows, ranks = _rank(rows, groups, keys, top)
    is_kept = np.zeros(row_count, bool)
    is_kept[rows[ranks <= top.limit]] = True
    return is_kept


def _key(chunk: Sequence[pa.RecordBatch], position: int) -> Any:
    column = pa.concat_arrays([batch.column(position) for batch in chunk])
    return total_order(column) if pat.is_floating(column.type) else column


def _number_groups(keys: Sequence[Any], row_count: int) -> Any:
    """Number the distinct combinations of ``keys``, and return the number of each row."""
    groups: Any = np.zeros(row_count, np.int64)
    for index, key in enumerate(keys):
        encoded = key.dictionary_encode(null_encoding="encode")
        groups = groups * len(encoded.dictionary) + np.from_dlpack(encoded.indices)
        if index > 0:
            groups = _number_groups([array_of(groups)], row_count)
    return groups


def _rows_within_bounds(sample: Any, groups: Any, keys: Sequence[Any], top: TopRows) -> Any:
    """Omit the rows whose first key follows that of a sampled row whose rank reaches the limit."""
    counted = top._replace(function="row_number") if top.function == "rank" else top
    sample, ranks = _rank(sample, groups, keys, counted)
    last_rows = sample[ranks == top.limit]
    last_by_group = np.full(groups.max() + 1, -1)
    last_by_group[groups[last_rows]] = last_rows
    bound_rows = last_by_group[groups]
    key = keys[0]
    bounds = key.take(array_of(np.maximum(bound_rows, 0)))
    follows = _to_mask((pc.less if top.order[0].is_descending else pc.greater)(key, bounds))
    if key.null_count:
        null, valid = (bounds, key) if top.order[0].nulls_first else (key, bounds)
        follows |= _to_mask(null.is_null()) & _to_mask(valid.is_valid())
    return np.flatnonzero(~follows | (bound_rows < 0))


def _rank(rows: Any, groups: Any, keys: Sequence[Any], top: TopRows) -> tuple[Any, Any]:
    """Sort the positions ``rows`` by group and keys. Returns them, and their ranks."""
    columns: list[tuple[Any, bool]] = [(array_of(groups[rows]), False)]
    for values, key in zip(keys, top.order, strict=True):
        column = values.take(array_of(np.ascontiguousarray(rows)))
        if column.null_count:  # places the nulls, and separates them from their neighbours
            columns.append((column.is_null(), key.nulls_first))
        columns.append((column, key.is_descending))
    names = list(map(str, range(len(columns))))
    table = pa.RecordBatch.from_arrays([column for column, _ in columns], names)
    directions: Any = ["descending" if descends else "ascending" for _, descends in columns]
    order: Any = pc.sort_indices(table, list(zip(names, directions, strict=True)))
    rows = rows[np.from_dlpack(order)]

    positions = np.arange(len(rows))
    starts_group = np.diff(groups[rows], prepend=-1) != 0
    counts = positions
    if top.function != "row_number":
        starts_peers = starts_group.copy()
        for column in table.take(order).columns[1:]:
            starts_peers[1:] |= _to_mask(pc.not_equal(column[1:], column[:-1]))
        if top.function == "rank":
            counts = np.maximum.accumulate(positions * starts_peers)
        else:
            counts = np.cumsum(starts_peers)
    group_starts = np.maximum.accumulate(positions * starts_group)
    return rows, counts - counts[group_starts] + 1


def _to_mask(flags: Any) -> Any:
    """Convert Arrow booleans to NumPy's, with false for null. ``to_numpy`` would import pandas."""
    known: Any = pc.and_kleene(flags, flags.is_valid())
    return np.from_dlpack(known.cast(pa.uint8())).astype(bool)
