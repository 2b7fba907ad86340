"""The logical graph of a job: the operations that the builder records."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.codec import ArrowData
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.sources import Source
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.ranking import Ranking
from laminar.flow.staging.changes import ChangeColumns
from laminar.state.keyed_state import KeyedState
from laminar.support.redaction import redacted_repr

WINDOW: Final = "window"
"""The column that holds the start of a row's window."""

WINDOW_END: Final = "window_end"
"""The column that holds the end of a session."""

DROP: Final = "drop"

Late: TypeAlias = Sink | Literal["drop"] | None
"""Where late rows go. With None, a late row fails the job."""

RowOrder: TypeAlias = Literal["time", "source"]
"""What orders the rows of a key: event time, or their place in the source."""

MAX_FUTURE_US: Final = 86_400 * 10**6
"""The default of ``max_future``. Local times without a zone are up to 14 hours ahead of UTC."""

Function: TypeAlias = Callable[[pa.RecordBatch], ArrowData | Mapping[str, Any] | None]
"""Transforms a batch into any Arrow-compatible data, a dict of columns, or None for no rows."""

Condition: TypeAlias = pc.Expression | Callable[[pa.RecordBatch], object]
"""``pc.field("price") > 100``, or a function that returns a boolean array."""

FoldFunction: TypeAlias = Callable[[KeyedState, pa.RecordBatch], ArrowData | None]
"""Updates the state from a batch and returns the rows to emit."""


@dataclass(frozen=True, slots=True)
class Read:
    """Reads a source."""

    source: Source
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Map:
    """Transforms batches."""

    function: Function
    planned: bool = False
    """Whether the planner added this step."""


@dataclass(frozen=True, slots=True)
class Filter:
    """Keeps the rows that satisfy a condition."""

    condition: Condition


@dataclass(frozen=True, slots=True)
class EventTime:
    """Generates watermarks from a timestamp column."""

    column: str
    lateness_us: int = 0
    idle_timeout_us: int | None = None
    max_future_us: int | None = None
    """None for :data:`MAX_FUTURE_US`, which never resets a checkpointed watermark."""
    processing: bool = False
    """Whether the column is added from the wall clock."""


@dataclass(frozen=True, slots=True)
class Union:
    """Merges its inputs."""


@dataclass(frozen=True, slots=True)
class KeyBy:
    """Partitions rows by key."""

    columns: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Window:
    """Windows that are ``length_us`` long and start every ``every_us``."""

    column: str
    length_us: int
    every_us: int
    timezone: str | None = None


@dataclass(frozen=True, slots=True)
class Session:
    """Windows that end after ``gap_us`` without a row."""

    column: str
    gap_us: int


@dataclass(frozen=True, slots=True)
class Whole:
    """One window over the whole input."""


@dataclass(frozen=True, slots=True)
class Timer:
    """The state column that holds each key's timer, and the callback."""

    column: str
    callback: FoldFunction
    min_delay_us: int = 0
    """The fold never sets a timer sooner than this after its rows."""


@dataclass(frozen=True, slots=True)
class Custom:
    """A user's fold function, with the state columns it keeps beside the key."""

    function: FoldFunction
    state: pa.Schema
    timer: Timer | None = None


@dataclass(frozen=True, slots=True)
class Deduplicate:
    """Keeps the first row of each key."""


@dataclass(frozen=True, slots=True)
class Upsert:
    """Passes the changes of each key on to a keyed sink, on one worker."""

    changes: ChangeColumns
    """Those of the sink. If event time orders the rows, it is their version."""


@dataclass(frozen=True, slots=True)
class Ttl:
    """Expires a key ``length_us`` after the latest timestamp in ``column`` of its rows."""

    column: str
    length_us: int


Reduction: TypeAlias = Custom | Aggregates | Ranking | Deduplicate | Upsert


