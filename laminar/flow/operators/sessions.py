"""Session windows.

Rows are buffered until the watermark passes them. By then the start of their session is final, so
sessions never merge and any reducer can be used, including a user's fold.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from laminar.flow.operators.base import Batches, Operator, States, remove, rows_before
from laminar.flow.operators.grouping import (
    bounded,
    column,
    group,
    integers,
    plain,
    run_heads,
    run_starts,
    where,
    with_column,
)
from laminar.flow.operators.reducers import matching, reducer_of
from laminar.flow.operators.times import BEGIN_OF_TIME, times_of, timestamps
from laminar.flow.operators.windows import by_window
from laminar.flow.steps import WINDOW, WINDOW_END, Fold, Session
from laminar.partition.gather import gather_rows
from laminar.state.keyed_state import KeyedState


class Sessions(Operator):
    """Emits a session when the watermark reaches its end, which is the result's event time."""

    def __init__(self, fold: Fold, session: Session, watermark: int, states: States) -> None:
        super().__init__(watermark)
        self._session = session
        self._keys = fold.by[:-1]
        self._reducer = reducer_of(fold, states)
        self._buffer = states.buffer("pending", session.column)
        self._open = states.keyed("sessions", self._keys)
        """The start and end of each key's latest session."""

    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """See :class:`Operator`."""
        time = self._session.column
        batch = self._reducer.used(self._on_time(batch, time, self.watermark), time)
        self._buffer.add(batch)
        if not batch.num_rows:
            labels = timestamps(times_of(batch, time), column(batch, time).type.tz)
            self._reducer.update(with_column(batch, WINDOW, labels))
        return ()

    def fire(self) -> Batches:
        """See :class:`Operator`."""
        rows = self._buffer.pop_before(self.watermark)
        closed = self._assign(rows) if rows.num_rows else []
        closed.append(remove(self._open, rows_before(self._open, WINDOW_END, self.watermark + 1)))
        ends = KeyedState(self._reducer.state.by)
        for sessions in filter(len, closed):
            ends.put(sessions)
        if len(ends):
            for results in self._reducer.pop(matching(plain(ends.rows()).select(ends.by))):
                end = plain(ends.get(results))[WINDOW_END]
                yield from bounded([by_window(with_column(results, WINDOW_END, end))])

    def _assign(self, rows: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Add rows to their sessions; returns the sessions that a later one has superseded."""
        ids, times = group(rows, self._keys).ids, times_of(rows, self._session.column)
        order = np.lexsort((times, ids))
        rows, times, new_key = gather_rows(rows, order), times[order], run_starts(ids[order])
        starts, ends = times.copy(), times + self._session.gap_us
        heads = new_key | (times >= np.roll(ends, 1))
        keys, superseded = rows.select(self._keys), []
        if len(self._open):
            known = plain(self._open.get(where(keys, new_key)))
            known_ends = integers(known[WINDOW_END], BEGIN_OF_TIME)
            continues = (integers(known[WINDOW]) <= times[new_key]) & (times[new_key] < known_ends)
            starts[new_key] = np.where(continues, integers(known[WINDOW]), times[new_key])
            superseded.append(where(known, ~continues & (known_ends > BEGIN_OF_TIME)))
        zone = column(rows, self._session.column).type.tz
        labels = timestamps(starts[run_heads(heads)], zone)
        self._reducer.update(with_column(rows, WINDOW, labels))
        sessions = keys.append_column(WINDOW, labels)
        sessions = sessions.append_column(WINDOW_END, timestamps(ends, zone))
        last_of_key, last_of_session = np.roll(new_key, -1), np.roll(heads, -1)
        self._open.put(where(sessions, last_of_key))
        return [*superseded, where(sessions, last_of_session & ~last_of_key)]
