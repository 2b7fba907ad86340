"""The job builder. It records a graph of steps and runs nothing.

Streams are immutable: every method returns a new one, and any stream can be used again. The
optional ``name`` of a source, stateful step or sink identifies it when a changed job resumes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal, NoReturn

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.flow import row_order, step_arguments, steps
from laminar.flow.connectors.sinks import Sink, check_sink
from laminar.flow.connectors.sources import Source
from laminar.flow.operators.aggregates import Aggregate, Aggregates, checked
from laminar.flow.operators.ranking import Ranking
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.staging.sink import StagedSink
from laminar.flow.step_arguments import (
    Duration,
    checked_late,
    checked_name,
    micros,
    positive_micros,
)
from laminar.flow.steps import WINDOW, WINDOW_END, Condition, FoldFunction, Function, Late, Step
from laminar.partition.partitioner import column_index, key_names

DEFAULT_NAME: Final = "job"
"""Distinct jobs may share this name, so the location of their stores tells them apart."""

_ORDER: Final = "#order"
_LATE_REMEDY: Final = 'pass "drop", or a sink such as flow.parquet(…)'
_JOIN_LATE_REMEDY: Final = 'pass "drop", or (left_sink, right_sink)'


@dataclass(frozen=True, slots=True)
class Job:
    """A complete job, for :func:`laminar.flow.run`."""

    last: Step
    others: tuple[Step, ...] = ()
    """Further writes, added by :func:`combine`."""


@dataclass(frozen=True, slots=True)
class Stream:
    """A stream of record batches. Start one with :func:`laminar.flow.read`."""

    step: Step
    time: str | None = None
    """The event-time column."""
    accepts_any_order: bool = False
    """See :meth:`any_order`."""

    @checks_arguments()
    def map(self, function: Function) -> Stream:
        """Transform each batch.

        ``function`` takes a ``pyarrow.RecordBatch`` and returns Arrow-compatible data (pyarrow,
        polars, pandas, DuckDB), a dict of columns, or None for no rows. It runs in a thread and may
        block. After a failure it receives the same rows again, possibly in different batches.
        """
        return self._then(steps.Map(function))

    @checks_arguments(condition='write it as pyarrow.compute.field("k") > 1')
    def filter(self, condition: Condition) -> Stream:
        """Keep the rows for which ``condition``, an Arrow expression or a function, is true."""
        return self._then(steps.Filter(condition))

    @checks_arguments(others="merge streams before key_by")
    def union(self, *others: Stream) -> Stream:
        """Merge streams that have the same columns, keeping duplicates."""
        for other in others:
            if other.time != self.time:
                raise ConfigError(
                    f"the streams of a union need the same event-time column, got {self.time!r} "
                    f"and {other.time!r}"
                )
        if not others:
            return self
        streams = (self, *others)
        union = Step(steps.Union(), tuple(stream.step for stream in streams))
        return Stream(union, self.time, all(stream.accepts_any_order for stream in streams))

    def any_order(self) -> Stream:
        """Declare that the next stateful step or sink may take the rows of a key in any order.

        That step is then neither refused nor delayed for the sake of order. Timers and the
        aggregates ``first`` and ``last`` still follow event time, if the stream has one.
        """
        return replace(self, accepts_any_order=True)

    @checks_arguments()
    def event_time(
        self,
        column: str,
        *,
        lateness: Duration = 0,
        idle_timeout: Duration | None = None,
        max_future: Duration | None = None,
    ) -> Stream:
        """Use the timestamps in ``column`` as event time. Call it before the first :meth:`key_by`.

        The watermark of a split is its latest timestamp minus ``lateness``. A split without rows
        for ``idle_timeout`` stops holding the watermark back. Timestamps more than ``max_future``
        ahead of the wall clock, by default one day, do not advance it; passing this also resets a
        checkpointed watermark that is beyond the bound.
        """
        idle_us = None if idle_timeout is None else positive_micros(idle_timeout, "idle_timeout")
        future_us = None if max_future is None else micros(max_future, "max_future")
        lateness_us = micros(lateness, "lateness")
        return self._timed(steps.EventTime(column, lateness_us, idle_us, future_us))

    @checks_arguments()
    def processing_time(self, column: str = "processing_time") -> Stream:
        """Set ``column`` to the UTC time at which each row is read, and use it as event time.

        The watermark follows the wall clock, also without rows. No row is late.
        """
        return self._timed(steps.EventTime(column, processing=True))

    @checks_arguments(columns="pass each column as an argument of its own")
    def key_by(self, *columns: str) -> KeyedStream:
        """Send all rows with equal values in ``columns`` to the same worker."""
        names = key_names(columns)
        return KeyedStream(self._then(steps.KeyBy(names)), names)

    def write(self, sink: Sink, *, name: str | None = None) -> Job:
        """Write each row exactly once. For several sinks, see :func:`laminar.flow.combine`."""
        check_sink(sink, "sink")
        rows, name = self, checked_name(name)
        if isinstance(sink, StagedSink) and sink.changes is not None:
            rows = self._upsert(sink.changes, name and f"to {name}")
        return Job(Step(steps.Write(sink, name), (rows.step,)))

    if not TYPE_CHECKING:  # so that type checkers still report this misuse

        def __getattr__(self, name: str) -> NoReturn:
            raise _no_such_step(self, name, KeyedStream, "call .key_by(column) first")

    def _upsert(self, changes: ChangeColumns, name: str | None) -> Stream:
        order = None
        if not self.accepts_any_order:
            row_order.check_one_row_per_key(self.step, changes.key)
            if changes.version is None:
                order = row_order.order_for_sink(self.step, self.time, changes)
        if order == "time":
            changes = replace(changes, version=self.time)
        return self.key_by(*changes.key)._fold(steps.Upsert(changes), name, order)

    def _timed(self, time: steps.EventTime) -> Stream:
        if steps.is_keyed(self.step):
            raise ConfigError(
                "call event_time or processing_time before the first key_by, where rows are still "
                "in source order"
            )
        return replace(self._then(time), time=time.column)

    def _then(self, operation: steps.Operation) -> Stream:
        return replace(self, step=Step(operation, (self.step,)))


@dataclass(frozen=True, slots=True)
class KeyedStream:
    """A stream that is partitioned by key.

    Choose when results are emitted (after every batch, or by :meth:`window`, :meth:`session` or
    :meth:`at_end`), then what is computed (:meth:`aggregate`, :meth:`top` or :meth:`fold`).
    """

    stream: Stream
    columns: tuple[str, ...]
    spans: steps.Window | steps.Session | steps.Whole | None = None
    expiry: steps.Ttl | None = None
    late: Late = None

    @checks_arguments(late=_LATE_REMEDY)
    def window(
        self,
        length: Duration | None = None,
        every: Duration | None = None,
        *,
        late: Late = None,
        timezone: str | None = None,
    ) -> KeyedStream:
        """Group by tumbling windows of ``length``, or hopping ones that start every ``every``.

        Each window is emitted once, with its start in the column ``window``. Windows are aligned to
        midnight of 1970-01-01 in ``timezone`` (an IANA name; default UTC). A row that has missed a
        window, or has no timestamp, fails the job, unless ``late`` is a sink for it or ``"drop"``.

        To regroup the results of another window, key them by ``window`` and omit ``length``.
        """
        time, late = self._time("a window"), checked_late(late)
        if (length is None) != (WINDOW in self.columns):
            raise ConfigError("pass a window length, or key by `window` and omit it")
        if length is None:
            if time == WINDOW_END:
                raise ConfigError("sessions cannot be regrouped by `window`: pass a window length")
            return replace(self, spans=steps.Window(time, 1, 1), late=late)
        window = step_arguments.time_window(time, length, every, timezone)
        return replace(self, spans=window, late=late)

    @checks_arguments(late=_LATE_REMEDY)
    def session(self, gap: Duration, *, late: Late = None) -> KeyedStream:
        """Group each key's rows into sessions, which end after ``gap`` without a row.

        Results have the first timestamp as ``window``, and the last one plus ``gap`` as
        ``window_end``, their event time. Rows behind the watermark are late, as in :meth:`window`.
        """
        if {WINDOW, WINDOW_END} & set(self.columns):
            raise ConfigError("a session adds `window` and `window_end`: rename the key column")
        session = steps.Session(self._time("a session"), positive_micros(gap, "gap"))
        return replace(self, spans=session, late=checked_late(late))

    def at_end(self) -> KeyedStream:
        """Emit each key's result once, when all input has been read."""
        return replace(self, spans=steps.Whole())

    @checks_arguments(late=_LATE_REMEDY)
    def ttl(self, duration: Duration, *, late: Late = None) -> KeyedStream:
        """Drop a key's running state when the watermark is ``duration`` past its latest row.

        Expiry is exact, because rows wait for the watermark. Those behind it are late, as in
        :meth:`window`. The memory is freed up to an eighth of ``duration`` later.
        """
        expiry = steps.Ttl(self._time("a ttl"), positive_micros(duration, "duration"))
        return replace(self, expiry=expiry, late=checked_late(late))

    @checks_arguments(late=_LATE_REMEDY)
    def fold(
        self,
        function: FoldFunction,
        state: Mapping[str, pa.DataType | str],
        *,
        timer: str | None = None,
        on_timer: FoldFunction | None = None,
        min_delay: Duration = 0,
        late: Late = None,
        name: str | None = None,
    ) -> Stream:
        """Keep custom state by key, with the columns ``state`` beside the key.

        ``function(state, batch)`` reads with ``state.get(keys)``, writes with ``state.put(rows)``
        and returns rows to emit, or None. In a window, the key and ``batch`` include the column
        ``window``, and the state itself is emitted when the window closes. With event time, rows
        wait for the watermark, and those behind it are late, as in :meth:`window`.

        ``timer`` names a timestamp column of the state. When the watermark reaches a key's value,
        it is set to null and ``on_timer(state, due)`` is called with the state rows that were due.
        Rows and timers take effect in event-time order, so ``function`` gets one row per key in
        each call. If it never sets a timer less than ``min_delay`` after a row, it gets all rows
        of that interval.
        """
        self._check_names(state)
        custom = step_arguments.custom_fold(function, state, timer, on_timer, min_delay)
        if custom.timer is not None:
            self._time("a timer")
            self._check_running("a timer")
        order = self._order_for("fold()", prefers_time=custom.timer is not None)
        return self._with_late(late)._fold(custom, name, order)

    def aggregate(self, **columns: Aggregate) -> Stream:
        """Aggregate by key: ``aggregate(clicks="count", spent=("price", "sum"))``.

        The functions are ``count``, ``count_distinct``, ``sum``, ``mean``, ``min``, ``max``,
        ``first`` and ``last`` (by event time, if the stream has one). All ignore nulls. Without a
        window, the updated values of the keys in each batch are emitted. A string as ``name``,
        other than ``"count"``, names the step.
        """
        name = columns.get("name")
        if name is None or (isinstance(name, str) and name != "count"):
            columns.pop("name", None)
        else:
            name = None
        self._check_names(columns)
        wanted, time = checked(columns), self.stream.time
        if not row_order.ignores_earlier_updates(self.stream.step, wanted):
            row_order.check_no_updates(self.stream.step, "aggregate")
        if steps.emits_updates(self.stream.step):
            time = None  # updates have no timestamp
        aggregates, keyed, order = Aggregates(self._state_key, wanted, time), self, None
        if aggregates.is_ordered:
            if not self.stream.accepts_any_order:
                order = self._order_for("first or last", prefers_time=True)
            has_windows = isinstance(self.spans, steps.Window | steps.Session)
            aggregates = replace(aggregates, needs_time=order == "time" and not has_windows)
        if time == WINDOW and aggregates.is_ordered:
            # A new window overwrites the column that orders the rows.
            rows = replace(self.stream, step=self.stream.step.inputs[0])
            keyed = replace(self, stream=rows.map(_keep_order).key_by(*self.columns).stream)
            aggregates = replace(aggregates, time=_ORDER)
        return keyed._fold(aggregates, name, order)

    @checks_arguments()
    def top(
        self,
        n: int,
        by: str | Sequence[str],
        *,
        descending: bool | Sequence[bool] = True,
        ties: bool = False,
        rank: str | None = None,
        name: str | None = None,
    ) -> Stream:
        """Keep the first ``n`` rows of each key, sorted by the columns ``by``; nulls sort last.

        Of equal rows, the later one counts as greater. ``ties`` also keeps rows equal to the last
        one, like SQL's ``rank()``. ``rank`` names a column to add, which counts from 1. Without a
        window, the whole ranking of the keys in each batch is emitted.
        """
        if n < 1:
            raise ConfigError(f"n must be a positive integer, got {n!r}")
        order = step_arguments.sort_order(by, descending)
        row_order.check_no_updates(self.stream.step, "top")
        known = (self.stream.time, *steps.result_key(self.stream.step))
        used = (*dict(order), *self._state_key)
        later = tuple(column for column in known if column and column not in used)
        return self._fold(Ranking(self._state_key, int(n), order, ties, rank, later), name)

    @checks_arguments(late=_LATE_REMEDY)
    def deduplicate(self, *, late: Late = None, name: str | None = None) -> Stream:
        """Emit the first row of each key. Bound the state with :meth:`ttl`.

        With event time, rows wait for the watermark. A row behind it that would have changed the
        result is late, as in :meth:`window`.
        """
        self._check_running("deduplicate")
        row_order.check_no_updates(self.stream.step, "deduplicate")
        order = self._order_for("deduplicate()", prefers_time=False)
        return self._with_late(late)._fold(steps.Deduplicate(), name, order)

    @checks_arguments(late=_JOIN_LATE_REMEDY, other="call key_by on it")
    def join(
        self,
        other: KeyedStream,
        *,
        within: Duration | None = None,
        how: Literal["inner", "left"] = "inner",
        right_columns: Mapping[str, pa.DataType | str] | None = None,
        late: tuple[Late, Late] | Literal["drop"] | None = None,
        name: str | None = None,
    ) -> Stream:
        """Pair the rows of both streams that have equal, non-null keys.

        With ``within``, rows match if their event times are at most that far apart, and old state
        is dropped; without it all rows are kept. Results have the keys first; a column of ``other``
        whose name is taken gets the suffix ``_right``.

        ``how="left"`` also emits a left row, padded with nulls, once it can no longer match. It
        requires ``right_columns``: the names and types of the columns to take from ``other``.
        A late row fails the job, unless ``late`` is ``"drop"``, or a sink for each stream.
        """
        return self._join(other, within, how, right_columns, late, name, asof=False)

    @checks_arguments(late=_JOIN_LATE_REMEDY, other="call key_by on it")
    def join_asof(
        self,
        other: KeyedStream,
        *,
        within: Duration | None = None,
        how: Literal["inner", "left"] = "inner",
        right_columns: Mapping[str, pa.DataType | str] | None = None,
        late: tuple[Late, Late] | Literal["drop"] | None = None,
        name: str | None = None,
    ) -> Stream:
        """Pair each row with the latest row of ``other`` that has its key and is not after it.

        A row is emitted when the watermark passes it. ``within`` limits the age of the match; the
        other arguments are those of :meth:`join`.
        """
        return self._join(other, within, how, right_columns, late, name, asof=True)

    def _join(
        self,
        other: KeyedStream,
        within: Duration | None,
        how: str,
        right_columns: Mapping[str, pa.DataType | str] | None,
        late: tuple[Late, Late] | Late,
        name: str | None,
        *,
        asof: bool,
    ) -> Stream:
        if self.columns != other.columns:
            mine, others = ", ".join(self.columns), ", ".join(other.columns)
            raise ConfigError(f"both streams of a join need the same keys: {mine} is not {others}")
        if self.spans or other.spans or self.expiry or other.expiry:
            raise ConfigError("a join takes `within`, not a window or a ttl")
        schema = step_arguments.right_schema(how, right_columns)
        times = None
        if within is not None or asof:
            if self.stream.time is None or other.stream.time is None:
                raise ConfigError("an interval or as-of join needs .event_time on both streams")
            times = (self.stream.time, other.stream.time)
        lates = step_arguments.late_pair(late, timed=times is not None)
        within_us = None if within is None else micros(within, "within")
        left, name = how == "left", checked_name(name)
        join = steps.Join(self.columns, times, within_us, asof, left, schema, lates, name)
        time = self.stream.time if times else None  # otherwise rows of any age can still match
        return Stream(Step(join, (self.stream.step, other.stream.step)), time)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            raise _no_such_step(self, name, Stream, "call it before key_by, or after aggregate")

    def _time(self, feature: str) -> str:
        if self.stream.time is None:
            raise ConfigError(
                f"{feature} needs timestamps: call .event_time(column) or .processing_time() "
                "before .key_by"
            )
        return self.stream.time

    def _check_running(self, feature: str) -> None:
        if self.spans is not None:
            raise ConfigError(f"{feature} cannot be combined with window, session or at_end")

    def _check_names(self, columns: Iterable[str]) -> None:
        added = (WINDOW_END,) if isinstance(self.spans, steps.Session) else ()
        for name in columns:
            if name in (*self._state_key, *added):
                raise ConfigError(f"{name!r} is a key or window column: choose another name")

    def _order_for(self, method: str, *, prefers_time: bool) -> steps.RowOrder | None:
        step = self.stream.step
        if self.stream.accepts_any_order:
            return "time" if prefers_time and row_order.has_event_time(step) else None
        return row_order.order_for_step(step, self.columns, method, prefers_time=prefers_time)

    def _with_late(self, late: Late) -> KeyedStream:
        if late is not None and self.late is not None:
            raise ConfigError("the window, session or ttl of this step already has late=")
        return replace(self, late=checked_late(late) or self.late)

    def _fold(
        self, reduction: steps.Reduction, name: str | None, order: steps.RowOrder | None = None
    ) -> Stream:
        if self.expiry is not None:
            self._check_running("a ttl")
            if row_order.has_event_time(self.stream.step) and not self.stream.accepts_any_order:
                order = "time"
        fold = steps.Fold(self._state_key, reduction, self.spans, self.expiry, order=order)
        fold = replace(fold, time=self.stream.time, name=checked_name(name), late=(self.late,))
        if self.late is not None and self.stream.time is None:
            raise ConfigError("a step without event time has no late rows: remove late=")
        times = {steps.Window: WINDOW, steps.Session: WINDOW_END, steps.Whole: None}
        time = times.get(type(self.spans), self.stream.time)
        return Stream(Step(fold, (self.stream.step,)), time)

    @property
    def _state_key(self) -> tuple[str, ...]:
        if not isinstance(self.spans, steps.Window | steps.Session) or WINDOW in self.columns:
            return self.columns
        return (*self.columns, WINDOW)


