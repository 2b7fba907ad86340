"""Finds the stages that need small batches for wide rows, and those that gain from long ones."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import pyarrow as pa

from laminar.batch.protocol import Output
from laminar.query.corrections.rules.wide_rows import GROWING_FUNCTIONS
from laminar.query.inputs.profiles import widest_values
from laminar.query.job import QueryPlan
from laminar.query.memory import WIDE_ROW_BYTES, Memory
from laminar.query.plan import columns, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import as_column, columns_in
from laminar.query.plan.fields import Kind
from laminar.query.plan.repeats import may_be_wide

LONG_BATCH_BYTES: Final = 2 << 20
LONG_BATCH_FACTOR_MAX: Final = 4
PER_GROUP_CALLS_MAX: Final = 8
"""With more calls, the states of a long batch's new groups take too much memory."""

_PASSING: Final = {Kind.PROJECTION, Kind.SORT, Kind.HASH_JOIN, Kind.AGGREGATE}
_CALLED_PER_GROUP: Final = ("covar", "regr_")
"""Prefixes of functions that DataFusion calls once for each group of each batch."""
_SMALL_STATES: Final = ("avg", "count", "max", "min", "stddev", "sum", "var", *_CALLED_PER_GROUP)
"""Other functions may allocate kilobytes for each new group of a batch, before any can spill."""


def long_batch_rows(
    query: QueryPlan, stage_plan: ops.Plan, inputs: Sequence[Sequence[Output]], memory: Memory
) -> int:
    """Return the batch size for a stage that calls no Python function.

    A stage that passes on narrow rows of earlier stages pays more for each batch in Python than
    longer batches lose in the CPU's cache. ``inputs`` has the outputs of each of those stages.
    A stage that scans gains only from fewer calls of a function that is called for each group.
    Scanned rows are not measured in advance, so such a stage must not copy the text of each row.
    """
    operators = list(ops.walk_operators(stage_plan))
    functions = [name for operator in operators for name in _grouped_functions(operator)]
    if not all(name.startswith(_SMALL_STATES) for name in functions):
        return query.batch_rows
    only_passes = all(operator.kind in _PASSING for operator in operators)
    per_group_calls = sum(name.startswith(_CALLED_PER_GROUP) for name in functions)
    pays_per_group = 0 < per_group_calls <= PER_GROUP_CALLS_MAX
    if not (only_passes or (pays_per_group and all(map(_uses_text_only_as_keys, operators)))):
        return query.batch_rows
    if query.row_bytes >= WIDE_ROW_BYTES or any(map(_may_widen_rows, operators)):
        return query.batch_rows
    row_bytes = 1 + sum(_scanned_row_bytes(query, stage_plan))
    for outputs in inputs:
        rows = sum(output.rows for output in outputs)
        row_bytes += sum(output.size_bytes for output in outputs) / max(1, rows)
    rows = int(min(LONG_BATCH_BYTES, memory.batch_bytes // 4) / row_bytes)
    return max(query.batch_rows, min(rows, LONG_BATCH_FACTOR_MAX * query.batch_rows))


def may_have_wide_rows(query: QueryPlan, stage_plan: ops.Plan, inputs: Iterable[Output]) -> bool:
    """Whether a stage that calls no Python function scans, fetches or computes wide values."""
    if any(output.size_bytes > WIDE_ROW_BYTES * max(1, output.rows) for output in inputs):
        return True
    if any(row_bytes >= WIDE_ROW_BYTES for row_bytes in _scanned_row_bytes(query, stage_plan)):
        return True
    return any(map(_may_widen_rows, ops.walk_operators(stage_plan)))


def _scanned_row_bytes(query: QueryPlan, stage_plan: ops.Plan) -> Iterator[float]:
    for table, names in query.table_scans(stage_plan):
        sizes = widest_values(table)
        yield sum(sizes.get(name, 0) for name in names)


def _grouped_functions(operator: ops.Operator) -> list[str]:
    if operator.kind is not Kind.AGGREGATE or not properties.group_keys(operator):
        return []
    return list(map(properties.aggregate_name, properties.aggregate_functions(operator)))


def _uses_text_only_as_keys(operator: ops.Operator) -> bool:
    """Whether all variable-length inputs are string views: pass-through columns or group keys."""
    if operator.kind in ops.FILE_SCANS:
        stored = columns.file_columns(operator)
        names = set(scans.scanned_columns(operator))
        scanned_types = {column.type for column in stored if column.name in names}
        if any(map(may_be_wide, scanned_types - {pa.string_view()})):
            return False
        values = _computed(scans.output_columns(operator))
        return _uses_no_view(values, [column.type for column in stored])
    if operator.kind is Kind.PROJECTION:
        values = _computed(properties.named_outputs(operator))
    elif operator.kind is Kind.FILTER:
        values = [properties.filter_condition(operator)]
    elif properties.is_plain_aggregation(operator):  # grouping sets would multiply the rows
        values = _computed(properties.group_keys(operator)) + properties.call_operands(operator)
    else:
        return False
    return _uses_no_view(values, columns.output_types(operator.inputs[0]))


def _computed(outputs: Iterable[tuple[str, ops.Expression]]) -> list[ops.Expression]:
    return [value for _, value in outputs if as_column(value) is None]


def _uses_no_view(values: Iterable[ops.Expression], types: Sequence[pa.DataType]) -> bool:
    views = {position for position, kind in enumerate(types) if kind == pa.string_view()}
    return all(
        use.determines_value and views.isdisjoint(used.position for used in use.columns)
        for use in map(columns_in, values)
    )


def _may_widen_rows(operator: ops.Operator) -> bool:
    if operator.kind in ops.FILE_SCANS:
        encoded = b"".join(value for _, value in scans.output_columns(operator))
    elif operator.kind is Kind.AGGREGATE:  # most of its message is names and types
        keys = _computed(properties.group_keys(operator))
        encoded = b"".join(keys + properties.call_operands(operator))
    else:
        encoded = operator.message.encode()
    may_have_long_constant = len(encoded) >= WIDE_ROW_BYTES
    return may_have_long_constant or any(name.encode() in encoded for name in GROWING_FUNCTIONS)
