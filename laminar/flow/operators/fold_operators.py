"""Keyed folds: running state by key, and state by key and span of event time. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.watermarks import END_OF_TIME
from laminar.flow.operators.windows import Spans
from laminar.flow.stream import WINDOW, Fold, Window
from laminar.partition.partitioner import column_index
from laminar.shuffle.arrow.codec import batches_of
from laminar.state.keyed_state import KeyedState

Keep: TypeAlias = Callable[[str, Sequence[str]], KeyedState]
"""Gives the state of a name, by these columns. It is in every checkpoint, and restored from it."""


class Operator(Protocol):
    """Keeps state by key. Called by one thread at a time."""

    @property
    def output_watermark(self) -> int:
        """No earlier row is passed on any more, by the event time of what is passed on."""

    @property
    def late_rows(self) -> int:
        """How many rows came too late to count."""

    def late(self) -> Iterator[pa.RecordBatch]:
        """The late rows since the last call, where somebody wants them."""

    def process(self, side: int, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """Take rows of one input, and pass rows on."""

    def advance(self, watermark: int) -> Iterator[pa.RecordBatch]:
        """No earlier row follows in any input: pass on what has waited for that."""


class Kept:
    """The state of a fold."""

    def __init__(self, fold: Fold, keep: Keep) -> None:
        self._fold = fold
        self._state = keep("state", fold.by)
        self._expected: pa.Schema | None = None

    def late(self) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        return iter(())

    def _expect(self, schema: pa.Schema) -> None:
        """Get ready for batches of ``schema``."""
        if schema != self._expected:
            self._state.expect(state_schema(self._fold, schema))
            self._expected = schema


class Folding(Kept):
    """State by key, which goes on for ever."""

    late_rows = 0

    def __init__(self, fold: Fold, watermark: int, keep: Keep) -> None:
        super().__init__(fold, keep)
        self.output_watermark = watermark

    def process(self, side: int, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        self._expect(batch.schema)
        result = self._fold.function(self._state, batch)
        if result is not None:
            yield from batches_of(result)

    def advance(self, watermark: int) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        self.output_watermark = watermark
        return iter(())


class Totalling(Folding):
    """State by key, which is passed on and forgotten at the end of the input."""

    def process(self, side: int, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        for _ in super().process(side, batch):
            pass  # what it is by now
        return iter(())

    def advance(self, watermark: int) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        yield from super().advance(watermark)
        if watermark == END_OF_TIME and len(self._state):
            rows = self._state.rows()
            self._state.delete(rows.select(self._fold.by))
            yield from rows.to_batches()


class Windowing(Kept):
    """State by key and span, which is passed on and forgotten when the span is over."""

    def __init__(self, fold: Fold, window: Window, watermark: int, keep: Keep) -> None:
        super().__init__(fold, keep)
        self._spans = Spans(window, watermark)
        self._restored = False

    def late(self) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        late, self._spans.late = self._spans.late, []
        return iter(late)

    @property
    def late_rows(self) -> int:
        """See :class:`Operator`."""
        return self._spans.late_rows

    @property
    def output_watermark(self) -> int:
        """See :class:`Operator`."""
        return self._spans.output_watermark

    def process(self, side: int, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        function = self._fold.function
        batch = self._spans.newest(batch)
        self._expect(batch.schema)
        if not isinstance(function, Aggregates):
            for part in self._spans.spread(batch):
                function(self._state, part)
            return
        for part in batches_of(function.partial(batch)):  # before a row is in several spans
            for spread in self._spans.spread(part):
                function.merge(self._state, pa.table(spread))
        yield from ()

    def advance(self, watermark: int) -> Iterator[pa.RecordBatch]:
        """See :class:`Operator`."""
        self._look_at_restored()
        last = self._spans.advance(watermark)
        if last is None:
            return
        column = self._state.schema.field(WINDOW)
        over = self._state.scan(pc.field(WINDOW) <= pa.scalar(last).cast(column.type))
        self._state.delete(over.select(self._fold.by))
        yield from over.to_batches()

    def _look_at_restored(self) -> None:
        """Spans that a checkpoint had are open here."""
        if not self._restored:
            self._restored = True
            if len(self._state):
                begins: Any = self._state.rows()[WINDOW]
                self._spans.open.update(pc.unique(begins).cast(pa.int64()).to_pylist())


def state_schema(fold: Fold, batch: pa.Schema) -> pa.Schema:
    """The columns that a fold keeps of batches like this: the key, and its own."""
    keys = [batch.field(column_index(batch, name)) for name in fold.by]
    values = fold.state
    if isinstance(fold.function, Aggregates):
        values = fold.function.values(batch)
    return pa.schema([*keys, *values])
