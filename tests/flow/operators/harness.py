"""Runs the operator of a job without workers: each batch at once, as they are given."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pyarrow as pa

from laminar.flow.execution_plan import make_plan
from laminar.flow.operators.fold_operators import Operator
from laminar.flow.operators.row_functions import apply
from laminar.flow.operators.watermarks import BEGIN_OF_TIME
from laminar.flow.runtime.stage_executor import operator_of
from laminar.flow.stream import Job
from laminar.state.keyed_state import KeyedState

Event = tuple[int, pa.RecordBatch] | int
"""Rows for one side, or a watermark."""


def operator_with_state(
    job: Job, watermark: int = BEGIN_OF_TIME
) -> tuple[Operator, dict[str, KeyedState]]:
    """What does the last stage with state, and its state by name."""
    states: dict[str, KeyedState] = {}

    def keep(name: str, by: Sequence[str]) -> KeyedState:
        return states.setdefault(name, KeyedState(by))

    operator = operator_of(make_plan(job).stages[0].operator, watermark, keep)
    assert operator is not None
    return operator, states


def outputs(job: Job, events: Iterable[Event]) -> list[dict[str, object]]:
    """The rows that the last stage with state makes of ``events``."""
    operator, _ = operator_with_state(job)
    plan = make_plan(job)
    before = {stage.output: stage.functions for stage in plan.sources}
    made: list[dict[str, object]] = []
    for event in events:
        if isinstance(event, int):
            batches = operator.advance(event)
        else:
            side, rows = event
            sent = apply(before.get(plan.stages[0].inputs[side], ()), rows)
            batches = operator.process(side, sent) if sent is not None else iter(())
        made += [row for batch in batches for row in batch.to_pylist()]
    return made
