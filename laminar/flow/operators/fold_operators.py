"""Keyed operators without time windows: running state with a TTL, and final totals."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import batches_of
from laminar.flow.operators.base import Batches, Operator, States
from laminar.flow.operators.expiry import Expiry
from laminar.flow.operators.grouping import (
    Flags,
    Ints,
    bounded,
    group,
    joined,
    run_heads,
    run_starts,
    where,
)
from laminar.flow.operators.reducers import DeduplicateReducer, reducer_of
from laminar.flow.operators.times import END_OF_TIME, times_of
from laminar.flow.steps import Fold
from laminar.partition.gather import gather_rows


class Running(Operator):
    """Emits results after every batch."""

    def __init__(self, fold: Fold, watermark: int, states: States) -> None:
        super().__init__(watermark)
        self._reducer = reducer_of(fold, states)
        self._time = fold.time
        self._expiry: Expiry | None = None
        if fold.ttl is not None:
            self._expiry = Expiry(fold.ttl, states.keyed("ttl", fold.by), self._reducer)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        return self._process_between_expiries(batch, np.full(batch.num_rows, self.watermark))

    def process_at(self, batch: pa.RecordBatch, watermarks: Ints) -> Batches:
        """See :class:`Operator`."""
        return joined(self._process_between_expiries(batch, watermarks))

    def judge_late(self, batch: pa.RecordBatch) -> tuple[Flags, Flags]:
        """See :class:`Operator`. A repeated row often has its old timestamp, and does no harm."""
        if not isinstance(self._reducer, DeduplicateReducer) or self._time is None:
            return super().judge_late(batch)
        times, first = times_of(batch, self._time), self._reducer.first_times(batch)
        if self._expiry is None:
            return first == END_OF_TIME, first <= times
        # An unknown key may have expired, and a later row would have extended the key's life.
        is_repeated = (first <= times) & (times <= self._expiry.latest(batch))
        return np.zeros(len(batch), np.bool_), is_repeated

    def may_matter(self, batch: pa.RecordBatch, times: Ints) -> Flags:
        """See :class:`Operator`."""
        if not isinstance(self._reducer, DeduplicateReducer) or self._expiry is not None:
            return super().may_matter(batch, times)
        groups = group(batch, self._reducer.state.by)
        earliest = np.full(len(groups.first), END_OF_TIME)
        np.minimum.at(earliest, groups.ids, times)
        is_earliest: Flags = times == earliest[groups.ids]
        return is_earliest

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        if self._expiry is not None:
            self._expiry.evict(self.watermark)
        return ()

    def _process_between_expiries(self, batch: pa.RecordBatch, watermarks: Ints) -> Batches:
        if self._expiry is None or not batch.num_rows:
            yield from self._update(batch)
            return
        groups = group(batch, self._reducer.state.by)
        lifetimes = self._expiry.refresh(batch, groups, watermarks, exact=False)
        if isinstance(self._reducer, DeduplicateReducer):
            expired = None if lifetimes is None else lifetimes.expired
            yield where(batch, self._reducer.first_rows(batch, groups, expired))
        elif lifetimes is None or not lifetimes.expired.any():
            yield from self._update(batch)
        else:
            counts = _running_counts(groups.ids, lifetimes.expired)
            order = np.argsort(counts, kind="stable")
            for rows in np.split(order, np.flatnonzero(run_starts(counts[order])))[1:]:
                self._expiry.drop(gather_rows(batch, rows[lifetimes.expired[rows]]))
                yield from self._update(gather_rows(batch, rows))

    def _update(self, batch: pa.RecordBatch) -> Batches:
        result = self._reducer.update(batch)
        return () if result is None else batches_of(result)


class AtEnd(Operator):
    """Emits each key once, when the input ends."""

    def __init__(self, fold: Fold, watermark: int, states: States) -> None:
        super().__init__(watermark)
        self._reducer = reducer_of(fold, states)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        self._reducer.update(batch)
        return ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        return bounded(self._reducer.drain()) if self.watermark == END_OF_TIME else ()


def _running_counts(ids: Ints, flags: Flags) -> Ints:
    """For each row, the number of flagged rows of its group up to and including it."""
    order = np.argsort(ids, kind="stable")
    totals, counts = np.cumsum(flags[order]), np.empty(len(ids), np.int64)
    counts[order] = totals - (totals - flags[order])[run_heads(run_starts(ids[order]))]
    return counts
