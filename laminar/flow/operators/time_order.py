"""Event-time order for the operators whose results depend on the order of their rows.

Invariant: if every split is in event-time order, the operator receives its rows in that order,
whichever worker read them and however fast. The rows of one split are never reordered, except for
a timer.

A sender stamps each row with its *position*: the latest timestamp of its split up to that row. The
receiver holds the row until the *frontier*, the watermark without its lateness, reaches that
position. With one split, that is at once.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError, InputError
from laminar.flow.operators.base import Batches, Operator, States
from laminar.flow.operators.grouping import Ints, integers, joined
from laminar.flow.operators.times import (
    BEGIN_OF_TIME,
    END_OF_TIME,
    later,
    shifted,
    times_of,
    timestamps,
)
from laminar.partition.gather import array_of

HELD: Final = "held-log"
"""The name of the state with the rows that wait."""

POSITION: Final = "#position"
DUE: Final = "#due"
"""The frontier at which a held row is released."""

RELEASED_ROWS_MAX: Final = 1 << 18
"""A copy is cheaper than the lookups and function calls for several smaller batches."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Order:
    """How the rows for an operator are ordered."""

    time: str
    lateness_us: int
    """The distance from the watermark to the frontier."""
    sorts: bool = False
    """Whether a row's position is its own timestamp, so that it waits for the watermark."""
    needs_time: bool = False
    """Whether to refuse rows without a timestamp, whose positions are only approximate."""

    def times(self, batch: pa.RecordBatch) -> Ints | None:
        """The event time of each row, unless a function has dropped the column."""
        index = batch.schema.get_field_index(self.time)
        if index < 0 or not pa.types.is_timestamp(batch.column(index).type):
            return None
        return times_of(batch, self.time)

    def stamp(
        self, batch: pa.RecordBatch, before: int, after: int, *, ordered: bool
    ) -> pa.RecordBatch:
        """Add positions to rows that move their sender's frontier from ``before`` to ``after``.

        ``ordered`` says whether the rows are in the order of their source.
        """
        positions = self.times(batch)
        if self.needs_time and batch.num_rows:
            self._require_times(positions)
        if positions is None:
            positions = np.full(batch.num_rows, before)
        else:
            latest = np.maximum(np.maximum.accumulate(positions), before)
            if ordered and not self.sorts:
                positions = latest
            else:  # a row without a timestamp keeps its place
                positions = np.where(positions == BEGIN_OF_TIME, latest, positions)
            if not self.sorts:
                positions = np.minimum(positions, after)
        return batch.append_column(POSITION, array_of(positions))

    def _require_times(self, times: Ints | None) -> None:
        rule = f"a sink with a key orders its rows by the timestamps in {self.time!r}"
        remedies = "pass version= to the sink, or write the stream from before event_time()"
        if times is None:
            raise ConfigError(
                f"{rule}, which a function has dropped or cast: keep that column, {remedies}"
            )
        if times.min() == BEGIN_OF_TIME:
            raise InputError(
                f"{rule}, which has a null: fill the nulls before event_time(), {remedies}"
            )


class InTimeOrder(Operator):
    """Merges the rows of all senders by position, and passes them on to ``operator``."""

    def __init__(self, operator: Operator, order: Order, states: States) -> None:
        super().__init__(operator.watermark)
        self.late = operator.late
        self.stalled = False
        """Whether a split without rows holds the frontier back, so that no row waits for it."""
        self._operator = operator
        self._order = order
        self._held = states.held(HELD, DUE)
        self._released_early_to: int | None = None
        self._warned = False

    def output_at(self, watermark: int) -> int:
        """See :class:`Operator`."""
        return self._operator.output_at(watermark)

    @property
    def emitted_to(self) -> int:
        """See :class:`Operator`."""
        return later(self.output_watermark, self._order.lateness_us)

    @property
    def holds_rows(self) -> bool:
        """Whether any row is waiting."""
        return bool(self._held.segments)

    @property
    def held_bytes(self) -> int:
        """The size of the rows that are waiting."""
        return self._held.nbytes

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        positions, times = integers(batch[POSITION]), self._order.times(batch)
        due = positions
        if times is not None and not self._order.sorts:
            # A row is not held behind the watermark, where it would be late. A row without a
            # timestamp keeps its place.
            due = np.minimum(positions, shifted(times, self._order.lateness_us))
            due = np.where(times == BEGIN_OF_TIME, positions, due)
        self._held.add(batch.append_column(DUE, timestamps(due)))
        if not batch.num_rows:
            return self._operator.process(side, batch.drop_columns([POSITION]))
        self._warn(positions, times)
        return self.release() if self.stalled or positions.max() <= self._frontier else ()

    def release(self) -> Batches:
        """Process the rows that the frontier has reached, or all if it is stalled."""
        limit = END_OF_TIME if self.stalled else self._frontier
        for rows in joined(self._held.pop_sorted(limit + 1, POSITION), RELEASED_ROWS_MAX):
            positions = integers(rows[POSITION])
            if self.stalled and positions[-1] > self._frontier:
                self._released_early_to = int(positions[-1])
            watermarks = shifted(positions, -self._order.lateness_us)
            watermarks = np.maximum(watermarks, self._operator.watermark)
            yield from self._operator.process_at(rows.drop_columns([POSITION, DUE]), watermarks)

    def assume_released(self, farthest: int) -> None:
        """An earlier run has released all rows; ``farthest`` was the watermark of any split."""
        if farthest > self.watermark and not self.holds_rows:
            self._released_early_to = later(farthest, self._order.lateness_us)

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        yield from self.release()
        self._operator.watermark = self.watermark
        yield from self._operator.fire()

    def flush(self) -> None:
        """See :class:`Operator`."""
        self._operator.flush()

    @property
    def _frontier(self) -> int:
        return later(self.watermark, self._order.lateness_us)

    def _warn(self, positions: Ints, times: Ints | None) -> None:
        if self._warned:
            return
        if self._order.sorts and times is None:
            self._warned = True
            _log.warning(
                "the rows of a fold with a timer lack the event-time column %r, so they can move "
                "a timer that was due before them: keep that column",
                self._order.time,
            )
        elif times is not None and times.min() == BEGIN_OF_TIME:
            self._warned = True
            _log.warning(
                "some rows have a null in the event-time column %r, so a deduplicate, fold or ttl "
                "may see them out of order: fill the nulls before event_time()",
                self._order.time,
            )
        elif self._released_early_to is not None and positions.min() < self._released_early_to:
            self._warned = True
            _log.warning(
                "a split resumed with rows that are earlier than those processed while it had "
                "none, so a deduplicate, fold or ttl sees them out of event-time order"
            )
