"""Event-time windows: which spans a row is in, when a span is over, and what comes too late. Pure.

A span is named by its begin. It is over when the watermark reaches its end; a row is late when all
spans that it is in are over.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa

from laminar.flow.operators.watermarks import BEGIN_OF_TIME, END_OF_TIME, times_of
from laminar.flow.stream import WINDOW, Window


class Spans:
    """The open spans of one worker."""

    def __init__(self, window: Window, watermark: int) -> None:
        self._window = window
        self.watermark = watermark
        self.late_rows = 0
        self.late: list[pa.RecordBatch] = []
        """Late rows that are yet to be written, where somebody wants them."""
        self.open: set[int] = set()
        """The begins of spans that have state."""

    def newest(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The rows, with the begin of the last span that each is in as the column ``window``.

        Late rows, and those without a time, are counted and left out.
        """
        window = self._window
        times = times_of(batch, window.column)
        begins: Any = pa.array(times.fill_null(0).to_numpy() // window.every_us * window.every_us)
        labelled = _labelled(batch, begins, batch[window.column].type.tz)
        on_time = times.is_valid().to_numpy(zero_copy_only=False)
        on_time &= begins.to_numpy() + window.length_us > self.watermark
        late = batch.num_rows - int(np.count_nonzero(on_time))
        if not late:
            return labelled
        self.late_rows += late
        if window.late is not None:
            self.late.append(batch.filter(pa.array(~on_time)))
        return labelled.filter(pa.array(on_time))

    def spread(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """Rows of :meth:`newest` once for each open span that they are in."""
        window = self._window
        column = batch[WINDOW]
        newest = column.cast(pa.int64()).to_numpy()
        for back in range(0, window.length_us, window.every_us):
            begins = newest - back
            inside = begins + window.length_us > self.watermark
            part = batch
            if not inside.all():
                part, begins = batch.filter(pa.array(inside)), begins[inside]
            if part.num_rows:
                self.open.update(np.unique(begins).tolist())
                yield _labelled(part, pa.array(begins), column.type.tz) if back else part

    def advance(self, watermark: int) -> int | None:
        """Note the watermark; the begin of the last span that is over by now, if it has state."""
        self.watermark = max(self.watermark, watermark)
        last = self.watermark - self._window.length_us
        over = {begin for begin in self.open if begin <= last}
        self.open -= over
        return max(over, default=None)

    @property
    def output_watermark(self) -> int:
        """No span that begins before this is passed on any more."""
        if self.watermark in (BEGIN_OF_TIME, END_OF_TIME):
            return self.watermark
        last = self.watermark - self._window.length_us
        return last // self._window.every_us * self._window.every_us + self._window.every_us


def _labelled(batch: pa.RecordBatch, begins: Any, tz: str | None) -> pa.RecordBatch:
    column = begins.cast(pa.timestamp("us", tz))
    index = batch.schema.get_field_index(WINDOW)
    if index >= 0:
        return batch.set_column(index, WINDOW, column)
    return batch.append_column(WINDOW, column)
