"""Finds the stages that need small batches for wide rows, and those that gain from long ones."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from laminar.batch.protocol import Output
from laminar.query.corrections.rules.wide_rows import GROWING_FUNCTIONS
from laminar.query.inputs.profiles import widest_values
from laminar.query.job import QueryPlan
from laminar.query.memory import WIDE_ROW_BYTES, Memory
from laminar.query.plan import operators as ops
from laminar.query.plan import properties, scans
from laminar.query.plan.fields import AggregateExpr, Kind

LONG_BATCH_BYTES: Final = 2 << 20
LONG_BATCH_FACTOR_MAX: Final = 4

COLUMN_SLICE_BYTES: Final = 8 << 10
"""A shorter slice of a column costs more in calls than in copying."""

_PASSING: Final = {Kind.PROJECTION, Kind.SORT, Kind.WINDOW, Kind.HASH_JOIN, Kind.AGGREGATE}
_SCANNING: Final = {*ops.FILE_SCANS, Kind.FILTER}
_VECTORIZED_AGGREGATES: Final = {"avg", "count", "max", "min", "stddev", "sum", "var"}


def long_batch_rows(
    query: QueryPlan, stage_plan: ops.Plan, inputs: Sequence[Sequence[Output]], memory: Memory
) -> int:
    """Return the batch size for a stage that calls no Python function.

    A stage that passes on narrow rows of earlier stages pays more for each batch in Python than
    longer batches lose in the CPU's cache. ``inputs`` has the outputs of each of those stages.
    A stage that scans or filters gains only if it pays for each group in each batch.
    """
    operators = list(ops.walk_operators(stage_plan))
    kinds = _PASSING | _SCANNING if any(map(_may_update_each_group, operators)) else _PASSING
    if not all(operator.kind in kinds for operator in operators):
        return query.batch_rows
    if query.row_bytes >= WIDE_ROW_BYTES or any(map(_may_widen_rows, operators)):
        return query.batch_rows
    row_bytes = 1 + sum(_scanned_row_bytes(query, stage_plan))
    for outputs in inputs:
        rows = sum(output.rows for output in outputs)
        row_bytes += sum(output.size_bytes for output in outputs) / max(1, rows)
    rows = int(min(LONG_BATCH_BYTES, memory.batch_bytes // 4) / row_bytes)
    return max(query.batch_rows, min(rows, LONG_BATCH_FACTOR_MAX * query.batch_rows))


def many_columns_batch_rows(stage_plan: ops.Plan, fitting_rows: int, memory: Memory) -> int:
    """Lengthen batches of ``fitting_rows`` wide rows, if they have too few bytes in each column.

    Only a stage that just scans has the memory, because it holds a single batch at a time.
    """
    operators = list(ops.walk_operators(stage_plan))
    only_scans = all(operator.kind in (*_SCANNING, Kind.PROJECTION) for operator in operators)
    if not only_scans or fitting_rows == 1:  # a single row may be of any size
        return fitting_rows
    file_scans = (operator for operator in operators if operator.kind in ops.FILE_SCANS)
    columns = sum(len(scans.scanned_columns(scan)) for scan in file_scans)
    factor = min(LONG_BATCH_FACTOR_MAX, COLUMN_SLICE_BYTES * columns / memory.batch_bytes)
    return max(fitting_rows, int(factor * fitting_rows))


def may_have_wide_rows(query: QueryPlan, stage_plan: ops.Plan, inputs: Iterable[Output]) -> bool:
    """Whether a stage that calls no Python function scans, fetches or computes wide values."""
    if any(output.size_bytes > WIDE_ROW_BYTES * max(1, output.rows) for output in inputs):
        return True
    if any(row_bytes >= WIDE_ROW_BYTES for row_bytes in _scanned_row_bytes(query, stage_plan)):
        return True
    return any(map(_may_widen_rows, ops.walk_operators(stage_plan)))


def _scanned_row_bytes(query: QueryPlan, stage_plan: ops.Plan) -> Iterator[float]:
    for table, columns in query.table_scans(stage_plan):
        sizes = widest_values(table)
        yield sum(sizes.get(name, 0) for name in columns)


def _may_update_each_group(operator: ops.Operator) -> bool:
    """Whether DataFusion may call an aggregate function once for each group of each batch."""
    if operator.kind is not Kind.AGGREGATE or not properties.group_keys(operator):
        return False
    functions = properties.aggregate_functions(operator)
    names = {function.text(AggregateExpr.USER_DEFINED_AGGR_FUNCTION) for function in functions}
    return not names <= _VECTORIZED_AGGREGATES


def _may_widen_rows(operator: ops.Operator) -> bool:
    if operator.kind in ops.FILE_SCANS:
        encoded = b"".join(value for _, value in scans.output_columns(operator))
    elif operator.kind is Kind.AGGREGATE:  # most of its message is names and types
        encoded = b"".join(properties.aggregated_values(operator))
    else:
        encoded = operator.message.encode()
    may_have_long_constant = len(encoded) >= WIDE_ROW_BYTES
    return may_have_long_constant or any(name.encode() in encoded for name in GROWING_FUNCTIONS)
