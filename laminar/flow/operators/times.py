"""The representation of event time: microseconds since 1970, whatever the unit of the column."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.operators.grouping import Flags, Ints, column, integers
from laminar.partition.gather import array_of, valid_rows

BEGIN_OF_TIME: Final = -(2**63)
END_OF_TIME: Final = 2**63 - 1
"""The watermark of a source that has ended."""

FINITE_US: Final = 2**62
"""Times beyond this stand for infinity, and adding a duration to them would overflow."""

NO_TIME: Final = FINITE_US
"""The lower bound for rows that have no timestamp, and so hold nothing back."""

TICKS_PER_SECOND: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


class Instants(NamedTuple):
    """Times without rounding, for comparisons between columns of different units."""

    micros: Ints
    nanos: Ints | None
    """From 0 to 999, if the column is in nanoseconds."""

    @classmethod
    def of(cls, batch: pa.RecordBatch, name: str) -> Instants:
        """The timestamp column ``name``."""
        micros, times = times_of(batch, name), column(batch, name)
        return cls(micros, integers(times) % 1000 if times.type.unit == "ns" else None)

    def plus(self, micros: int) -> Instants:
        """Later by ``micros``."""
        return Instants(self.micros + micros, self.nanos) if micros else self

    def floor(self, *, nanos: bool) -> Ints:
        """In nanoseconds, saturated, or else in microseconds, rounded down."""
        if not nanos:
            return self.micros
        limit = END_OF_TIME // 1000
        ticks = self.micros * 1000 if self.nanos is None else self.micros * 1000 + self.nanos
        return np.select(
            [self.micros > limit, self.micros < ~limit], [END_OF_TIME, BEGIN_OF_TIME], ticks
        )

    def ceil(self, *, nanos: bool) -> Ints:
        """Like :meth:`floor`, rounded up."""
        if nanos or self.nanos is None:
            return self.floor(nanos=nanos)
        return self.micros + (self.nanos > 0)


def are_finite(times: Ints) -> Flags:
    """Which of ``times`` stand neither for infinity nor for a null."""
    return (times >= -FINITE_US) & (times < FINITE_US)


def has_times(batch: pa.RecordBatch, name: str) -> bool:
    """Whether ``batch`` has the timestamp column ``name``."""
    index = batch.schema.get_field_index(name)
    return index >= 0 and pa.types.is_timestamp(batch.schema.field(index).type)


def times_of(batch: pa.RecordBatch, name: str) -> Ints:
    """A timestamp column in microseconds, rounded down; null is :data:`BEGIN_OF_TIME`."""
    times = column(batch, name)
    if not pa.types.is_timestamp(times.type):
        raise InputError(
            f"the event time {name!r} is {times.type}, not a timestamp: cast it in a map() first"
        )
    if times.type.unit == "us":
        return integers(times, BEGIN_OF_TIME)
    ticks = integers(times)
    if times.type.unit == "ns":
        micros = ticks // 1000
    else:
        factor = 10**6 // TICKS_PER_SECOND[times.type.unit]
        if max(int(ticks.max(initial=0)), -int(ticks.min(initial=0))) * factor > END_OF_TIME:
            raise InputError(
                f"the event time {name!r} has a value that is out of range for {times.type}: "
                "check its unit, or filter the row out before event_time()"
            )
        micros = ticks * factor
    if times.null_count:
        micros[~valid_rows(times)] = BEGIN_OF_TIME
    return micros


def latest_of(batch: pa.RecordBatch, name: str) -> int:
    """The greatest of :func:`times_of`, without converting the others."""
    times = column(batch, name)
    if pa.types.is_timestamp(times.type) and not times.null_count:
        latest = array_of(integers(times).max(keepdims=True)).view(times.type)
        batch = pa.record_batch([latest], [name])
    return int(times_of(batch, name).max())


def earliest_of(batch: pa.RecordBatch | None, name: str) -> int:
    """The earliest timestamp of a column, ignoring nulls."""
    if batch is None:
        return NO_TIME
    times = times_of(batch, name)
    return int(times.min(initial=NO_TIME, where=times != BEGIN_OF_TIME))


def timestamps(micros: Ints, timezone: str | None = None) -> Any:
    """Microseconds as an Arrow timestamp array."""
    return array_of(micros).view(pa.timestamp("us", timezone))


def shifted(times: Ints, micros: int) -> Ints:
    """``times + micros``, saturated."""
    low, high = BEGIN_OF_TIME - min(micros, 0), END_OF_TIME - max(micros, 0)
    moved: Ints = np.clip(times, low, high) + micros
    return moved


def later(watermark: int, micros: int) -> int:
    """``watermark + micros``; the beginning and the end of time do not move."""
    return watermark if watermark == BEGIN_OF_TIME else min(watermark + micros, END_OF_TIME)
