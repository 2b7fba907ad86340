"""Stream-stream joins: unbounded, interval and as-of; inner and left.

The event time of a result is that of its left row. A null key matches nothing, as in SQL.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import SchemaError
from laminar.flow.operators.base import BEGIN_OF_TIME, END_OF_TIME, Batches, Keep, Operator
from laminar.flow.operators.grouping import (
    Flags,
    column,
    group,
    integers,
    plain,
    run_starts,
    where,
    with_column,
)
from laminar.flow.operators.row_buffer import NUMBER, RowBuffer
from laminar.flow.steps import Join
from laminar.partition.gather import array_of, gather_rows, valid_rows
from laminar.shuffle.arrow.codec import concat

LEFT: Final = 0
MATCHED: Final = "#matched"
SCANS_PER_INTERVAL: Final = 8
"""How often state is scanned for expired rows while the watermark advances by ``within``."""


class _Join(Operator):
    """Buffers both inputs and builds output rows."""

    def __init__(self, join: Join, watermark: int, keep: Keep) -> None:
        super().__init__(watermark)
        self._join = join
        left, right = join.times or (None, None)
        self._left = RowBuffer("left", join.by, left, keep)
        self._right = RowBuffer("right", join.by, right, keep)

    def _accept(self, side: int, batch: pa.RecordBatch) -> tuple[pa.RecordBatch, Flags]:
        """The rows that are not late, with the key columns first, and which have no null key."""
        join = self._join
        if join.times is not None:
            batch = self._on_time(batch, join.times[side], self.watermark)
        names = batch.schema.names
        if side != LEFT and join.right_columns is not None:
            batch = _cast(batch, join.right_columns)
            names = [*join.right_columns.names, *(join.times or ())[1:]]
        batch = plain(batch.select(list(dict.fromkeys([*join.by, *names]))))
        return batch, np.logical_and.reduce([valid_rows(batch[name]) for name in join.by])

    def _pairs(self, left: pa.RecordBatch, right: pa.RecordBatch) -> pa.RecordBatch:
        internal = (NUMBER, MATCHED) if self._join.left else (NUMBER,)
        names = [name for name in left.schema.names if name not in internal]
        pairs, declared = left.select(names), self._join.right_columns
        right_names = (right.schema if declared is None else declared).names
        for name in right_names:
            if name not in (*self._join.by, NUMBER):
                label = name
                while name in names and label in (*pairs.schema.names, *right_names):
                    label += "_right"
                pairs = pairs.append_column(label, right[name])
        return pairs

    def _unmatched(self, left: pa.RecordBatch) -> Batches:
        """In a left join, ``left`` with nulls for the right columns."""
        declared = self._join.right_columns
        if self._join.left and declared is not None and left.num_rows:
            nulls = [pa.nulls(left.num_rows, field.type) for field in declared]
            yield self._pairs(left, plain(pa.record_batch(nulls, declared.names)))


class IntervalJoin(_Join):
    """Emits a pair when its second row arrives, and an unmatched left row when it expires."""

    _evicted_to = BEGIN_OF_TIME

    @property
    def output_watermark(self) -> int:
        """See :class:`Operator`."""
        if self.watermark in (BEGIN_OF_TIME, END_OF_TIME):
            return self.watermark
        return self._expiry() if self._join.left else self.watermark - (self._join.within_us or 0)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        batch, has_key = self._accept(side, batch)
        if side == LEFT:
            yield from self._unmatched(where(batch, ~has_key))
        batch = where(batch, has_key)
        own, other = (self._left, self._right) if side == LEFT else (self._right, self._left)
        times, within = own.times(batch), self._join.within_us or 0
        matched = np.zeros(batch.num_rows, np.int8)
        for rows, found in other.between(batch, times - within, times + within):
            if side == LEFT:
                matched[rows] = 1
                yield self._pairs(gather_rows(batch, rows), found)
            else:
                self._mark_matched(found)
                yield self._pairs(found, gather_rows(batch, rows))
        if side == LEFT and self._join.left:
            batch = batch.append_column(MATCHED, array_of(matched))
        own.add(batch)

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        limit = self._expiry()
        if limit > self._evicted_to:
            self._evicted_to = limit
            self._right.pop_before(limit)
            expired = self._left.pop_before(limit)
            if self._join.left and expired.num_rows:
                yield from self._unmatched(where(expired, integers(expired[MATCHED]) == 0))

    def _expiry(self) -> int:
        """Rows earlier than this can only match late rows."""
        within = self._join.within_us
        if self.watermark == END_OF_TIME:
            return END_OF_TIME
        if within is None:
            return BEGIN_OF_TIME
        step = max(1, within // SCANS_PER_INTERVAL)
        return (self.watermark - within) // step * step

    def _mark_matched(self, left: pa.RecordBatch) -> None:
        if self._join.left and (new := where(left, integers(left[MATCHED]) == 0)).num_rows:
            self._left.state.put(with_column(new, MATCHED, array_of(np.ones(len(new), np.int8))))


class AsofJoin(_Join):
    """Matches a left row with the latest right row up to its time, once the watermark passes it."""

    _compacted_size = 0

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        batch, has_key = self._accept(side, batch)
        if side == LEFT:
            self._left.add(batch)
        else:
            self._right.add(where(batch, has_key))
        return ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        left = self._left.pop_before(self.watermark)
        if left.num_rows:
            yield from self._match(left)
        if len(self._right.state) > 2 * self._compacted_size:  # amortises the scan
            self._compact()
            self._compacted_size = len(self._right.state)

    def _match(self, left: pa.RecordBatch) -> Batches:
        times, within = self._left.times(left), self._join.within_us
        low = np.full(len(times), BEGIN_OF_TIME) if within is None else times - within
        matched, parts = np.zeros(len(times), np.bool_), []
        for rows, found in self._right.latest(left, low, times):
            matched[rows] = True
            parts.append(self._pairs(gather_rows(left, rows), found))
        parts += self._unmatched(where(left, ~matched))
        if parts:
            results = concat(parts)
            yield gather_rows(results, np.argsort(self._left.times(results), kind="stable"))

    def _compact(self) -> None:
        """Evict the right rows that are superseded, or too old, for every future left row."""
        rows = self._right.before(self.watermark)
        if rows.num_rows:
            ids, times = group(rows, self._join.by).ids, self._right.times(rows)
            order = np.lexsort((times, ids))[::-1]
            obsolete = ~run_starts(ids[order])
            if self._join.within_us is not None:
                obsolete |= times[order] < self.watermark - self._join.within_us
            self._right.evict(gather_rows(rows, order[obsolete]))


def _cast(batch: pa.RecordBatch, declared: pa.Schema) -> pa.RecordBatch:
    for field in declared:
        values = column(batch, field.name)
        try:
            batch = with_column(batch, field.name, values.cast(field.type))
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
            raise SchemaError(
                f"right_columns declares {field.name!r} as {field.type}, but the right stream has "
                f"{values.type}: correct the declaration, or convert it in a map() ({error})"
            ) from None
    return batch
