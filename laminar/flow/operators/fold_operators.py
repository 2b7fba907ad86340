"""Keyed operators without time windows: running state with timers and a TTL, and final totals."""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.flow.operators.base import (
    BEGIN_OF_TIME,
    END_OF_TIME,
    Batches,
    Keep,
    Operator,
    remove,
    rows_before,
    times_of,
    timestamps,
)
from laminar.flow.operators.grouping import group, integers, plain, with_column
from laminar.flow.operators.reducers import Reducer, matching, reducer_of
from laminar.flow.steps import Custom, Fold, FoldFunction, Ttl
from laminar.partition.gather import gather_rows
from laminar.shuffle.arrow.codec import batches_of
from laminar.state.keyed_state import KeyedState

LATEST: Final = "#latest"
SCANS_PER_TTL: Final = 8


class Running(Operator):
    """Emits results after every batch."""

    def __init__(self, fold: Fold, watermark: int, keep: Keep) -> None:
        super().__init__(watermark)
        self._reducer = reducer_of(fold, keep)
        self._timer = fold.reduction.timer if isinstance(fold.reduction, Custom) else None
        self._expiry = None if fold.ttl is None else _Expiry(fold.ttl, keep("ttl", fold.by))

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        if self._expiry is not None:
            self._expiry.refresh(batch, self.watermark)
        result = self._reducer.update(batch)
        return () if result is None else batches_of(result)

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        if self._timer is not None:
            yield from self._fire_timers(*self._timer)
        if self._expiry is not None:
            self._expiry.evict(self._reducer, self.watermark)

    def _fire_timers(self, timer: str, callback: FoldFunction) -> Batches:
        state, previous = self._reducer.state, None
        while (due := rows_before(state, timer, self.watermark + 1)).num_rows:
            earliest = integers(due[timer]).min()
            if previous is not None and earliest <= previous:
                raise ConfigError(
                    f"on_timer set {timer!r} to a time that has already fired: set a later time, "
                    "or null for no timer"
                )
            previous = earliest
            state.put(with_column(due, timer, pa.nulls(due.num_rows, due[timer].type)))
            if (result := callback(state, due)) is not None:
                yield from batches_of(result)
            if self.watermark == END_OF_TIME:  # a periodic timer would never stop
                remove(state, rows_before(state, timer, END_OF_TIME))
                return


class _Expiry:
    """Tracks the latest timestamp of each key."""

    def __init__(self, ttl: Ttl, latest: KeyedState) -> None:
        self._ttl = ttl
        self._latest = latest
        self._evicted_to = BEGIN_OF_TIME

    def refresh(self, batch: pa.RecordBatch, watermark: int) -> None:
        ids, first = group(batch, self._latest.by)
        keys = gather_rows(batch.select(self._latest.by), first)
        latest = np.full(len(first), watermark)
        if len(self._latest):
            latest = np.maximum(latest, integers(self._latest.get(keys)[LATEST], watermark))
        np.maximum.at(latest, ids, times_of(batch, self._ttl.column))
        self._latest.put(keys.append_column(LATEST, timestamps(latest)))

    def evict(self, reducer: Reducer, watermark: int) -> None:
        step = max(1, self._ttl.length_us // SCANS_PER_TTL)
        limit = (watermark - self._ttl.length_us) // step * step
        if limit > self._evicted_to:
            self._evicted_to = limit
            expired = remove(self._latest, rows_before(self._latest, LATEST, limit))
            if expired.num_rows:
                reducer.pop(matching(expired.select(self._latest.by)))


class AtEnd(Operator):
    """Emits each key once, when the input ends."""

    def __init__(self, fold: Fold, watermark: int, keep: Keep) -> None:
        super().__init__(watermark)
        self._reducer = reducer_of(fold, keep)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        self._reducer.update(batch)
        return ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        if self.watermark < END_OF_TIME:
            return ()
        return self._reducer.pop(lambda state: plain(state.rows()))
