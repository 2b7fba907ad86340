"""Whether the changes of a key reach a keyed sink in the order that its user expects. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.ranking import Ranking
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.steps import (
    Deduplicate,
    EventTime,
    Fold,
    Join,
    Step,
    Union,
    emits_updates,
    origin_of,
)


def is_in_order(step: Step, key: Sequence[str]) -> bool:
    """Whether the rows are results of state by ``key``, whose order no timestamp may change."""
    fold = origin_of(step)[0].operation
    if not isinstance(fold, Fold) or isinstance(fold.reduction, Deduplicate):
        return False
    return set(fold.by) <= set(key)


def order_warnings(step: Step, changes: ChangeColumns, time: str | None) -> Iterator[str]:
    """The reasons why the table may keep another change of a key than the expected one."""
    origin, is_mapped = origin_of(step)
    operation, key = origin.operation, set(changes.key)
    reduction = operation.reduction if isinstance(operation, Fold) else None
    if isinstance(operation, Union) and not is_mapped:
        for upstream in origin.inputs:
            yield from order_warnings(upstream, changes, time)
    if isinstance(reduction, Ranking) and reduction.n > 1 and not is_mapped:
        is_final = not emits_updates(origin) and key > set(reduction.by)
        if not (is_final or reduction.rank in key):
            yield "top() emits several rows per key: give it rank=, and add that to the sink's key"
    if changes.version is not None:
        return
    if isinstance(operation, EventTime) and operation.lateness_us:
        yield (
            "a sink with a key takes the rows of a split as they arrive, also within lateness: "
            f"pass version={operation.column!r} to keep the latest"
        )
    if isinstance(operation, Fold | Join) and not _keeps_order(
        origin, changes.key, time, is_mapped
    ):
        yield (
            f"after the step by {', '.join(operation.by)}, the changes of a sink's key have no "
            "order, so any of them may end up as the last: pass version= to the sink"
        )


def _keeps_order(step: Step, key: Sequence[str], time: str | None, is_mapped: bool) -> bool:
    """Whether a stateful step is known to keep the order of the changes of ``key``."""
    operation = step.operation
    if not isinstance(operation, Fold):
        return isinstance(operation, Join) and operation.asof
    is_renamed = is_mapped and isinstance(operation.reduction, Aggregates)  # probably
    is_timed = time is not None and not emits_updates(step)
    return set(operation.by) <= set(key) or is_renamed or is_timed
