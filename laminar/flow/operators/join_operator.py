"""Stream-stream join: pairs of rows with equal keys, found when the later of the two comes. Pure.

The rows of a side are kept under their key and a number, from ``first`` up to ``next``, which a
second state knows for each key. So a batch finds all its partners with two look-ups.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pyarrow_compute

from laminar.errors import ConfigError
from laminar.flow.operators.fold_operators import Keep
from laminar.flow.operators.watermarks import BEGIN_OF_TIME, END_OF_TIME, times_of
from laminar.flow.stream import Join
from laminar.state.keyed_state import kept_values

pc: Any = pyarrow_compute  # its stubs know few kinds of arguments

NUMBER: Final = "#"
FIRST: Final = "#first"
NEXT: Final = "#next"
PAIRS_MAX: Final = 1 << 20
"""Pairs that are made at once; one row with more partners makes them all."""

EVICTIONS: Final = 8
"""Rows are looked over for old ones so many times while one could get old."""

Indices = npt.NDArray[np.int64]


class Joining:
    """Both sides of a join. An :class:`~laminar.flow.operators.fold_operators.Operator`."""

    def __init__(self, join: Join, watermark: int, keep: Keep) -> None:
        self._join = join
        self._watermark = watermark
        left, right = join.times or (None, None)
        self._sides = [Side("left", join.by, left, keep), Side("right", join.by, right, keep)]
        self._evicted_to = BEGIN_OF_TIME
        self.late_rows = 0

    @property
    def output_watermark(self) -> int:
        """See :class:`~laminar.flow.operators.fold_operators.Operator`.

        A pair happens when its left row did.
        """
        if self._watermark in (BEGIN_OF_TIME, END_OF_TIME):
            return self._watermark
        return self._watermark - (self._join.within_us or 0)

    def late(self) -> Iterator[pa.RecordBatch]:
        """See :class:`~laminar.flow.operators.fold_operators.Operator`."""
        return iter(())

    def process(self, side: int, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """See :class:`~laminar.flow.operators.fold_operators.Operator`."""
        batch = self._on_time(side, self._as_kept(batch))
        own, other = self._sides[side], self._sides[1 - side]
        for indices, found in other.partners(batch):
            pair = (batch.take(_array(indices)), found)
            yield from self._joined(*(pair if side == 0 else pair[::-1]))
        own.add(batch)

    def advance(self, watermark: int) -> Iterator[pa.RecordBatch]:
        """See :class:`~laminar.flow.operators.fold_operators.Operator`.

        Forgets the rows whose partners would be late.
        """
        self._watermark = watermark
        within = self._join.within_us
        if within is not None:
            limit = watermark - within if watermark > BEGIN_OF_TIME + within else BEGIN_OF_TIME
            if limit > self._evicted_to + within // EVICTIONS:
                self._evicted_to = limit
                for side in self._sides:
                    side.evict(limit)
        yield from ()

    def _as_kept(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The columns as they come out of the state: either row of a pair may be from there."""
        by = self._join.by
        names = [*by, *(name for name in batch.schema.names if name not in by)]
        return pa.record_batch([kept_values(batch[name]) for name in names], names)

    def _on_time(self, side: int, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The rows that can have partners: with a key, and not late."""
        keep: Any = pa.array(np.ones(batch.num_rows, np.bool_))
        for name in self._join.by:
            keep = pc.and_(keep, batch[name].is_valid())
        if self._join.times is not None:
            times = times_of(batch, self._join.times[side])
            on_time = pc.fill_null(pc.greater_equal(times, self._watermark), False)
            self.late_rows += batch.num_rows - (pc.sum(on_time).as_py() or 0)
            keep = pc.and_(keep, on_time)
        return batch.filter(keep)

    def _joined(self, left: pa.RecordBatch, right: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        if self._join.times is not None and self._join.within_us is not None:
            times = [times_of(*it) for it in zip((left, right), self._join.times, strict=True)]
            near = pc.less_equal(pc.abs(pc.subtract(*times)), self._join.within_us)
            left, right = left.filter(near), right.filter(near)
        if not left.num_rows:
            return
        names, columns = list(left.schema.names), list(left.columns)
        for name, column in zip(right.schema.names, right.columns, strict=True):
            if name not in self._join.by:
                names.append(f"{name}_right" if name in left.schema.names else name)
                columns.append(column)
        yield pa.record_batch(columns, names)


class Side:
    """The rows of one input."""

    def __init__(self, name: str, by: Sequence[str], time: str | None, keep: Keep) -> None:
        self._by = list(by)
        self._time = time
        self.rows = keep(f"{name}-rows", [*by, NUMBER])
        self.counts = keep(f"{name}-counts", by)

    def add(self, batch: pa.RecordBatch) -> None:
        """Keep rows."""
        if not batch.num_rows:
            return
        self._expect(batch.schema)
        keys = pa.table(batch.select(self._by))
        known = self.counts.get(keys)
        numbers = _fill(known[NEXT]) + _ranks(keys)
        kept = pa.table(batch).append_column(NUMBER, pa.array(numbers))
        self.rows.put(kept)
        counts = keys.append_column(FIRST, pa.array(_fill(known[FIRST])))
        counts = counts.append_column(NEXT, pa.array(numbers + 1))
        grouped = counts.group_by(self._by, use_threads=False)
        counted = grouped.aggregate([(FIRST, "min"), (NEXT, "max")])
        self.counts.put(counted.rename_columns([*self._by, FIRST, NEXT]))

    def partners(self, batch: pa.RecordBatch) -> Iterator[tuple[Indices, pa.RecordBatch]]:
        """Rows kept here with the keys of rows in ``batch``, and the indices of those."""
        if not len(self.counts):
            return
        keys = pa.table(batch.select(self._by))
        known = self.counts.get(keys)
        first, after = _fill(known[FIRST]), _fill(known[NEXT])
        ends = np.cumsum(after - first)
        start = 0
        while start < batch.num_rows:
            done = ends[start - 1] if start else 0
            stop = max(start + 1, int(np.searchsorted(ends, done + PAIRS_MAX, "right")))
            span = np.arange(start, stop)
            indices, _, found = self._find(keys, span, first[start:stop], after[start:stop])
            if len(indices):
                yield indices, found.drop_columns([NUMBER]).combine_chunks().to_batches()[0]
            start = stop

    def _find(
        self, keys: pa.Table, span: Indices, first: Indices, after: Indices
    ) -> tuple[Indices, Indices, pa.Table]:
        """The rows of the keys at ``span``: which key each has, its number, and itself."""
        counts = after - first
        indices = np.repeat(span, counts)
        numbers = np.arange(len(indices)) - np.repeat(np.cumsum(counts) - counts - first, counts)
        wanted = keys.take(_array(indices)).append_column(NUMBER, pa.array(numbers))
        found = self.rows.get(wanted)
        if self._time is not None:  # some may have been evicted
            there = found[self._time].is_valid()
            kept = there.to_numpy()
            found, indices, numbers = found.filter(there), indices[kept], numbers[kept]
        return indices, numbers, found

    def evict(self, limit: int) -> None:
        """Forget the rows that happened before ``limit``."""
        if self._time is None or not len(self.rows):
            return
        column = self.rows.schema.field(self._time)
        edge = pa.scalar(limit, pa.timestamp("us", column.type.tz)).cast(column.type, safe=False)
        old = self.rows.scan(pc.field(self._time) < edge)
        if not old.num_rows:
            return
        self.rows.delete(old.select([*self._by, NUMBER]))
        keys = old.select(self._by).group_by(self._by, use_threads=False).aggregate([])
        known = self.counts.get(keys)
        first, after = _fill(known[FIRST]), _fill(known[NEXT])
        left = after.copy()
        indices, numbers, _ = self._find(keys, np.arange(keys.num_rows), first, after)
        np.minimum.at(left, indices, numbers)
        gone = left == after
        self.counts.delete(keys.filter(pa.array(gone)))
        rest = keys.append_column(FIRST, pa.array(left)).append_column(NEXT, pa.array(after))
        self.counts.put(rest.filter(pa.array(~gone)))

    def _expect(self, schema: pa.Schema) -> None:
        reserved = [name for name in (NUMBER, FIRST, NEXT) if name in schema.names]
        if reserved:
            raise ConfigError(f"a join keeps a column {reserved[0]!r} of its own: rename that one")
        self.rows.expect(schema.append(pa.field(NUMBER, pa.int64())))
        keys = [schema.field(name) for name in self._by]
        counts = [pa.field(name, pa.int64()) for name in (FIRST, NEXT)]
        self.counts.expect(pa.schema([*keys, *counts]))


def _fill(column: Any) -> Indices:
    numbers: Indices = pc.fill_null(column, 0).to_numpy()
    return numbers


def _ranks(keys: pa.Table) -> Indices:
    """How many rows with the same key are before each."""
    import polars as pl  # only programs with joins pay for the import

    frame: Any = pl.from_arrow(keys)
    ranks: Indices = (
        frame.select(pl.int_range(pl.len()).over(keys.column_names)).to_series().to_numpy()
    )
    return ranks


def _array(indices: Indices) -> Any:
    return pa.array(indices)
