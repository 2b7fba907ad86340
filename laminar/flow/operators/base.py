"""The interface of stateful operators, and the representation of event time."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import InputError
from laminar.flow.operators.grouping import Ints, column, integers, plain, where
from laminar.partition.gather import array_of, valid_rows
from laminar.state.keyed_state import KeyedState

BEGIN_OF_TIME: Final = -(2**63)
END_OF_TIME: Final = 2**63 - 1
"""The watermark of a source that has ended. Times are microseconds since 1970."""

_FINITE_US: Final = 2**62
"""Times beyond this stand for infinity, and adding a duration to them would overflow."""

_TICKS_PER_SECOND: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}

Keep: TypeAlias = Callable[[str, Sequence[str]], KeyedState]
"""Returns the restored state with this name and key, and includes it in every checkpoint."""

Batches: TypeAlias = Iterable[pa.RecordBatch]


class Operator(ABC):
    """Keeps state by key. Called by one thread at a time, which consumes each result fully."""

    def __init__(self, watermark: int) -> None:
        self.watermark = watermark
        self.late: list[pa.RecordBatch] = []
        """Input rows that were dropped as late; the caller drains this."""

    @property
    def output_watermark(self) -> int:
        """A lower bound on the event time of future output.

        It depends only on the input watermark, so every worker restores the same value.
        """
        return self.watermark

    @abstractmethod
    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """Process rows of the input ``side``; returns the rows to emit."""

    @abstractmethod
    def fire(self) -> Batches:
        """Emit and evict what is due, after :attr:`watermark` has advanced."""

    def flush(self) -> None:  # noqa: B027 - most operators buffer nothing
        """Move buffered updates into keyed state, before it is captured."""

    def _on_time(self, batch: pa.RecordBatch, time: str, limit: int) -> pa.RecordBatch:
        """The rows with a finite timestamp of ``limit`` or later; the others are late."""
        times = times_of(batch, time)
        keep = (times >= max(limit, -_FINITE_US)) & (times < _FINITE_US)
        if not keep.all():
            self.late.append(where(batch, ~keep))
        return where(batch, keep)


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
        factor = 10**6 // _TICKS_PER_SECOND[times.type.unit]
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


def timestamps(micros: Ints, timezone: str | None = None) -> Any:
    """Microseconds as an Arrow timestamp array."""
    return array_of(micros).view(pa.timestamp("us", timezone))


def rows_before(state: KeyedState, time: str, limit: int) -> pa.RecordBatch:
    """The rows of ``state`` whose timestamp column ``time`` is earlier than ``limit``."""
    if not len(state):
        return plain(state.rows())
    ticks = -(-limit * _TICKS_PER_SECOND[state.schema.field(time).type.unit] // 10**6)
    last = min(max(ticks - 1, BEGIN_OF_TIME), END_OF_TIME)
    edge = pa.scalar(last, pa.int64()).cast(state.schema.field(time).type)
    return plain(state.scan(pc.field(time) <= edge))


def remove(state: KeyedState, rows: pa.RecordBatch) -> pa.RecordBatch:
    """Delete ``rows`` from ``state`` and return them."""
    if rows.num_rows:
        state.delete(rows)
    return rows
