"""Tumbling and hopping windows.

Time is divided into numbered panes of ``every``. Window ``w`` consists of ``length / every`` panes
from pane ``w`` on, and closes when the watermark reaches its end. A row that has missed a window
fails the job. With ``late=``, it counts in its open windows, and is late if it has none.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.unifying import concat
from laminar.errors import ConfigError
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.base import Batches, Operator, States, remove, rows_before
from laminar.flow.operators.evolution import conformed
from laminar.flow.operators.grouping import (
    BATCH_BYTES_MAX,
    Ints,
    bounded,
    column,
    group,
    integers,
    plain,
    where,
    with_column,
)
from laminar.flow.operators.reducers import AggregateReducer, TopReducer, reducer_of
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, times_of, timestamps
from laminar.flow.operators.zones import HOUR_US, by_rule
from laminar.flow.steps import WINDOW, Fold, Window
from laminar.partition.gather import array_of, gather_rows, valid_rows

ROWS: Final = "#rows"
"""The number of input rows in a partial aggregate, needed to count it if it is late."""

PENDING_ROWS_MAX: Final = 1 << 19
PENDING_BYTES_MAX: Final = 64 << 20
STORED_PARTIALS_MIN: Final = 8192
TOP_PENDING_ROWS_MAX: Final = 1024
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
        starts = integers(_compute.assume_timezone(timestamps(local), self._zone, **options))
        return by_rule(local, starts, self._zone, to_local=False)

    def first_open(self, watermark: int, skip: int = 0) -> int:
        """The start of the earliest window that is open at ``watermark``, or ``skip`` later."""
        if watermark in (BEGIN_OF_TIME, END_OF_TIME):
            return watermark
        return int(self.start(self.pane(np.array([watermark])) - self.panes + 1 + skip)[0])

    def numbers(self, batch: pa.RecordBatch) -> Any:
        """The pane of each row, as an Arrow array; null without a timestamp."""
        times, original = times_of(batch, self._window.column), column(batch, self._window.column)
        if original.null_count:
            times = np.where(valid_rows(original), times, 0)
        return _with_nulls_of(original, array_of(self.pane(times)))

    def labels(self, numbers: Any, batch: pa.RecordBatch) -> Any:
        """The start of each of these panes of ``batch``, as an Arrow array of timestamps."""
        zone = self._window.timezone or column(batch, self._window.column).type.tz
        return _with_nulls_of(numbers, timestamps(self.start(integers(numbers)), zone))

    def label(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` with the start of each row's pane as ``window``."""
        return with_column(batch, WINDOW, self.labels(self.numbers(batch), batch))

    def _local(self, times: Ints) -> Ints:
        local = integers(_compute.local_timestamp(timestamps(times, self._zone)))
        return by_rule(times, local, self._zone or "UTC", to_local=True)


def _with_nulls_of(model: Any, values: Any) -> Any:
    return _compute.if_else(model.is_valid(), values, None) if model.null_count else values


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
            f"timezone: unknown time zone {timezone!r}: use an IANA name such as 'Europe/Berlin'"
        ) from None


def pane_partials(aggregates: Aggregates, grid: Grid, batch: pa.RecordBatch) -> pa.RecordBatch:
    """Pre-aggregate ``batch`` by key and pane, before the exchange."""
    counting = replace(aggregates, columns=(*aggregates.columns, (ROWS, None, "count")))
    if any(source == WINDOW for _, source, _ in aggregates.columns):
        return counting.partial(grid.label(batch))
    # Pane numbers are dense, so they group faster than timestamps.
    partials = counting.partial(with_column(batch, WINDOW, grid.numbers(batch)))
    return with_column(partials, WINDOW, grid.labels(partials[WINDOW], batch))


class Windows(Operator):
    """Keeps state by key and window, adding each row to every open window that contains it."""

    def __init__(self, fold: Fold, window: Window, watermark: int, states: States) -> None:
        super().__init__(watermark)
        self._grid = Grid(window)
        self._reducer = reducer_of(fold, states)
        self._combined = fold.combined
        self._time = WINDOW if fold.combined else window.column
        self._fired_to = BEGIN_OF_TIME
        self._needs_all_windows = fold.late == (None,)
        if isinstance(self._reducer, AggregateReducer) and self._grid.panes == 1:
            # Before a change of the job, this step may have been an AggregateWindows.
            self._partials = states.held("partials-log", WINDOW)
            for partials in self._partials.pop():
                self._reducer.load(partials)

    def output_at(self, watermark: int) -> int:
        """See :class:`Operator`. A result's event time is the start of its window."""
        return self._grid.first_open(watermark)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        skip = self._grid.panes - 1 if self._needs_all_windows else 0
        batch = self._on_time(batch, self._time, self._grid.first_open(self.watermark, skip))
        self._add(batch if self._combined else self._grid.label(batch))
        return ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        limit = self.output_watermark
        if limit > self._fired_to:
            self._fired_to = limit
            yield from bounded(self._close(limit))

    def _deadline(self, time: int) -> int:
        return int(self._grid.start(self._grid.pane(np.array([time])) + 1)[0]) - 1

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


