"""The job builder. It records a graph of steps and runs nothing.

Streams are immutable: every method returns a new one, and any stream can be used again. The
optional ``name`` of a source, stateful step or sink identifies it when a changed job resumes.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Mapping, Sequence, Sized
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal, NoReturn

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.flow import steps
from laminar.flow.change_order import is_in_order, order_warnings
from laminar.flow.connectors.sinks import Sink, check_sink
from laminar.flow.connectors.sources import Source
from laminar.flow.durations import Duration, micros, positive_micros
from laminar.flow.operators.aggregates import Aggregate, Aggregates, checked
from laminar.flow.operators.ranking import Ranking
from laminar.flow.operators.windows import check_timezone
from laminar.flow.staging.sink import StagedSink
from laminar.flow.steps import WINDOW, WINDOW_END, Condition, FoldFunction, Function, Step
from laminar.partition.partitioner import column_index, key_names

DEFAULT_NAME: Final = "job"
"""Distinct jobs may share this name, so the location of their stores tells them apart."""

_ORDER: Final = "#order"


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
        inputs = tuple(stream.step for stream in (self, *others))
        return replace(self, step=Step(steps.Union(), inputs))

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
        ahead of the wall clock do not advance it; setting this also resets a checkpointed
        watermark that is beyond the bound.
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
        rows, name = self, _checked_name(name)
        if isinstance(sink, StagedSink) and (changes := sink.changes):
            for warning in order_warnings(self.step, changes):
                warnings.warn(warning, stacklevel=2)
            time = None if is_in_order(self.step, changes.key) else self.time
            keyed = replace(self, time=time).key_by(*changes.key)
            rows = keyed._fold(steps.Upsert(changes.version is not None), name and f"to {name}")
        return Job(Step(steps.Write(sink, name), (rows.step,)))

    if not TYPE_CHECKING:  # so that type checkers still report this misuse

        def __getattr__(self, name: str) -> NoReturn:
            raise _no_such_step(self, name, KeyedStream, "call .key_by(column) first")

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

    @checks_arguments(late="pass one such as flow.parquet(…)")
    def window(
        self,
        length: Duration | None = None,
        every: Duration | None = None,
        *,
        late: Sink | None = None,
        timezone: str | None = None,
    ) -> KeyedStream:
        """Group by tumbling windows of ``length``, or hopping ones that start every ``every``.

        Each window is emitted once, with its start in the column ``window``. Late rows are counted
        and written to ``late``, if given. Windows are aligned to midnight of 1970-01-01 in
        ``timezone`` (an IANA name; default UTC).

        To regroup the results of another window, key them by ``window`` and omit ``length``.
        """
        _check_late(late)
        time = self._time("a window")
        if (length is None) != (WINDOW in self.columns):
            raise ConfigError("pass a window length, or key by `window` and omit it")
        if length is None:
            if time == WINDOW_END:
                raise ConfigError("sessions cannot be regrouped by `window`: pass a window length")
            return replace(self, spans=steps.Window(time, 1, 1, late))
        length_us = micros(length, "length")
        every_us = length_us if every is None else micros(every, "every")
        if not 0 < every_us <= length_us or length_us % every_us:
            raise ConfigError(
                f"the window length must be a multiple of `every`, got {length} and {every}"
            )
        if timezone is not None:
            check_timezone(timezone, every_us)
        return replace(self, spans=steps.Window(time, length_us, every_us, late, timezone))

    @checks_arguments(late="pass one such as flow.parquet(…)")
    def session(self, gap: Duration, *, late: Sink | None = None) -> KeyedStream:
        """Group each key's rows into sessions, which end after ``gap`` without a row.

        Results have the first timestamp as ``window``, and the last one plus ``gap`` as
        ``window_end``, their event time. Rows behind the watermark are late.
        """
        _check_late(late)
        if {WINDOW, WINDOW_END} & set(self.columns):
            raise ConfigError("a session adds `window` and `window_end`: rename the key column")
        session = steps.Session(self._time("a session"), positive_micros(gap, "gap"), late)
        return replace(self, spans=session)

    def at_end(self) -> KeyedStream:
        """Emit each key's result once, when all input has been read."""
        return replace(self, spans=steps.Whole())

    @checks_arguments()
    def ttl(self, duration: Duration) -> KeyedStream:
        """Drop a key's running state when the watermark is ``duration`` past its latest row.

        Expiry is exact. The memory is freed up to an eighth of ``duration`` later.
        """
        return replace(
            self, expiry=steps.Ttl(self._time("a ttl"), positive_micros(duration, "duration"))
        )

    @checks_arguments()
    def fold(
        self,
        function: FoldFunction,
        state: Mapping[str, pa.DataType | str],
        *,
        timer: str | None = None,
        on_timer: FoldFunction | None = None,
        min_delay: Duration = 0,
        name: str | None = None,
    ) -> Stream:
        """Keep custom state by key, with the columns ``state`` beside the key.

        ``function(state, batch)`` reads with ``state.get(keys)``, writes with ``state.put(rows)``
        and returns rows to emit, or None. In a window, the key and ``batch`` include the column
        ``window``, and the state itself is emitted when the window closes.

        ``timer`` names a timestamp column of the state. When the watermark reaches a key's value,
        it is set to null and ``on_timer(state, due)`` is called with the state rows that were due.
        Rows and timers take effect in event-time order, so ``function`` gets one row per key in
        each call. If it never sets a timer less than ``min_delay`` after a row, it gets all rows
        of that interval.
        """
        self._check_names(state)
        schema = pa.schema(dict(state))  # type: ignore[arg-type]
        delay_us = micros(min_delay, "min_delay")
        if timer is None and on_timer is None and not delay_us:
            return self._fold(steps.Custom(function, schema), name)
        if timer is None or on_timer is None:
            raise ConfigError("pass both timer and on_timer")
        if timer not in state or not pa.types.is_timestamp(schema.field(timer).type):
            raise ConfigError(f"timer must name a timestamp column of the state, got {timer!r}")
        self._time("a timer")
        self._check_running("a timer")
        custom = steps.Custom(function, schema, steps.Timer(timer, on_timer, delay_us))
        return self._fold(custom, name)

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
        if steps.emits_updates(self.stream.step):
            time = None  # updates have no timestamp, and arrive in order
            if any(function in ("count", "sum", "mean") for _, _, function in wanted):
                _warn_of_updates("aggregate", stacklevel=3)
        aggregates = Aggregates(self._state_key, wanted, time)
        if time == WINDOW and aggregates.is_ordered:
            # A new window overwrites the column that orders the rows.
            rows = replace(self.stream, step=self.stream.step.inputs[0])
            keyed = replace(self, stream=rows.map(_keep_order).key_by(*self.columns).stream)
            return keyed._fold(replace(aggregates, time=_ORDER), name)
        return self._fold(aggregates, name)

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
        names = [by] if isinstance(by, str) else list(by)
        directions = descending if isinstance(descending, Sized) else [descending] * len(names)
        if n < 1:
            raise ConfigError(f"n must be a positive integer, got {n!r}")
        if not names or len(names) != len(directions):
            raise ConfigError("top needs at least one sort column, and one `descending` for each")
        if steps.emits_updates(self.stream.step):
            _warn_of_updates("top", stacklevel=4)
        order = tuple(zip(names, directions, strict=True))
        known = (self.stream.time, *steps.result_key(self.stream.step))
        used = (*names, *self._state_key)
        later = tuple(column for column in known if column and column not in used)
        return self._fold(Ranking(self._state_key, int(n), order, ties, rank, later), name)

    def deduplicate(self, *, name: str | None = None) -> Stream:
        """Emit the first row of each key. Bound the state with :meth:`ttl`."""
        self._check_running("deduplicate")
        return self._fold(steps.Deduplicate(), name)

    @checks_arguments(late="pass (left_sink, right_sink)", other="call key_by on it")
    def join(
        self,
        other: KeyedStream,
        *,
        within: Duration | None = None,
        how: Literal["inner", "left"] = "inner",
        right_columns: Mapping[str, pa.DataType | str] | None = None,
        late: tuple[Sink | None, Sink | None] = (None, None),
        name: str | None = None,
    ) -> Stream:
        """Pair the rows of both streams that have equal, non-null keys.

        With ``within``, rows match if their event times are at most that far apart, and old state
        is dropped; without it all rows are kept. Results have the keys first; a column of ``other``
        whose name is taken gets the suffix ``_right``.

        ``how="left"`` also emits a left row, padded with nulls, once it can no longer match. It
        requires ``right_columns``: the names and types of the columns to take from ``other``.
        ``late`` is a sink for the late rows of each stream.
        """
        return self._join(other, within, how, right_columns, late, name, asof=False)

    @checks_arguments(late="pass (left_sink, right_sink)", other="call key_by on it")
    def join_asof(
        self,
        other: KeyedStream,
        *,
        within: Duration | None = None,
        how: Literal["inner", "left"] = "inner",
        right_columns: Mapping[str, pa.DataType | str] | None = None,
        late: tuple[Sink | None, Sink | None] = (None, None),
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
        late: tuple[Sink | None, Sink | None],
        name: str | None,
        *,
        asof: bool,
    ) -> Stream:
        if self.columns != other.columns:
            mine, others = ", ".join(self.columns), ", ".join(other.columns)
            raise ConfigError(f"both streams of a join need the same keys: {mine} is not {others}")
        if self.spans or other.spans or self.expiry or other.expiry:
            raise ConfigError("a join takes `within`, not a window or a ttl")
        if how not in ("inner", "left"):
            raise ConfigError(f"how must be 'inner' or 'left', got {how!r}")
        if how == "left" and right_columns is None:
            raise ConfigError(
                "a left join needs right_columns={name: type}, because it may have to emit nulls "
                "before any right row has arrived"
            )
        times = None
        if within is not None or asof:
            if self.stream.time is None or other.stream.time is None:
                raise ConfigError("an interval or as-of join needs .event_time on both streams")
            times = (self.stream.time, other.stream.time)
        _check_late_pair(late, timed=times is not None)
        within_us = None if within is None else micros(within, "within")
        schema = None if right_columns is None else pa.schema(dict(right_columns))  # type: ignore[arg-type]
        left, name = how == "left", _checked_name(name)
        join = steps.Join(self.columns, times, within_us, asof, left, schema, tuple(late), name)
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

    def _fold(self, reduction: steps.Reduction, name: str | None) -> Stream:
        if self.expiry is not None:
            self._check_running("a ttl")
        fold = steps.Fold(self._state_key, reduction, self.spans, self.expiry)
        fold = replace(fold, time=self.stream.time, name=_checked_name(name))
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
    return Stream(Step(steps.Read(source, _checked_name(name))))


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


