"""Hopping windows of mergeable aggregates: a row updates one pane, and windows merge panes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.arrow.unifying import concat
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.base import Batches, States, remove, rows_before
from laminar.flow.operators.evolution import conformed
from laminar.flow.operators.grouping import (
    Ints,
    column,
    expand,
    gather_spans,
    group,
    integers,
    plain,
    run_starts,
    where,
)
from laminar.flow.operators.ranking import Ranking
from laminar.flow.operators.reducers import AggregateReducer
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME, timestamps
from laminar.flow.operators.windows import PENDING_BYTES_MAX, PENDING_ROWS_MAX, ROWS, Windows
from laminar.flow.steps import WINDOW, Fold, Window
from laminar.partition.gather import array_of, gather_rows

PENDING_BATCHES_MAX: Final = 256


class PaneWindows(Windows):
    """Keeps accumulators by key and pane. Only a migration uses the inherited per-window state."""

    def __init__(
        self, fold: Fold, aggregates: Aggregates, window: Window, watermark: int, states: States
    ) -> None:
        super().__init__(fold, window, watermark, states)
        self.ranking: Ranking | None = None
        """A ranking by window that is the only consumer; results it would drop can be skipped."""
        self._aggregates = aggregates
        self._keys = list(fold.by[:-1])
        self._panes = AggregateReducer(aggregates, states, "panes", combined=True)
        self._pending_bytes = 0
        self._pending: list[pa.RecordBatch] = []
        """Partial aggregates not yet in state. In a backlog, most expire before a checkpoint."""
        self._emitted_to = self.output_watermark

    def flush(self) -> None:
        """See :class:`~laminar.flow.operators.base.Operator`."""
        if any(map(len, self._pending)):
            self._panes.update(concat(self._pending))
        self._pending, self._pending_bytes = [], 0

    def _add(self, batch: pa.RecordBatch) -> None:
        partials = batch.drop_columns([ROWS]) if self._combined else self._aggregates.partial(batch)
        partials = plain(partials)
        self._panes.state.widen(partials.schema)
        if len(self._reducer.state):
            self._reducer.state.widen(partials.schema)
        self._pending.append(conformed(partials, self._panes.state.schema))
        rows = sum(map(len, self._pending))
        self._pending_bytes += partials.nbytes
        is_large = rows > PENDING_ROWS_MAX or self._pending_bytes > PENDING_BYTES_MAX
        if is_large or len(self._pending) > PENDING_BATCHES_MAX:
            self.flush()

    def _close(self, limit: int) -> Batches:
        start, self._emitted_to = self._emitted_to, limit
        parts = self._take_panes(limit)
        closed = self._assemble(concat(parts), start, limit) if parts else ()
        if len(self._reducer.state):
            return self._close_migrated_windows(closed, limit)
        return map(self._aggregates.final, closed)

    def _close_migrated_windows(self, closed: Iterable[pa.RecordBatch], limit: int) -> Batches:
        """Merge ``closed`` into the windows of a checkpoint of Laminar 0.1, which kept no panes."""
        whole = self._reducer.state
        for partials in closed:
            whole.widen(partials.schema)
            aggregates = self._aggregates.having(partials.schema)
            whole.put(aggregates.merge(plain(whole.get(partials)), partials))
        return super()._close(limit)

    def _take_panes(self, limit: int) -> list[pa.RecordBatch]:
        """The panes of the windows before ``limit``; evicts those that no later window has."""
        state, parts = self._panes.state, []
        complete = self._grid.first_open(self.watermark, self._grid.panes - 1)
        if len(state):
            stored = rows_before(state, WINDOW, complete)
            parts.append(stored)
            remove(state, where(stored, integers(stored[WINDOW]) < limit))
        if self._pending:
            pending = concat(self._pending)
            parts.append(pending)
            self._pending = [where(pending, integers(pending[WINDOW]) >= limit)]
            self._pending_bytes = self._pending[0].nbytes
        return list(filter(len, parts))

    def _assemble(self, panes: pa.RecordBatch, start: int, stop: int) -> Batches:
        """The accumulators of the non-empty windows that start in ``[start, stop)``."""
        grid, zone = self._grid, column(panes, WINDOW).type.tz
        ids, numbers = group(panes, self._keys).ids, grid.pane(integers(panes[WINDOW]))
        order = np.lexsort([_narrow(numbers - numbers.min()), _narrow(ids)])
        first, count, low, high = _spans(ids.take(order), numbers.take(order), grid.panes)
        if start > BEGIN_OF_TIME:
            low = np.maximum(low, grid.pane(np.array([start])))
        if stop < END_OF_TIME:
            high = np.minimum(high, grid.pane(np.array([stop])))
        due = np.flatnonzero((count > 0) & (high > low))
        first, count, low, high = (array.take(due) for array in (first, count, low, high))
        values = gather_rows(panes.drop_columns(list(self._aggregates.by)), order)
        merged = _merge_ranges(self._aggregates.having(values.schema), values, first, count)
        lengths = high - low
        if self.ranking is not None and not len(self._reducer.state):
            lengths *= self.ranking.contenders(merged, low, high)
        keys = panes.select(self._keys)
        for spans, windows in expand(low, lengths):
            key_rows = order.take(first.take(spans))
            for part in gather_spans((keys, key_rows), (merged, spans)):
                columns = gather_rows(keys, key_rows[part]).columns
                columns.append(timestamps(grid.start(windows[part]), zone))
                columns += gather_rows(merged, spans[part]).columns
                yield pa.record_batch(columns, [*self._keys, WINDOW, *merged.schema.names])


def _narrow(values: Ints) -> Ints:
    """Non-negative integers in their smallest type; numpy radix-sorts up to 16 bits."""
    return values.astype(np.min_scalar_type(values.max()))


def _spans(ids: Ints, panes: Ints, length: int) -> tuple[Ints, Ints, Ints, Ints]:
    """Runs of consecutive windows in which a key has the same panes, given sorted rows.

    Returns each run's first row, its number of rows, and its windows ``[low, high)``; some are
    empty. There are two per row, whatever the ``length`` of a window.
    """
    # All keys go on one axis, a window apart. Each row enters and leaves a window sliding along it.
    gaps = np.minimum(np.diff(panes, prepend=0), length)
    gaps[run_starts(ids)] = length
    axis = np.cumsum(gaps)
    events = np.concatenate([axis - length, axis])
    order = np.argsort(events, kind="stable")
    events, left = events.take(order), np.cumsum(order[:-1] >= len(axis), dtype=np.int64)
    shift = (panes - axis + 1).take(left)
    return left, np.arange(1, len(events)) - 2 * left, events[:-1] + shift, events[1:] + shift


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
