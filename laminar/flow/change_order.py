"""Whether the changes of a key reach a keyed sink in the order that its user expects. Pure.

The changes of a key keep their order only if they all take one path. That path begins at a source,
or at the step that computes them. A step by another key spreads them over workers, and two
branches spread them over batches.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from laminar.flow.operators.ranking import Ranking
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.steps import (
    Deduplicate,
    EventTime,
    Fold,
    Join,
    Operation,
    Read,
    Step,
    Union,
    emits_updates,
    origin_of,
)

_REMEDY = "so any change of a key may end up as the last: pass version= to the sink"


def is_in_order(step: Step, key: Sequence[str]) -> bool:
    """Whether the rows are results of state by ``key``, whose order no timestamp may change."""
    fold = origin_of(step).operation
    return isinstance(fold, Fold) and _computes_rows(fold) and set(fold.by) <= set(key)


def order_warnings(step: Step, changes: ChangeColumns) -> Iterator[str]:
    """The reasons why the table may keep another change of a key than the expected one."""
    operation, key = step.operation, set(changes.key)
    if isinstance(operation, Fold) and _repeats_key(step, operation, key):
        yield (
            "top() emits several rows per key: give it rank= and no ties=, and add the rank to the "
            "sink's key"
        )
    if changes.version is None and (reason := _why_unordered(step, key)):
        yield reason
    elif not _computes_rows(operation):
        for before in step.inputs[:1] if isinstance(operation, Join) else step.inputs:
            yield from order_warnings(before, changes)


def _computes_rows(operation: Operation) -> bool:
    """Whether a step emits its own results, instead of passing rows on."""
    return isinstance(operation, Fold) and not isinstance(operation.reduction, Deduplicate)


def _why_unordered(step: Step, key: set[str]) -> str | None:
    operation = step.operation
    if isinstance(operation, EventTime) and operation.lateness_us:
        return (
            "a sink with a key takes the rows of a split as they arrive, also within lateness: "
            f"pass version={operation.column!r} to keep the latest"
        )
    if isinstance(operation, Union):
        sources = [source for branch in step.inputs for source in _sources(branch)]
        if len(set(sources)) < len(sources):
            return f"a union merges branches of one stream in no order, {_REMEDY}"
    if isinstance(operation, Fold | Join):
        emits_pairs = isinstance(operation, Join) and not operation.asof
        if emits_pairs or not set(operation.by) <= key:
            by = ", ".join(operation.by)
            return f"the step by {by} does not keep the order of rows, {_REMEDY}"
    return None


def _sources(step: Step) -> set[int]:
    """The identities of the sources whose rows reach ``step``."""
    if isinstance(step.operation, Read):
        return {id(step.operation.source)}
    return {source for before in step.inputs for source in _sources(before)}


def _repeats_key(step: Step, fold: Fold, key: set[str]) -> bool:
    """Whether one result of a ranking may have several rows with one ``key``."""
    ranking = fold.reduction
    if not isinstance(ranking, Ranking) or (not emits_updates(step) and key > set(ranking.by)):
        return False
    return ranking.ties or (ranking.n > 1 and ranking.rank not in key)
