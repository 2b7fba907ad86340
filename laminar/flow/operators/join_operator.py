"""Stream-stream joins: unbounded, interval and as-of; inner and left.

The event time of a result is that of its left row. A null key matches nothing, as in SQL.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from laminar.arrow.row_sizes import bounded_spans, bytes_bound, least_bytes, row_sizes, sizes_at
from laminar.arrow.unifying import concat
from laminar.errors import ConfigError, SchemaError
from laminar.flow.operators.base import Batches, Operator, States
from laminar.flow.operators.grouping import (
    BATCH_BYTES_MAX,
    Flags,
    Ints,
    column,
    group,
    integers,
    plain,
    run_starts,
    where,
    with_column,
)
from laminar.flow.operators.row_buffer import Match
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, are_finite, times_of
from laminar.flow.steps import Join
from laminar.partition.gather import array_of, gather_rows, valid_rows

LEFT: Final = 0
MATCHED: Final = "#matched"
"""Whether a left row is known to have a match. Otherwise it is looked up again when it expires."""

SCANS_PER_INTERVAL: Final = 8
"""How often state is scanned for expired rows while the watermark advances by ``within``."""


class _Join(Operator):
    """Buffers both inputs and builds output rows."""

    def __init__(self, join: Join, watermark: int, states: States) -> None:
        super().__init__(watermark)
        self._join = join
        left, right = join.times or (None, None)
        self._left = states.buffer("left", left, searched=not join.asof)
        self._right = states.buffer("right", right, searched=True)
        self._null_bytes = sum(least_bytes(field.type) for field in join.right_columns or ())
        """The right columns of an unmatched row: a null tensor is as large as any other."""

    def _accept(self, side: int, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The rows that are not late."""
        if self._join.times is None:
            return batch
        return self._on_time(batch, self._join.times[side], self.watermark)

    def _stored(self, side: int, batch: pa.RecordBatch) -> tuple[pa.RecordBatch, Flags]:
        """The columns to keep, the key first, and which rows have no null in their key."""
        join, names = self._join, batch.schema.names
        if side != LEFT and join.right_columns is not None:
            batch = _cast(batch, join.right_columns)
            names = [*join.right_columns.names, *(join.times or ())[1:]]
        batch = plain(batch.select(list(dict.fromkeys([*join.by, *names]))))
        return batch, np.logical_and.reduce([valid_rows(batch[name]) for name in join.by])

    def _pairs(self, left: pa.RecordBatch, right: pa.RecordBatch) -> pa.RecordBatch:
        names = [name for name in left.schema.names if name != MATCHED or not self._join.left]
        pairs, declared = left.select(names), self._join.right_columns
        right_names = (right.schema if declared is None else declared).names
        for name in right_names:
            if name not in self._join.by:
                label = name
                while name in names and label in (*pairs.schema.names, *right_names):
                    label += "_right"
                pairs = pairs.append_column(label, right[name])
        return pairs

    def _unmatched(self, left: pa.RecordBatch) -> Batches:
        """In a left join, ``left`` with nulls for the right columns."""
        declared = self._join.right_columns
        if self._join.left and declared is not None and left.num_rows:
            for span in bounded_spans(row_sizes(left) + self._null_bytes, BATCH_BYTES_MAX):
                nulls = [pa.nulls(span.stop - span.start, field.type) for field in declared]
                yield self._pairs(left[span], plain(pa.record_batch(nulls, declared.names)))


