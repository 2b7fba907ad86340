"""The interface of stateful operators, and their access to state."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.operators.evolution import EvolvingState
from laminar.flow.operators.grouping import Flags, Ints, plain, where
from laminar.flow.operators.row_buffer import HeldRows, RowBuffer
from laminar.flow.operators.times import (
    BEGIN_OF_TIME,
    END_OF_TIME,
    FINITE_US,
    TICKS_PER_SECOND,
    are_finite,
    times_of,
)
from laminar.state.keyed_state import KeyedState

Batches: TypeAlias = Iterable[pa.RecordBatch]


class LateRows(NamedTuple):
    """Input rows that an operator cannot use."""

    rows: pa.RecordBatch
    earliest: int | None
    """None if a row has no finite timestamp."""
    behind_us: int
    """With a watermark that is lower by this much, the earliest row would be on time."""


class States(Protocol):
    """Returns restored state by name, and includes it in every checkpoint."""

    def keyed(self, name: str, by: Sequence[str]) -> EvolvingState:
        """State with one row for each value of the columns ``by``."""

    def buffer(self, name: str, time: str | None, *, searched: bool = False) -> RowBuffer:
        """Input rows with the event time ``time``; ``searched`` if they are looked up by key."""

    def held(self, name: str, time: str) -> HeldRows:
        """Input rows that wait for the time in their column ``time``."""


class Operator(ABC):
    """Keeps state by key. Called by one thread at a time, which consumes each result fully."""

    def __init__(self, watermark: int) -> None:
        self.watermark = watermark
        self.late: list[LateRows] = []
        """The caller drains this."""

    def output_at(self, watermark: int) -> int:
        """A lower bound on the event time of the output after ``watermark``.

        It depends on nothing else, so every worker restores the same value.
        """
        return watermark

    @property
    def output_watermark(self) -> int:
        """A lower bound on the event time of future output."""
        return max(BEGIN_OF_TIME, self.output_at(self.watermark))

    @abstractmethod
    def process(self, side: int, batch: pa.RecordBatch) -> Batches:
        """Process rows of the input ``side``; returns the rows to emit.

        An empty batch announces the columns of the input.
        """

    def process_at(self, batch: pa.RecordBatch, watermarks: Ints) -> Batches:
        """Process rows in event-time order, each as if at its own, ascending watermark."""
        return self.process(0, batch)

    def judge_late(self, batch: pa.RecordBatch) -> tuple[Flags, Flags]:
        """Of rows behind the watermark: which are still in order, and which have no effect."""
        return np.zeros(len(batch), np.bool_), np.zeros(len(batch), np.bool_)

    def may_matter(self, batch: pa.RecordBatch, times: Ints) -> Flags:
        """Which of these rows can affect a result, if all are processed in order of ``times``."""
        return np.ones(len(batch), np.bool_)

    @abstractmethod
    def fire(self) -> Batches:
        """Emit and evict what is due, after :attr:`watermark` has advanced."""

    def flush(self) -> None:  # noqa: B027 - most operators buffer nothing
        """Move buffered updates into keyed state, before it is captured."""

    def _on_time(self, batch: pa.RecordBatch, time: str, limit: int) -> pa.RecordBatch:
        """The rows with a finite timestamp of ``limit`` or later; the others are late."""
        times = times_of(batch, time)
        keep = (times >= max(limit, -FINITE_US)) & (times < FINITE_US)
        if not keep.all():
            self._report_late(where(batch, ~keep), times[~keep])
        return where(batch, keep)

    def _report_late(self, rows: pa.RecordBatch, times: Ints) -> None:
        if not rows.num_rows:
            return
        if are_finite(times).all():
            earliest = int(times.min())
            self.late.append(LateRows(rows, earliest, self.watermark - self._deadline(earliest)))
        else:
            self.late.append(LateRows(rows, None, 0))

    def _deadline(self, time: int) -> int:
        """The last watermark at which a row of ``time`` is not late."""
        return time


def rows_before(state: KeyedState, time: str, limit: int) -> pa.RecordBatch:
    """The rows of ``state`` whose timestamp column ``time`` is earlier than ``limit``."""
    if not len(state):
        return plain(state.rows())
    ticks = -(-limit * TICKS_PER_SECOND[state.schema.field(time).type.unit] // 10**6)
    last = min(max(ticks - 1, BEGIN_OF_TIME), END_OF_TIME)
    edge = pa.scalar(last, pa.int64()).cast(state.schema.field(time).type)
    return plain(state.scan(pc.field(time) <= edge))


def remove(state: KeyedState, rows: pa.RecordBatch) -> pa.RecordBatch:
    """Delete ``rows`` from ``state`` and return them."""
    if rows.num_rows:
        state.delete(rows)
    return rows
