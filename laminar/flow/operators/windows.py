"""Tumbling and hopping windows.

Time is divided into numbered panes of ``every``. Window ``w`` consists of ``length / every`` panes
from pane ``w`` on, and closes when the watermark reaches its end. A row is late when all of its
windows are closed.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError
from laminar.flow.operators.aggregates import Aggregates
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
from laminar.flow.operators.grouping import (
    Ints,
    column,
    expand,
    group,
    integers,
    plain,
    run_starts,
    where,
    with_column,
)
from laminar.flow.operators.reducers import AggregateReducer, reducer_of
from laminar.flow.steps import WINDOW, Fold, Window
from laminar.partition.gather import array_of, gather_rows, valid_rows
from laminar.shuffle.arrow.codec import concat

ROWS: Final = "#rows"
"""The number of input rows in a partial aggregate, needed to count it if it is late."""

HOUR_US: Final = 3600 * 10**6
_REFERENCE_US: Final = 1_735_689_600 * 10**6  # 2025-01-01; changing it moves stored windows
_compute: Any = pc  # pyarrow's stubs lack most of its functions


class Grid:
    """Maps times to pane numbers and back."""

    def __init__(self, window: Window) -> None:
        self.panes = window.length_us // window.every_us
        self._window = window
        self._every = window.every_us
        self._zone = window.timezone
        self._offset = 0
        if self._zone is not None and self._every <= HOUR_US:
            # Daylight saving time does not move these boundaries, and a fixed offset keeps the
            # two occurrences of a repeated hour apart.
            self._offset = int(self._local(np.array([_REFERENCE_US]))[0]) - _REFERENCE_US
            self._zone = None

    def pane(self, times: Ints) -> Ints:
        """The pane that contains each time."""
        if self._zone is None:
            return (times + self._offset if self._offset else times) // self._every
        panes = self._local(times) // self._every
        return panes + (times >= self.start(panes + 1))  # clocks may go back across a boundary

    def start(self, panes: Ints) -> Ints:
        """The time at which each pane starts."""
        local = panes * self._every
        if self._zone is None:
            return local - self._offset if self._offset else local
        options = {"ambiguous": "earliest", "nonexistent": "latest"}
        return integers(_compute.assume_timezone(timestamps(local), self._zone, **options))

    def first_open(self, watermark: int, skip: int = 0) -> int:
        """The start of the earliest window that is open at ``watermark``, or ``skip`` later."""
        if watermark in (BEGIN_OF_TIME, END_OF_TIME):
            return watermark
        return int(self.start(self.pane(np.array([watermark])) - self.panes + 1 + skip)[0])

    def label(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` with the start of each row's pane as ``window``; null without a timestamp."""
        times, original = times_of(batch, self._window.column), column(batch, self._window.column)
        if original.null_count:
            times = np.where(valid_rows(original), times, 0)
        starts = timestamps(self.start(self.pane(times)), self._window.timezone or original.type.tz)
        if original.null_count:
            starts = _compute.if_else(original.is_valid(), starts, None)
        return with_column(batch, WINDOW, starts)

    def _local(self, times: Ints) -> Ints:
        return integers(_compute.local_timestamp(timestamps(times, self._zone)))


def check_timezone(timezone: str, every_us: int) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless windows can be aligned to ``timezone``."""
    if HOUR_US % every_us and every_us % HOUR_US:
        raise ConfigError(
            "windows in a time zone must start at an interval that is a divisor or a multiple of "
            f"one hour, got {every_us / 1e6:g} s"
        )
    try:
        _compute.assume_timezone(timestamps(np.array([_REFERENCE_US])), timezone)
    except (pa.ArrowInvalid, TypeError):
        raise ConfigError(
            f"unknown time zone {timezone!r}: use an IANA name such as 'Europe/Berlin'"
        ) from None


def pane_partials(aggregates: Aggregates, grid: Grid, batch: pa.RecordBatch) -> pa.RecordBatch:
    """Pre-aggregate ``batch`` by key and pane, before the exchange."""
    counting = replace(aggregates, columns=(*aggregates.columns, (ROWS, None, "count")))
    return counting.partial(grid.label(batch))


class Windows(Operator):
    """Keeps state by key and window, adding each row to every open window that contains it."""

    def __init__(self, fold: Fold, window: Window, watermark: int, keep: Keep) -> None:
        super().__init__(watermark)
        self._grid = Grid(window)
        self._reducer = reducer_of(fold, keep)
        self._combined = fold.combined
        self._time = WINDOW if fold.combined else window.column
        self._fired_to = BEGIN_OF_TIME

    @property
    def output_watermark(self) -> int:
        """See :class:`Operator`. A result's event time is the start of its window."""
        return self._grid.first_open(self.watermark)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        batch = self._on_time(batch, self._time, self.output_watermark)
        if batch.num_rows:
            self._add(batch if self._combined else self._grid.label(batch))
        return ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        limit = self.output_watermark
        if limit > self._fired_to:
            self._fired_to = limit
            yield from self._close(limit)

    def _add(self, batch: pa.RecordBatch) -> None:
        self._reducer.update(batch)
        labels = column(batch, WINDOW)
        for back in range(1, self._grid.panes):
            starts = self._grid.start(self._grid.pane(integers(labels)) - back)
            earlier = with_column(batch, WINDOW, timestamps(starts, labels.type.tz))
            earlier = where(earlier, starts >= self.output_watermark)
            if not earlier.num_rows:
                return
            self._reducer.update(earlier)

    def _close(self, limit: int) -> Batches:
        """Emit the windows that start before ``limit``."""
        return map(by_window, self._reducer.pop(partial(rows_before, time=WINDOW, limit=limit)))