class IntervalJoin(_Join):
    """Emits a pair when its second row arrives, and an unmatched left row when it expires."""

    def __init__(self, join: Join, watermark: int, states: States) -> None:
        super().__init__(join, watermark, states)
        self._evicted_to = BEGIN_OF_TIME
        if join.within_us is not None:
            self._left.reach_us = self._right.reach_us = join.within_us

    def output_at(self, watermark: int) -> int:
        """See :class:`Operator`."""
        if watermark in (BEGIN_OF_TIME, END_OF_TIME):
            return watermark
        within = self._join.within_us or 0
        return self._expiry(watermark) if self._join.left else watermark - within

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        batch, has_key = self._stored(side, self._accept(side, batch))
        flagged = side == LEFT and self._join.left
        if flagged:
            if MATCHED in batch.schema.names:
                raise ConfigError(f"left joins reserve the column name {MATCHED!r}: rename it")
            yield from self._unmatched(where(batch, ~has_key))
        own, other = (self._left, self._right) if side == LEFT else (self._right, self._left)
        batch = where(batch, has_key)
        times, within = own.instants(batch), self._join.within_us or 0
        matched = np.zeros(batch.num_rows, np.int8)
        batch = own.arranged(batch.append_column(MATCHED, array_of(matched)) if flagged else batch)
        for rows, found in other.between(batch, times.plus(-within), times.plus(within)):
            matched[rows] = 1
            arrived = gather_rows(batch, rows)
            yield self._pairs(arrived, found) if side == LEFT else self._pairs(found, arrived)
        own.add(with_column(batch, MATCHED, array_of(matched)) if flagged else batch)

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        limit, within = self._expiry(self.watermark), self._join.within_us or 0
        if limit <= self._evicted_to:
            return
        self._evicted_to = limit
        if not self._join.left:
            self._left.evict_before(limit)
            self._right.evict_before(limit)
            return
        expired = self._left.pop_before(limit)
        if expired.num_rows:
            expired = where(expired, integers(expired[MATCHED]) == 0)
            times, alone = self._left.instants(expired), np.ones(expired.num_rows, np.bool_)
            for match in self._right.latest(expired, times.plus(-within), times.plus(within)):
                alone[match.keys] = False
            yield from self._unmatched(where(expired, alone))
        self._right.evict_before(max(limit - within, BEGIN_OF_TIME))  # for those lookups

    def _expiry(self, watermark: int) -> int:
        """Rows earlier than this can only match late rows."""
        within = self._join.within_us
        if watermark == END_OF_TIME:
            return END_OF_TIME
        if within is None:
            return BEGIN_OF_TIME
        step = max(1, within // SCANS_PER_INTERVAL)
        return (watermark - within) // step * step


class AsofJoin(_Join):
    """Matches a left row with the latest right row up to its time, once the watermark passes it."""

    _compacted_size = 0

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        on_time = self._accept(side, batch)
        if side == LEFT:
            self._left.add(self._stored(side, on_time)[0])
            return ()
        # A late version has missed the rows that were emitted, but applies to the others.
        times = self._right.times(batch)
        batch, has_key = self._stored(side, batch)
        self._right.add(where(batch, has_key & are_finite(times)))
        return ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        left = self._left.pop_before(self.watermark)
        if left.num_rows:
            yield from self._match(left)
        if len(self._right) > 2 * self._compacted_size:  # amortises the scan
            self._compact()
            self._compacted_size = len(self._right)

    def _match(self, left: pa.RecordBatch) -> Batches:
        times, within = self._left.instants(left), self._join.within_us
        low = None if within is None else times.plus(-within)
        matches = list(self._right.latest(left, low, times))
        numbers, found = np.full((2, left.num_rows), -1)
        for number, match in enumerate(matches):
            numbers[match.keys], found[match.keys] = number, match.rows
        order = np.argsort(times.micros, kind="stable")  # by time, then by arrival
        if not self._join.left or self._join.right_columns is None:
            order = order[numbers[order] >= 0]
        for rows in self._divided(left, order, matches):
            yield self._joined(left, rows, matches, numbers[rows], found[rows])

    def _divided(self, left: pa.RecordBatch, rows: Ints, matches: list[Match]) -> list[Ints]:
        """The ``rows`` of ``left`` in parts that fit into a batch together with their matches."""
        size = bytes_bound(left, rows) + len(rows) * self._null_bytes
        size += sum(bytes_bound(match.stored, match.rows) for match in matches)
        if len(rows) and size <= BATCH_BYTES_MAX:
            return [rows]
        right_sizes = np.full(left.num_rows, self._null_bytes)
        for match in matches:
            right_sizes[match.keys] = sizes_at(match.stored, match.rows)
        sizes = (row_sizes(left) + right_sizes)[rows]
        return [rows[span] for span in bounded_spans(sizes, BATCH_BYTES_MAX)]

    def _joined(
        self, left: pa.RecordBatch, rows: Ints, matches: list[Match], numbers: Ints, found: Ints
    ) -> pa.RecordBatch:
        """The ``rows`` of ``left``, each with a row ``found`` in the match of its number, or -1."""
        parts: list[pa.RecordBatch] = []
        narrow = (numbers + 1).astype(np.min_scalar_type(len(matches)))
        by_match = np.argsort(narrow, kind="stable")  # a radix sort up to 16 bits
        for places in np.split(by_match, np.flatnonzero(run_starts(numbers[by_match]))[1:]):
            number, own = numbers[places[0]], gather_rows(left, rows[places])
            if number < 0:
                parts += self._unmatched(own)
            else:
                right = gather_rows(matches[number].stored, found[places])
                parts.append(self._pairs(own, self._right.layout.arrange(right)))
        if len(parts) == 1:
            return parts[0]
        order = np.empty_like(by_match)
        order[by_match] = np.arange(len(order))
        return gather_rows(concat(parts), order)

    def _compact(self) -> None:
        """Evict the right rows that are superseded, or too old, for every future left row."""
        by = self._join.by
        _, time = self._join.times or ("", "")
        rows = concat([batch.select(list({*by, time})) for batch in self._right.batches()])
        times, keep = times_of(rows, time), np.ones(rows.num_rows, np.bool_)
        passed = np.flatnonzero(times < self.watermark)
        rows = gather_rows(rows, passed)
        ids = group(rows, by).ids
        order = np.lexsort((integers(rows[time]), ids))[::-1]
        keep[passed[order]] = run_starts(ids[order])
        if self._join.within_us is not None:
            keep &= times >= max(self.watermark - self._join.within_us, BEGIN_OF_TIME)
        self._right.retain(keep)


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
