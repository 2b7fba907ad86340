"""The time to live of keyed state.

Invariant: a row finds no state exactly if the watermark at that row is more than the TTL past the
key's previous rows. When the state is evicted makes no difference.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.flow.operators.base import remove, rows_before
from laminar.flow.operators.evolution import EvolvingState
from laminar.flow.operators.grouping import Flags, Groups, Ints, integers, run_starts
from laminar.flow.operators.reducers import Reducer, matching
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, shifted, times_of, timestamps
from laminar.flow.steps import Ttl

LATEST: Final = "#latest"
SCANS_PER_TTL: Final = 8


class Lifetimes(NamedTuple):
    """For each row of a batch, the fate of the state that its key had before it."""

    ends: Ints
    """The last watermark at which that state is alive."""
    expired: Flags


class Expiry:
    """Tracks the latest timestamp of each key of ``reducer``."""

    def __init__(self, ttl: Ttl, latest: EvolvingState, reducer: Reducer) -> None:
        self._ttl = ttl
        self._latest = latest
        self._reducer = reducer
        self._evicted_to = BEGIN_OF_TIME
        self._is_new = len(reducer.state) > 0 and not len(latest)
        """Whether the TTL was added to a job that has keys, whose time to live starts now."""

    def latest(self, keys: pa.RecordBatch) -> Ints:
        """The time of each key's latest row; the end of time if it is unknown."""
        if not len(self._latest):
            return np.full(keys.num_rows, END_OF_TIME)
        return integers(self._latest.get(keys)[LATEST], END_OF_TIME)

    def ends(self, keys: pa.RecordBatch) -> Ints:
        """The last watermark at which the state of each key is alive."""
        return shifted(self.latest(keys), self._ttl.length_us)

    def refresh(
        self, batch: pa.RecordBatch, groups: Groups, watermarks: Ints, *, exact: bool
    ) -> Lifetimes | None:
        """Note new rows. Unless ``exact``, returns None if their keys cannot have expired."""
        ids, first = groups
        keys = groups.keys(batch.select(self._latest.by))
        times = np.maximum(times_of(batch, self._ttl.column), watermarks)
        self._adopt_keys(int(times.min(initial=END_OF_TIME, where=times > BEGIN_OF_TIME)))
        stored = np.full(len(first), BEGIN_OF_TIME)
        known = self._latest.contains(keys)
        if known.any():
            stored = integers(self._latest.get(keys)[LATEST], BEGIN_OF_TIME)
        latest = stored.copy()
        np.maximum.at(latest, ids, times)
        self._latest.put(keys.append_column(LATEST, timestamps(latest)))
        oldest = int(np.where(known, stored, times[first]).min())
        if not exact and oldest + self._ttl.length_us >= int(watermarks[-1]):
            return None
        previous = _previous_maxima(ids, np.maximum(times, stored[ids]))
        previous[first] = np.where(known, stored, END_OF_TIME)
        ends = shifted(previous, self._ttl.length_us)
        return Lifetimes(ends, ends < watermarks)

    def drop(self, keys: pa.RecordBatch) -> None:
        """Drop the reducer's state of these distinct keys."""
        if keys.num_rows:
            self._reducer.pop(matching(keys.select(self._latest.by)))

    def evict(self, watermark: int) -> None:
        """Free the state of expired keys."""
        if watermark == END_OF_TIME:
            self._latest.clear()
            self._reducer.clear()
        self._adopt_keys(watermark)
        step = max(1, self._ttl.length_us // SCANS_PER_TTL)
        limit = (watermark - self._ttl.length_us) // step * step
        if limit > self._evicted_to:
            self._evicted_to = limit
            self.drop(remove(self._latest, rows_before(self._latest, LATEST, limit)))

    def _adopt_keys(self, now: int) -> None:
        if self._is_new and BEGIN_OF_TIME < now < END_OF_TIME:
            self._is_new = False
            for rows in self._reducer.state.batches():
                keys = rows.select(self._latest.by)
                self._latest.put(keys.append_column(LATEST, timestamps(np.full(len(keys), now))))


def _previous_maxima(ids: Ints, values: Ints) -> Ints:
    """The greatest earlier value in the group of each row; arbitrary for a first row."""
    order = np.argsort(ids, kind="stable")
    ids, values = ids[order], values[order]
    if ((values[1:] < values[:-1]) & ~run_starts(ids)[1:]).any():
        distinct, ranks = np.unique(values, return_inverse=True)
        values = distinct[np.maximum.accumulate(ids * len(distinct) + ranks) % len(distinct)]
    previous = np.empty_like(values)
    previous[order] = np.roll(values, 1)
    return previous