class AggregateWindows(Windows):
    """Aggregates in tumbling windows. Partial ones are buffered before they are merged into state.

    In a backlog most windows close sooner, and never enter it. A checkpoint then stores the buffer.
    """

    _reducer: AggregateReducer

    def __init__(
        self, fold: Fold, aggregates: Aggregates, window: Window, watermark: int, states: States
    ) -> None:
        super().__init__(fold, window, watermark, states)
        self._aggregates = aggregates
        self._schema: pa.Schema | None = None
        self._has_emitted = False
        """Whether a window has closed since the last checkpoint."""

    def flush(self) -> None:
        """See :class:`Operator`."""
        if not self._has_emitted or len(self._partials) < STORED_PARTIALS_MIN:
            self._merge()
        self._has_emitted = False

    def _add(self, batch: pa.RecordBatch) -> None:
        batch = plain(batch)
        if batch.schema != self._schema:
            self._merge()
            self._reducer.update(batch.slice(0, 0))  # validates the columns at once
            self._schema = batch.schema
        self._partials.add(batch)
        if len(self._partials) > PENDING_ROWS_MAX or self._partials.nbytes > PENDING_BYTES_MAX:
            self._merge()

    def _merge(self) -> None:
        if parts := self._partials.pop():
            self._reducer.update(concat(parts))

    def _close(self, limit: int) -> Batches:
        stored = self._reducer.state
        parts = [remove(stored, rows_before(stored, WINDOW, limit))] if len(stored) else []
        parts += [conformed(batch, stored.schema) for batch in self._partials.pop(limit)]
        parts = [part for part in parts if part.num_rows]
        if not parts:
            return ()
        self._has_emitted = True
        totals = self._aggregates.having(stored.schema).combine(concat(parts))
        return [by_window(self._aggregates.final(totals))]


class TopWindows(Windows):
    """Top-N in tumbling windows. A few rows are buffered until a checkpoint needs them in state.

    In a backlog most windows close sooner, and storing their rows costs more than ranking them.
    """

    _reducer: TopReducer

    def __init__(self, fold: Fold, window: Window, watermark: int, states: States) -> None:
        super().__init__(fold, window, watermark, states)
        self._pending: pa.RecordBatch | None = None

    def flush(self) -> None:
        """See :class:`Operator`."""
        if self._pending:
            self._reducer.update(self._pending)
            self._pending = where(self._pending, np.zeros(len(self._pending), np.bool_))

    def _add(self, batch: pa.RecordBatch) -> None:
        batch = plain(batch)
        if self._pending is None or self._pending.schema != batch.schema:
            self.flush()
            self._reducer.update(batch)  # validates each new schema at once
            self._pending = batch.slice(0, 0)
            return
        self._pending = concat([self._pending, batch]) if self._pending else batch
        if len(self._pending) > TOP_PENDING_ROWS_MAX or self._pending.nbytes > BATCH_BYTES_MAX:
            self.flush()

    def _close(self, limit: int) -> Batches:
        if not self._pending:
            return super()._close(limit)
        due = integers(self._pending[WINDOW]) < limit
        rows, self._pending = where(self._pending, due), where(self._pending, ~due)
        if rows:
            if not len(self._reducer.state):
                return [by_window(self._reducer.ranked(rows))]
            self._reducer.update(rows)
        return super()._close(limit)


def by_window(rows: pa.RecordBatch) -> pa.RecordBatch:
    """``rows`` sorted by window, so that each key's results are emitted in time order."""
    starts = integers(rows[WINDOW])
    if (starts[1:] >= starts[:-1]).all():
        return rows
    ids, first = group(rows, [WINDOW])
    ranks = np.argsort(np.argsort(starts[first])).astype(np.min_scalar_type(len(first)))
    return gather_rows(rows, np.argsort(ranks[ids], kind="stable"))  # a radix sort up to 16 bits
