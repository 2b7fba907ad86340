"""Finds the stages that need small batches for wide rows, and those that gain from long ones."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from laminar.batch.protocol import Output
from laminar.query.corrections.rules.wide_rows import GROWING_FUNCTIONS
from laminar.query.inputs.profiles import widest_values
from laminar.query.job import QueryPlan
from laminar.query.memory import WIDE_ROW_BYTES, Memory
from laminar.query.plan import operators as ops
from laminar.query.plan import scans
from laminar.query.plan.fields import Kind

LONG_BATCH_BYTES: Final = 2 << 20
LONG_BATCH_FACTOR_MAX: Final = 4

_PASSING: Final = {Kind.PROJECTION, Kind.SORT, Kind.WINDOW, Kind.HASH_JOIN, Kind.AGGREGATE}


def long_batch_rows(
    query: QueryPlan, stage_plan: ops.Plan, inputs: Sequence[Sequence[Output]], memory: Memory
) -> int:
    """Return the batch size for a stage that calls no Python function.

    A stage that passes on narrow rows of earlier stages pays more for each batch in Python than
    longer batches lose in the CPU's cache. ``inputs`` has the outputs of each of those stages.
    Unlike the rows of a scan, these are measured before they are read, so outliers are noticed.
    """
    operators = list(ops.walk_operators(stage_plan))
    if not all(operator.kind in _PASSING for operator in operators):
        return query.batch_rows
    if query.row_bytes >= WIDE_ROW_BYTES or any(map(_may_widen_rows, operators)):
        return query.batch_rows
    row_bytes = 1.0
    for outputs in inputs:
        rows = sum(output.rows for output in outputs)
        row_bytes += sum(output.size_bytes for output in outputs) / max(1, rows)
    rows = int(min(LONG_BATCH_BYTES, memory.batch_bytes // 4) / row_bytes)
    return max(query.batch_rows, min(rows, LONG_BATCH_FACTOR_MAX * query.batch_rows))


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
