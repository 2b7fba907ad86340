"""Watermarks of a source: up to which event time all rows have been read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import InputError
from laminar.flow.stream import EventTime
from laminar.partition.partitioner import column_index

BEGIN_OF_TIME: Final = -(2**63)
END_OF_TIME: Final = 2**63 - 1
"""The watermark of a source that has ended."""


def times_of(batch: pa.RecordBatch, column: str) -> Any:
    """The event times of the rows, as an Arrow array of microseconds (``int64``)."""
    times = batch.column(column_index(batch.schema, column))
    if not pa.types.is_timestamp(times.type):
        raise InputError(
            f"the event time {column!r} is {times.type}, not a timestamp: cast it in a map before"
        )
    if times.type.unit == "ns":  # which may not be a whole number of microseconds
        return pc.divide(times.cast(pa.int64()), 1000)
    return times.cast(pa.timestamp("us", times.type.tz)).cast(pa.int64())


class Clock:
    """The watermark of the splits that one worker reads: no earlier row follows.

    ``known`` is what was promised for each split before, or None.
    """

    def __init__(
        self, event_time: EventTime, known: Mapping[str, int | None], *, ordered: bool
    ) -> None:
        self._event_time = event_time
        self._ordered = ordered
        promised = {split: _or_begin(known.get(split)) for split in known}
        if ordered:  # one after the other: what was read last holds for all that follow
            promised = {"": min(promised.values(), default=BEGIN_OF_TIME)}
        self._promised = promised

    def see(self, split: str, batch: pa.RecordBatch) -> None:
        """Rows of ``split`` were read."""
        latest = pc.max(times_of(batch, self._event_time.column)).as_py()
        if latest is not None:
            key = "" if self._ordered else split
            promise = latest - self._event_time.lateness_us
            self._promised[key] = max(self._promised[key], promise)

    def end(self, split: str) -> None:
        """Nothing follows in ``split``."""
        if not self._ordered:
            self._promised[split] = END_OF_TIME

    def promise(self, split: str) -> int:
        """No earlier row follows in ``split``."""
        return self._promised["" if self._ordered else split]

    @property
    def watermark(self) -> int:
        """No earlier row follows in any split."""
        return min(self._promised.values(), default=END_OF_TIME)


def _or_begin(promise: int | None) -> int:
    return BEGIN_OF_TIME if promise is None else promise