class PaneWindows(Windows):
    """Hopping windows of mergeable aggregates: a row updates one pane.

    The inherited per-window state is only filled by checkpoints of Laminar 0.1, which kept no
    panes. It is merged into the results until those windows have closed.
    """

    def __init__(
        self, fold: Fold, aggregates: Aggregates, window: Window, watermark: int, keep: Keep
    ) -> None:
        super().__init__(fold, window, watermark, keep)
        self._aggregates = aggregates
        self._keys = [name for name in fold.by if name != WINDOW]
        self._panes = AggregateReducer(aggregates, keep, "panes", combined=fold.combined)
        self._emitted_to = self.output_watermark

    def _add(self, batch: pa.RecordBatch) -> None:
        self._panes.update(batch)

    def _close(self, limit: int) -> Batches:
        state = self._panes.state
        complete = self._grid.first_open(self.watermark, self._grid.panes - 1)
        panes = rows_before(state, WINDOW, complete)
        closed: Batches = ()
        if panes.num_rows:
            remove(state, where(panes, integers(panes[WINDOW]) < limit))
            closed = self._assemble(panes, self._emitted_to, limit)
        self._emitted_to = limit
        if not len(whole := self._reducer.state):
            return map(self._aggregates.final, closed)
        for partials in closed:
            whole.put(self._aggregates.merge(plain(whole.get(partials)), partials))
        return super()._close(limit)

    def _assemble(self, panes: pa.RecordBatch, start: int, stop: int) -> Batches:
        """The accumulators of the non-empty windows that start in ``[start, stop)``."""
        grid, length = self._grid, self._grid.panes
        ids, numbers = group(panes, self._keys).ids, grid.pane(integers(panes[WINDOW]))
        order = np.lexsort((numbers, ids))
        panes, numbers = gather_rows(panes, order), numbers[order]
        # Put all keys on one axis, a window apart, so that one search finds where windows end.
        gaps = np.minimum(np.diff(numbers, prepend=0), length)
        gaps[run_starts(ids[order])] = length
        axis = np.cumsum(gaps)
        # A pane is the first one of the windows that start after its predecessor.
        low, high = numbers - gaps + 1, numbers + 1
        if start > BEGIN_OF_TIME:
            low = np.maximum(low, grid.pane(np.array([start])))
        if stop < END_OF_TIME:
            high = np.minimum(high, grid.pane(np.array([stop])))
        values = panes.drop_columns(list(self._aggregates.by))
        for first, windows in expand(low, high - low):
            ends = np.searchsorted(axis, (axis - numbers + length).take(first) + windows)
            merged = _merge_ranges(self._aggregates, values, first, ends - first)
            keys = gather_rows(panes.select(self._keys), first)
            labels = timestamps(grid.start(windows), column(panes, WINDOW).type.tz)
            names = [*self._keys, WINDOW, *merged.schema.names]
            yield pa.record_batch([*keys.columns, labels, *merged.columns], names)


def _merge_ranges(
    aggregates: Aggregates, values: pa.RecordBatch, starts: Ints, counts: Ints
) -> pa.RecordBatch:
    """Merge ``counts[i]`` accumulators from row ``starts[i]`` on, for each ``i``.

    A range is split where a segment tree splits it, so overlapping ranges share their parts.
    """
    long = np.flatnonzero(counts > 1)
    if not len(long):
        return gather_rows(values, starts)
    wanted = pa.record_batch([array_of(starts[long]), array_of(counts[long])], ["start", "count"])
    ids, first = group(wanted, ["start", "count"])
    low = starts[long[first]]
    last = low + counts[long[first]] - 1
    shift = np.frexp(low ^ last)[1] - 1  # the highest bit in which the two ends differ
    middle = last >> shift << shift
    halves = _merge_ranges(
        aggregates, values, np.append(low, middle), np.append(middle - low, last + 1 - middle)
    )
    merged = aggregates.merge(halves[: len(low)], halves[len(low) :])
    rows = starts.copy()
    rows[long] = values.num_rows + ids
    return gather_rows(concat([values, merged]), rows)


def by_window(rows: pa.RecordBatch) -> pa.RecordBatch:
    """``rows`` sorted by window, so that each key's results are emitted in time order."""
    return gather_rows(rows, np.argsort(integers(rows[WINDOW]), kind="stable"))
