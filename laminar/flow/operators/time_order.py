"""Event-time order for the operators whose results depend on the order of their rows.

Invariant: the operator receives its rows in event-time order, whichever worker read them and
however fast. Each row is held until the watermark reaches it; one that arrives behind the
watermark is late. Rows with equal times keep their order of arrival.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.flow.operators.base import Batches, Operator, States
from laminar.flow.operators.grouping import integers, joined, where, with_column
from laminar.flow.operators.row_buffer import HeldRows
from laminar.flow.operators.times import BEGIN_OF_TIME, are_finite, has_times, times_of, timestamps

HELD: Final = "held-log"
"""The name of the state with the rows that wait."""

DUE: Final = "#due"
"""The watermark at which a held row is released."""

RELEASED_ROWS_MAX: Final = 1 << 18
"""A copy is cheaper than the lookups and function calls for several smaller batches."""

UNFILTERED_ROWS_MAX: Final = 1 << 19
"""If more rows wait, as from an unsorted file, it pays to leave out those that cannot matter."""

_POSITION: Final = "#position"


class InTimeOrder(Operator):
    """Sorts the rows of all senders by the column ``time``, and passes them on to ``operator``."""

    def __init__(self, operator: Operator, time: str, states: States) -> None:
        super().__init__(operator.watermark)
        self.late = operator.late
        self._operator = operator
        self._time = time
        self._held = states.held(HELD, DUE)
        migrate_positions(self._held, time)

    def output_at(self, watermark: int) -> int:
        """See :class:`Operator`."""
        return self._operator.output_at(watermark)

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        if not has_times(batch, self._time):
            raise ConfigError(
                f"a deduplicate, fold or ttl orders its rows by the timestamps in {self._time!r}, "
                "which a function has dropped or cast: keep that column, or call any_order() "
                "before key_by if the order does not matter"
            )
        times = times_of(batch, self._time)
        is_finite = are_finite(times)
        keep = is_finite & (times >= self.watermark)
        if not keep.all():
            is_late = ~keep
            if len(behind := np.flatnonzero(is_finite & is_late)):
                is_new, is_void = self._operator.judge_late(where(batch, is_finite & is_late))
                keep[behind], is_late[behind] = is_new, ~(is_new | is_void)
            self._report_late(where(batch, is_late), times[is_late])
        rows, due = where(batch, keep), times[keep]
        if len(due) and len(self._held) > UNFILTERED_ROWS_MAX:
            keep = self._operator.may_matter(rows, due)
            rows, due = where(rows, keep), due[keep]
        self._held.add(rows.append_column(DUE, timestamps(due)))
        if not batch.num_rows:
            return self._operator.process(side, batch)
        return self._release() if len(due) and due.min() <= self.watermark else ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        yield from self._release()
        self._operator.watermark = self.watermark
        yield from self._operator.fire()

    def flush(self) -> None:
        """See :class:`Operator`."""
        self._operator.flush()

    def _release(self) -> Batches:
        for rows in joined(self._held.pop_sorted(self.watermark + 1, DUE), RELEASED_ROWS_MAX):
            watermarks = np.maximum(integers(rows[DUE]), self._operator.watermark)
            yield from self._operator.process_at(rows.drop_columns([DUE]), watermarks)


def migrate_positions(held: HeldRows, time: str | None) -> None:
    """Up to flow plan 8, a row waited for the latest timestamp of its split, and not its own."""
    if not any(_POSITION in rows.schema.names for rows in held.batches()):
        return
    for rows in held.pop():
        if time is not None and has_times(rows, time):
            times = times_of(rows, time)
            due = np.where(times == BEGIN_OF_TIME, integers(rows[DUE]), times)
            held.load(with_column(rows.drop_columns([_POSITION]), DUE, timestamps(due)))
        else:
            held.load(rows.drop_columns([_POSITION]))