def _checked_name(name: object) -> str | None:
    if name is None or (isinstance(name, str) and name):
        return name
    raise ConfigError(f"the name of a step must be a non-empty string, got {name!r}")


def _check_late(sink: object) -> None:
    if sink is not None:
        check_sink(sink, "late")


def _check_late_pair(late: object, *, timed: bool) -> None:
    if not isinstance(late, Sequence) or len(late) != 2 or (late[0] and late[0] == late[1]):
        raise ConfigError(
            "a join takes late=(left_sink, right_sink): two different sinks, or None for either"
        )
    for sink in late:
        _check_late(sink)
        if sink is not None and not timed:
            raise ConfigError("a join without `within` has no late rows: remove late=")


def _keep_order(batch: pa.RecordBatch) -> pa.RecordBatch:
    return batch.append_column(_ORDER, batch.column(column_index(batch.schema, WINDOW)))


def _warn_of_updates(method: str, stacklevel: int) -> None:
    warnings.warn(
        f"{method}() follows a running aggregate or top, which emits a row for every update of a "
        "key, so keys are counted more than once: add window(), session() or at_end() to the "
        "first one",
        stacklevel=stacklevel,
    )


def _no_such_step(stream: object, name: str, other_kind: type, remedy: str) -> AttributeError:
    advice = f": {remedy}" if hasattr(other_kind, name) else ""
    return AttributeError(f"a {type(stream).__name__} has no attribute {name!r}{advice}")