@dataclass(frozen=True, slots=True)
class Fold:
    """Keeps state by ``by``: the key and, in a window, the column ``window``."""

    by: tuple[str, ...]
    reduction: Reduction
    window: Window | Session | Whole | None = None
    ttl: Ttl | None = None
    combined: bool = False
    """Whether the input is partial aggregates, computed before the exchange."""
    time: str | None = None
    """The event-time column of the input."""
    name: str | None = None
    order: RowOrder | None = None
    """None if the rows arrive in order, or if their order does not matter."""
    late: tuple[Late, ...] = (None,)
    """For each input."""

    @property
    def timer(self) -> Timer | None:
        """The timer of a user's fold."""
        return self.reduction.timer if isinstance(self.reduction, Custom) else None

    @property
    def method(self) -> str:
        """Names the step in messages."""
        names = {Aggregates: "aggregate", Ranking: "top", Custom: "fold", Upsert: "upsert"}
        return names.get(type(self.reduction), "deduplicate")

    @property
    def depends_on_order(self) -> bool:
        """Whether the reduction's result depends on the order of a key's rows."""
        if isinstance(self.reduction, Aggregates):
            return self.reduction.is_ordered
        return not isinstance(self.reduction, Ranking)

    @property
    def order_remedies(self) -> str:
        """The advice if the source turns out to have no order for the rows of a key."""
        is_sink = isinstance(self.reduction, Upsert)
        return order_remedies(is_sink=is_sink, suggests_time=self.time not in self.by)

    @property
    def sorts_rows(self) -> bool:
        """Whether rows wait for the watermark. A session sorts its own; others compare times."""
        if self.order != "time" or isinstance(self.window, Session):
            return False
        return self.ttl is not None or isinstance(self.reduction, Custom | Deduplicate)


@dataclass(frozen=True, slots=True)
class Join:
    """Matches the rows of two inputs by key."""

    by: tuple[str, ...]
    times: tuple[str, str] | None
    """The event-time column of each input, if the join depends on time."""
    within_us: int | None
    asof: bool = False
    left: bool = False
    right_columns: pa.Schema | None = None
    late: tuple[Late, ...] = (None, None)
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Write:
    """Writes to a sink."""

    sink: Sink
    name: str | None = None


Stateless: TypeAlias = Map | Filter | EventTime
Operation: TypeAlias = Read | Stateless | Union | KeyBy | Fold | Join | Write


@redacted_repr
@dataclass(frozen=True, slots=True, eq=False)
class Step:
    """One operation and its inputs."""

    operation: Operation
    inputs: tuple[Step, ...] = ()


def is_keyed(step: Step) -> bool:
    """Whether the rows of this step have been partitioned by key."""
    return isinstance(step.operation, KeyBy) or any(map(is_keyed, step.inputs))


def emits_updates(step: Step) -> bool:
    """Whether a row of this step may replace an earlier one."""
    fold = step.operation
    if isinstance(fold, Fold):
        return fold.window is None and isinstance(fold.reduction, Aggregates | Ranking)
    return any(map(emits_updates, step.inputs))


def origin_of(step: Step) -> Step:
    """The step whose rows this one maps, filters or partitions."""
    while isinstance(step.operation, Stateless | KeyBy):
        step = step.inputs[0]
    return step


def result_key(step: Step) -> tuple[str, ...]:
    """The key of the windows or totals that this step passes on, which arrive in no fixed order."""
    fold = origin_of(step).operation
    return fold.by if isinstance(fold, Fold) and fold.window is not None else ()


def order_remedies(*, is_sink: bool, suggests_time: bool) -> str:
    """The advice for a step that no order reaches."""
    remedies = ["pass version= to the sink"] if is_sink else []
    if suggests_time:
        remedies.append("order the source's rows with event_time()")
    place = "write" if is_sink else "key_by"
    return ", or ".join(
        [*remedies, f"call any_order() before {place} if the order does not matter"]
    )
