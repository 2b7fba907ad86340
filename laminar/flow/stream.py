"""``Stream``: the builder of a dataflow job. It makes a graph of steps and runs nothing.

Invariant: a stream is a value. Every method returns a new one; the one before can be used again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import TYPE_CHECKING, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.sources import Source
from laminar.flow.operators.aggregates import Aggregate, Aggregates, checked
from laminar.partition.partitioner import key_names
from laminar.shuffle.arrow.codec import ArrowData

if TYPE_CHECKING:
    from laminar.state.keyed_state import KeyedState

Function: TypeAlias = Callable[[pa.RecordBatch], ArrowData | None]
"""Rows in, rows out: anything that speaks Arrow, or None for no rows."""

Condition: TypeAlias = pc.Expression | Callable[[pa.RecordBatch], object]
"""``pc.field("price") > 100``, or a function that returns a boolean array."""

FoldFunction: TypeAlias = "Callable[[KeyedState, pa.RecordBatch], ArrowData | None]"
"""Changes the state by the rows of a batch, and returns rows to pass on."""

Duration: TypeAlias = timedelta | float
"""A number is seconds."""


@dataclass(frozen=True, slots=True)
class Read:
    """The first step."""

    source: Source


@dataclass(frozen=True, slots=True)
class Map:
    """Rows to other rows."""

    function: Function


@dataclass(frozen=True, slots=True)
class Filter:
    """Keeps some rows."""

    condition: Condition


@dataclass(frozen=True, slots=True)
class EventTime:
    """Says when rows happened, and how late they may come."""

    column: str
    lateness_us: int


@dataclass(frozen=True, slots=True)
class KeyBy:
    """Brings rows of equal keys to one worker."""

    columns: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Window:
    """Spans of event time: ``length_us`` long, one beginning every ``every_us``."""

    column: str
    length_us: int
    every_us: int
    late: Sink | None = None
    """Where rows go that come too late."""


@dataclass(frozen=True, slots=True)
class Whole:
    """All of the input, as one span."""


@dataclass(frozen=True, slots=True)
class Fold:
    """Keeps state by key; with a window, passes it on when the window is over."""

    by: tuple[str, ...]
    function: FoldFunction | Aggregates
    state: pa.Schema
    """The columns of the state beside the key; aggregates know theirs."""
    window: Window | Whole | None = None


@dataclass(frozen=True, slots=True)
class Join:
    """Pairs of rows with equal keys, of two streams."""

    by: tuple[str, ...]
    times: tuple[str, str] | None
    """The columns of event time of the two streams, if the pairs are bounded in time."""
    within_us: int | None


@dataclass(frozen=True, slots=True)
class Write:
    """The last step."""

    sink: Sink


Operation: TypeAlias = Read | Map | Filter | EventTime | KeyBy | Fold | Join | Write


@dataclass(frozen=True, slots=True, eq=False)
class Step:
    """One operation, and the steps whose rows it gets."""

    operation: Operation
    inputs: tuple[Step, ...] = ()


@dataclass(frozen=True, slots=True)
class Job:
    """A whole job: what :func:`laminar.flow.run` runs."""

    last: Step


@dataclass(frozen=True, slots=True)
class Stream:
    """Rows on their way, in batches. Begins with :func:`laminar.flow.read`."""

    step: Step
    time: str | None = None
    """The column that says when a row happened."""

    def map(self, function: Function) -> Stream:
        """Turn each batch into other rows, with any library.

        ``function`` takes a ``pyarrow.RecordBatch`` and returns anything that speaks Arrow (of
        pyarrow, polars, pandas, DuckDB), or None for no rows. It runs in a thread and may take
        its time; after a failure it gets the same rows again, maybe in other batches.
        """
        return self._then(Map(function))

    def filter(self, condition: Condition) -> Stream:
        """Keep the rows for which ``condition`` is true: an expression of Arrow, or a function."""
        return self._then(Filter(condition))

    def event_time(self, column: str, *, lateness: Duration = 0) -> Stream:
        """Take the timestamps in ``column`` for the time at which rows happened.

        A row may come up to ``lateness`` behind a later one of its source; windows wait so long.
        Said before the first :meth:`key_by`, where rows are still in the order of their source.
        """
        if _is_keyed(self.step):
            raise ConfigError(
                "event_time comes before the first key_by, where rows are in their source's order"
            )
        return replace(self._then(EventTime(column, _micros(lateness, "lateness"))), time=column)

    def key_by(self, *columns: str) -> KeyedStream:
        """Bring all rows with equal values in ``columns`` to one worker."""
        names = key_names(columns)
        return KeyedStream(self._then(KeyBy(names)), names)

    def write(self, sink: Sink) -> Job:
        """Write the rows, each exactly once, and complete the job."""
        _check_sink(sink)
        return Job(Step(Write(sink), (self.step,)))

    def _then(self, operation: Operation) -> Stream:
        return replace(self, step=Step(operation, (self.step,)))


@dataclass(frozen=True, slots=True)
class KeyedStream:
    """Rows of which all with equal keys are at one worker."""

    stream: Stream
    columns: tuple[str, ...]
    spans: Window | Whole | None = None

    def window(
        self,
        length: Duration | None = None,
        every: Duration | None = None,
        *,
        late: Sink | None = None,
    ) -> KeyedStream:
        """Keep state by key and span of event time, and pass it on when the span is over.

        Spans are ``length`` long and begin every ``every``: tumbling without it, hopping with
        it. What follows gets one row for each key and span, with the span's begin in the column
        ``window``. Rows that come later than they may are counted, and have no effect but that they
        are written to ``late``, if that is given.

        Behind another window, rows that are keyed by ``window`` have their span: leave ``length``
        out.
        """
        if late is not None:
            _check_sink(late)
        if self.stream.time is None:
            raise ConfigError("a window needs times: say .event_time(column) before .key_by")
        if (length is None) != (WINDOW in self.columns):
            raise ConfigError(
                "a window has a length, but for rows that are keyed by the `window` they are of"
            )
        if length is None:
            return replace(self, spans=Window(self.stream.time, 1, 1, late))
        length_us = _micros(length, "length")
        every_us = length_us if every is None else _micros(every, "every")
        if not 0 < every_us <= length_us or length_us % every_us:
            raise ConfigError(
                f"the length of a window is a multiple of `every`, got {length} and {every}"
            )
        return replace(self, spans=Window(self.stream.time, length_us, every_us, late))

    def at_end(self) -> KeyedStream:
        """Keep state by key, and pass it on once, when all input has been read."""
        return replace(self, spans=Whole())

    def fold(self, function: FoldFunction, state: Mapping[str, pa.DataType]) -> Stream:
        """Keep state by key, with a function of your own.

        ``function(state, batch)`` looks up with ``state.get(keys)`` and changes with
        ``state.put(rows)`` what is kept for the keys in ``batch``, in whole columns, and returns
        rows to pass on, or None. ``state`` are the columns that it keeps beside the key.
        Under :meth:`window` the key has the column ``window`` too, and ``batch`` has it.
        """
        self._check_apart(state)
        return self._fold(function, pa.schema(dict(state)))

    def aggregate(self, **columns: Aggregate) -> Stream:
        """Count, add up, and find extremes by key.

        ``aggregate(clicks="count", spent=("price", "sum"))``: the functions are ``count``,
        ``sum``, ``min`` and ``max``. Passes on the new values of the keys in each batch; under
        :meth:`window`, the values of each span once it is over.
        """
        self._check_apart(columns)
        return self._fold(Aggregates(self._state_key, checked(columns)), pa.schema([]))

    def join(self, other: KeyedStream, *, within: Duration | None = None) -> Stream:
        """Pair the rows of both streams that have equal keys; an inner join.

        With ``within``, only rows that happened at most so far apart: state is dropped as time goes
        on. Without it, all rows are kept. Pairs have the keys first; columns of ``other`` whose
        names are taken get the suffix ``_right``.
        """
        if self.columns != other.columns:
            mine, others = ", ".join(self.columns), ", ".join(other.columns)
            raise ConfigError(f"both streams of a join have the same keys: {mine} is not {others}")
        if self.spans or other.spans:
            raise ConfigError("a join takes `within`; a window is for fold and aggregate")
        times = None
        if within is not None:
            if self.stream.time is None or other.stream.time is None:
                raise ConfigError("a join within some time needs .event_time on both streams")
            times = (self.stream.time, other.stream.time)
        within_us = None if within is None else _micros(within, "within")
        inputs = (self.stream.step, other.stream.step)
        time = self.stream.time if times else None  # rows of any age may still find a partner
        return Stream(Step(Join(self.columns, times, within_us), inputs), time)

    def _check_apart(self, columns: Iterable[str]) -> None:
        for name in columns:
            if name in self._state_key:
                raise ConfigError(f"{name!r} is a key: what is kept beside it has another name")

    def _fold(self, function: FoldFunction | Aggregates, state: pa.Schema) -> Stream:
        fold = Fold(self._state_key, function, state, self.spans)
        time = {Window: WINDOW, Whole: None}.get(type(self.spans), self.stream.time)
        return Stream(Step(fold, (self.stream.step,)), time)

    @property
    def _state_key(self) -> tuple[str, ...]:
        if not isinstance(self.spans, Window) or WINDOW in self.columns:
            return self.columns
        return (*self.columns, WINDOW)


WINDOW = "window"
"""The column with the begin of a row's span."""


def read(source: Source) -> Stream:
    """Begin a job with the rows of ``source``."""
    if not isinstance(source, Source):
        raise ConfigError(
            f"{type(source).__name__} cannot be read again after a failure: give flow.files(…), "
            "flow.folder(…), or flow.batches(function) with a function that begins anywhere"
        )
    return Stream(Step(Read(source)))


def _check_sink(sink: object) -> None:
    if not isinstance(sink, Sink):
        raise ConfigError(
            f"{type(sink).__name__} is no sink: give flow.parquet(…), or an object with kind, "
            "planned, begin, commit and abandon, as help(flow.Sink) describes them"
        )


def _is_keyed(step: Step) -> bool:
    return isinstance(step.operation, KeyBy | Join) or any(map(_is_keyed, step.inputs))


def _micros(duration: Duration, what: str) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 0 <= seconds < float("inf"):
        raise ConfigError(f"{what} is a number of seconds or a timedelta, got {duration!r}")
    return round(seconds * 1_000_000)
