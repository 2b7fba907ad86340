"""Finds the stages that need small batches, so that wide rows do not slow the other stages."""

from __future__ import annotations

from collections.abc import Iterable

from laminar.batch.protocol import Output
from laminar.query.corrections.rules.wide_rows import GROWING_FUNCTIONS
from laminar.query.inputs.profiles import widest_values
from laminar.query.job import QueryPlan
from laminar.query.memory import WIDE_ROW_BYTES
from laminar.query.plan import operators as ops
from laminar.query.plan import scans


def may_have_wide_rows(query: QueryPlan, stage_plan: ops.Plan, inputs: Iterable[Output]) -> bool:
    """Whether a stage that calls no Python function scans, fetches or computes wide values."""
    if any(output.size_bytes > WIDE_ROW_BYTES * max(1, output.rows) for output in inputs):
        return True
    for table, columns in query.table_scans(stage_plan):
        sizes = widest_values(table)
        if sum(sizes.get(name, 0) for name in columns) >= WIDE_ROW_BYTES:
            return True
    return any(map(_may_widen_rows, ops.walk_operators(stage_plan)))


def _may_widen_rows(operator: ops.Operator) -> bool:
    if operator.kind in ops.FILE_SCANS:
        encoded = b"".join(value for _, value in scans.output_columns(operator))
    else:
        encoded = operator.message.encode()
    may_have_long_constant = len(encoded) >= WIDE_ROW_BYTES
    return may_have_long_constant or any(name.encode() in encoded for name in GROWING_FUNCTIONS)