def read(source: Source, *, name: str | None = None) -> Stream:
    """Start a job with the rows of ``source``."""
    if not isinstance(source, Source):
        raise ConfigError(
            f"source: {type(source).__name__} cannot be replayed after a failure: pass "
            "flow.files(…), flow.folder(…), or flow.batches(function) that can start at any batch"
        )
    return Stream(Step(steps.Read(source, checked_name(name))))


@checks_arguments(jobs="end each stream with .write(sink)")
def combine(*jobs: Job) -> Job:
    """One job with the sinks of all ``jobs``. Streams that they share are computed once."""
    if not jobs:
        raise ConfigError("combine takes one or more jobs")
    writes = [step for job in jobs for step in (job.last, *job.others)]
    sinks = [step.operation.sink for step in writes if isinstance(step.operation, steps.Write)]
    if any(sinks.count(sink) > 1 for sink in sinks):
        raise ConfigError("two streams write to the same sink: use a.union(b).write(sink)")
    return Job(writes[0], tuple(writes[1:]))


def _keep_order(batch: pa.RecordBatch) -> pa.RecordBatch:
    return batch.append_column(_ORDER, batch.column(column_index(batch.schema, WINDOW)))


def _no_such_step(stream: object, name: str, other_kind: type, remedy: str) -> AttributeError:
    advice = f": {remedy}" if hasattr(other_kind, name) else ""
    return AttributeError(f"a {type(stream).__name__} has no attribute {name!r}{advice}")
