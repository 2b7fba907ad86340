"""A user's fold with a timer for each key.

Invariant: a key's rows and timers take effect in event-time order, and a timer comes before a row
with the same time. The function may set a timer at any row, so it receives one row per key in each
call, unless the job states a minimum delay.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import batches_of
from laminar.errors import ConfigError
from laminar.flow.operators.base import Batches, States, remove, rows_before
from laminar.flow.operators.expiry import Lifetimes
from laminar.flow.operators.fold_operators import Running
from laminar.flow.operators.grouping import (
    Groups,
    Ints,
    group,
    integers,
    joined,
    plain,
    where,
    with_column,
)
from laminar.flow.operators.times import END_OF_TIME, shifted, times_of
from laminar.flow.steps import Fold, Timer
from laminar.partition.gather import gather_rows, ranges, valid_rows

CALLS_WARNING: Final = 2000
"""With more calls than this for one batch, their overhead limits the job."""

_log = logging.getLogger(__name__)


class TimerFold(Running):
    """Interleaves the calls of the function and of ``on_timer``."""

    def __init__(self, fold: Fold, timer: Timer, watermark: int, states: States) -> None:
        super().__init__(fold, watermark, states)
        self._timer = timer
        self._state = self._reducer.state
        self._warned = False

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """In processing time, all rows of a batch are simultaneous."""
        if batch.num_rows:
            yield from self.fire()
        yield from self._process_between_expiries(batch, np.full(batch.num_rows, self.watermark))

    def process_at(self, batch: pa.RecordBatch, watermarks: Ints) -> Batches:
        """See :class:`.Operator`."""
        return joined(self._interleave(batch, watermarks))

    def fire(self) -> Batches:
        """See :class:`.Operator`."""
        name, previous = self._timer.column, None
        while (due := rows_before(self._state, name, self.watermark + 1)).num_rows:
            previous = self._check_progress(due, previous)
            if self._expiry is not None:
                alive = times_of(due, name) <= self._expiry.ends(due)
                self._expiry.drop(where(due, ~alive))
                due = where(due, alive)
            yield from self._call_on_timer(due)
            if self.watermark == END_OF_TIME:  # a periodic timer would never stop
                remove(self._state, rows_before(self._state, name, END_OF_TIME))
                break
        yield from super().fire()

    def _interleave(self, batch: pa.RecordBatch, times: Ints) -> Batches:
        """Each round takes, of every key, the next rows that no timer can fall between."""
        groups, count = group(batch, self._state.by), batch.num_rows
        lifetimes = Lifetimes(np.full(count, END_OF_TIME), np.zeros(count, np.bool_))
        if self._expiry is not None:
            lifetimes = self._expiry.refresh(batch, groups, times, exact=True) or lifetimes
        if self._timer.min_delay_us and not lifetimes.expired.any():
            rest = yield from self._first_round(batch, groups, times, lifetimes.ends)
            if not len(rest):
                return
            batch, times = gather_rows(batch, rest), times[rest]
            groups = group(batch, self._state.by)
            lifetimes = Lifetimes(lifetimes.ends[rest], lifetimes.expired[rest])
        yield from self._rounds(batch, groups, times, lifetimes)

    def _first_round(
        self, batch: pa.RecordBatch, groups: Groups, times: Ints, ends: Ints
    ) -> Generator[pa.RecordBatch, None, Ints]:
        """A round without a sort, since it is often the only one. Returns the rows left."""
        keys, now = groups.keys(batch.select(self._state.by)), times.take(groups.first)
        timers = yield from self._fire_until(keys, np.minimum(now, ends.take(groups.first)))
        earliest = shifted(now, self._timer.min_delay_us)
        taken = times < np.minimum(timers, earliest).take(groups.ids)
        taken[groups.first] = True
        yield from self._update(where(batch, taken))
        self._check_delay(keys, timers, earliest)
        return np.flatnonzero(~taken)

    def _rounds(
        self, batch: pa.RecordBatch, groups: Groups, times: Ints, lifetimes: Lifetimes
    ) -> Batches:
        count, calls = batch.num_rows, 0
        order = np.argsort(groups.ids, kind="stable")
        codes = groups.ids[order] * (count + 1) + order
        expiries = np.append(np.flatnonzero(lifetimes.expired[order]), count)
        sizes = np.bincount(groups.ids)
        ends = np.cumsum(sizes)
        cursors, all_keys = ends - sizes, batch.select(self._state.by)
        while len(cursors):
            rows = order[cursors]
            keys, now = gather_rows(all_keys, rows), times[rows]
            timers = yield from self._fire_until(keys, np.minimum(now, lifetimes.ends[rows]))
            if self._expiry is not None:
                self._expiry.drop(where(keys, lifetimes.expired[rows]))
                timers[lifetimes.expired[rows]] = END_OF_TIME
            stops = cursors + 1
            if self._timer.min_delay_us:
                earliest = shifted(now, self._timer.min_delay_us)
                beyond = times.searchsorted(np.minimum(timers, earliest))
                stops = codes.searchsorted(groups.ids[rows] * (count + 1) + beyond)
                stops = np.minimum(stops, expiries[expiries.searchsorted(cursors, "right")])
                stops = np.maximum(stops, cursors + 1)
                rows = order[ranges(cursors, stops - cursors)]
            yield from self._update(gather_rows(batch, np.sort(rows)))
            if self._timer.min_delay_us:
                self._check_delay(keys, timers, earliest)
            cursors, ends, calls = stops[stops < ends], ends[stops < ends], calls + 1
        self._warn_of_calls(calls, count)

    def _fire_until(
        self, keys: pa.RecordBatch, limits: Ints
    ) -> Generator[pa.RecordBatch, None, Ints]:
        """Fire the timers of ``keys`` up to their ``limits``; returns the next timer of each."""
        previous = None
        while True:
            rows, timers = self._timers(keys)
            is_due = (timers <= limits) & (timers < END_OF_TIME)
            if not is_due.any():
                return timers
            due = where(rows, is_due)
            previous = self._check_progress(due, previous)
            yield from self._call_on_timer(due)

    def _timers(self, keys: pa.RecordBatch) -> tuple[pa.RecordBatch, Ints]:
        """The state of ``keys``, and their timers; :data:`END_OF_TIME` stands for none."""
        if not len(self._state):
            return keys, np.full(keys.num_rows, END_OF_TIME)
        rows, name = plain(self._state.get(keys)), self._timer.column
        return rows, np.where(valid_rows(rows[name]), times_of(rows, name), END_OF_TIME)

    def _call_on_timer(self, due: pa.RecordBatch) -> Batches:
        if due.num_rows:
            name = self._timer.column
            self._state.put(with_column(due, name, pa.nulls(due.num_rows, due[name].type)))
            if (result := self._timer.callback(self._state, due)) is not None:
                yield from batches_of(result)

    def _check_progress(self, due: pa.RecordBatch, previous: int | None) -> int:
        earliest = int(integers(due[self._timer.column]).min())
        if previous is not None and earliest <= previous:
            raise ConfigError(
                f"on_timer set {self._timer.column!r} to a time that has already fired: set a "
                "later time, or null for no timer"
            )
        return earliest

    def _check_delay(self, keys: pa.RecordBatch, before: Ints, earliest: Ints) -> None:
        timers = self._timers(keys)[1]
        if ((timers != before) & (timers < earliest)).any():
            raise ConfigError(
                f"the fold set {self._timer.column!r} less than "
                f"{self._timer.min_delay_us / 1e6:g} s after the time of its rows: lower min_delay"
            )

    def _warn_of_calls(self, calls: int, rows: int) -> None:
        if calls > CALLS_WARNING and not self._warned and not self._timer.min_delay_us:
            self._warned = True
            _log.warning(
                "a fold with a timer was called %d times for %d rows, because few keys have many "
                "rows: pass the least time from a row to the %r that it sets as min_delay=",
                calls,
                rows,
                self._timer.column,
            )
