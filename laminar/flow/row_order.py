"""Which order of a key's rows reaches a step, decided when the job is built. Pure.

Invariant: a step whose result depends on that order follows ``version``, or else event time, or
else the order of its source. If none of them reaches the step, the job is refused.

The rows of a key keep their order only if they all take one path. That path begins at a source, or
at the step that computes them. A step by another key spreads them over workers, and a union over
batches.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from laminar.errors import ConfigError
from laminar.flow.operators.aggregates import Aggregates, Specification
from laminar.flow.operators.ranking import Ranking
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.steps import (
    WINDOW,
    EventTime,
    Fold,
    Join,
    KeyBy,
    Read,
    RowOrder,
    Session,
    Step,
    Union,
    Window,
    emits_updates,
    order_remedies,
    origin_of,
)

_FINAL_UPDATE: Final = {"count": "max", "count_distinct": "max", "max": "max", "min": "min"}
"""For a running aggregate that moves in one direction, the function that picks its last update."""


def has_event_time(step: Step) -> bool:
    """Whether timestamps order the rows. Updates have none, and processing time is arrival."""
    operation = step.operation
    if isinstance(operation, EventTime):
        return not operation.processing
    if isinstance(operation, Fold) and operation.window is not None:
        return isinstance(operation.window, Window | Session)
    if emits_updates(step) or (isinstance(operation, Join) and operation.times is None):
        return False
    return any(map(has_event_time, step.inputs))


def order_for_step(
    step: Step, key: Sequence[str], method: str, *, prefers_time: bool
) -> RowOrder | None:
    """The order in which ``method`` takes the rows of ``step``; None if they arrive in order."""
    if _is_computed_by(step, key):
        return "time" if prefers_time and has_event_time(step) else None
    if has_event_time(step) and not _has_simultaneous_rows(step, key):
        return "time"
    return _source_order(step, method, key, is_sink=False)


def order_for_sink(step: Step, time: str | None, changes: ChangeColumns) -> RowOrder | None:
    """Like :func:`order_for_step`, for a sink with a key and without a version."""
    key = changes.key
    if _is_computed_by(step, key):
        return None
    if has_event_time(step) and time not in changes.names and not _has_simultaneous_rows(step, key):
        return "time"
    return _source_order(step, "the sink", key, is_sink=True)


def check_one_row_per_key(step: Step, key: Sequence[str]) -> None:
    """Refuse results that would overwrite each other in a table with ``key``, or stay stale."""
    origin = origin_of(step)
    fold = origin.operation
    if isinstance(fold, Union):
        for branch in origin.inputs:
            check_one_row_per_key(branch, key)
    for name, _, function in _running_aggregates(origin):
        if name in key and function != "first":
            raise ConfigError(
                f"the sink's key has the running aggregate {name!r}, so each update would add a "
                "row: remove it from the key, or add window(), session() or at_end()"
            )
    if not isinstance(fold, Fold) or not isinstance(ranking := fold.reduction, Ranking):
        return
    may_be_distinct = not emits_updates(origin) and set(key) > set(ranking.by)
    if not may_be_distinct and (ranking.ties or (ranking.n > 1 and ranking.rank not in key)):
        raise ConfigError(
            "top() emits several rows per key of the sink: give it rank= and no ties=, and add "
            "the rank to the sink's key"
        )


def ignores_earlier_updates(step: Step, aggregates: Sequence[Specification]) -> bool:
    """Whether ``aggregates`` of running results depend only on the last update of each key.

    ``step`` keys the results. A function before it could turn a rising column into any other.
    """
    key, (results,) = step.operation, step.inputs
    picks = {
        name: _FINAL_UPDATE.get(function) for name, _, function in _running_aggregates(results)
    }
    if not isinstance(key, KeyBy) or picks.keys() & key.columns:  # rows would change their group
        picks = {}
    return all(function in ("last", picks.get(str(source))) for _, source, function in aggregates)


def check_no_updates(step: Step, method: str) -> None:
    """Refuse to compute with running results, of which only the last of each key is true."""
    if emits_updates(step):
        raise ConfigError(
            f"{method}() follows a running aggregate or top, and would take each update of a key "
            "as a new row: add window(), session() or at_end() to the first one, or compute both "
            "from the same input rows"
        )


def _running_aggregates(step: Step) -> Sequence[Specification]:
    fold = step.operation
    if isinstance(fold, Fold) and isinstance(fold.reduction, Aggregates) and fold.window is None:
        return fold.reduction.columns
    return ()


def _has_timestamps(step: Step) -> bool:
    """Whether the source of any row has event time, even if that does not reach ``step``."""
    if isinstance(step.operation, EventTime):
        return not step.operation.processing
    return any(map(_has_timestamps, step.inputs))


def _is_computed_by(step: Step, key: Sequence[str]) -> bool:
    """Whether the rows of each ``key`` come from one key of a stateful step, and so in order."""
    fold = origin_of(step).operation
    return isinstance(fold, Fold) and set(fold.by) <= set(key)


def _has_simultaneous_rows(step: Step, key: Sequence[str]) -> bool:
    """Whether a step gives several rows of a ``key`` the same time: in a window, or as pairs."""
    operation = step.operation
    if isinstance(operation, Fold) and operation.window is not None:
        return not set(operation.by) <= {*key, WINDOW}
    if isinstance(operation, Join):
        return not operation.asof or _has_simultaneous_rows(step.inputs[0], key)
    return any(_has_simultaneous_rows(before, key) for before in step.inputs)


def _source_order(step: Step, subject: str, key: Sequence[str], *, is_sink: bool) -> RowOrder:
    operation = origin_of(step).operation
    if isinstance(operation, Read):
        return "source"
    cause = "a union"
    if isinstance(operation, Fold | Join):
        kind = "join" if isinstance(operation, Join) else "step"
        cause = f"the {kind} by {', '.join(operation.by)}"
    loses_time = _has_timestamps(step) or emits_updates(step) or isinstance(operation, Join)
    remedies = order_remedies(is_sink=is_sink, suggests_time=not loses_time)
    raise ConfigError(
        f"{subject} depends on the order of the rows of each {', '.join(key)}, which {cause} does "
        f"not keep: {remedies}"
    )
