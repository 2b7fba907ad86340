"""Column lineage: traces output columns to the input that supplies them unchanged.

``key_filters`` uses the lineage to push a filter down, and ``in_place`` to find the file columns
behind the key of an exchange.

Invariant: a filter on a traced column gives the same result below the operator as above it. Where
that is not known, as for a limit or the null-extended side of an outer join, the trace ends.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from laminar.query.plan import expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import Column
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Exchange, Operator, Plan

_EMITTED_SIDE = {
    JoinType.LEFT_SEMI: BUILD_SIDE,
    JoinType.LEFT_ANTI: BUILD_SIDE,
    JoinType.RIGHT_SEMI: PROBE_SIDE,
    JoinType.RIGHT_ANTI: PROBE_SIDE,
}
"""The only side whose columns a semi or anti join emits."""

_PRESERVED_SIDES = {
    JoinType.INNER: (BUILD_SIDE, PROBE_SIDE),
    JoinType.LEFT: (BUILD_SIDE,),
    JoinType.RIGHT: (PROBE_SIDE,),
}
"""The sides whose columns a join never fills with nulls."""


class Origin(NamedTuple):
    """An input of an operator, and some columns of that input."""

    input_index: int
    columns: list[Column]


def trace_columns(plan: Plan, columns: Iterable[Column | None]) -> Origin | None:
    """Trace output columns of ``plan`` one level down; for a file scan, to the file's columns.

    Returns None unless all come unchanged from the same input. None among ``columns`` stands for a
    computed value, which has no origin.
    """
    input_indexes = set()
    input_columns = []
    for column in columns:
        if column is None:
            return None
        traced = _trace_column(plan, column)
        if traced is None:
            return None
        input_index, input_column = traced
        input_indexes.add(input_index)
        input_columns.append(input_column)
    if len(input_indexes) != 1:
        return None
    return Origin(input_indexes.pop(), input_columns)


def _trace_column(plan: Plan, column: Column) -> tuple[int, Column] | None:
    """Return the index of the input that supplies ``column``, and the column there.

    Columns are identified by position. Their names only serve as a check.
    """
    if isinstance(plan, Exchange):
        names = plan.schema.names
        if column.position < len(names) and names[column.position] == column.name:
            return 0, column
        return None
    if not isinstance(plan, Operator) or properties.stops_early(plan):
        return None
    if plan.kind is Kind.COOPERATIVE:
        return 0, column
    if plan.kind not in (Kind.FILTER, Kind.HASH_JOIN):
        return _trace_named_output(plan, column)
    projection = properties.embedded_projection(plan)
    if projection:
        if column.position >= len(projection):
            return None
        column = Column(column.name, projection[column.position])
    if plan.kind is Kind.HASH_JOIN:
        return _trace_through_join(plan, column)
    return 0, column


def _trace_named_output(operator: Operator, column: Column) -> tuple[int, Column] | None:
    """Trace a column of a scan, a projection or a partial aggregation."""
    if operator.kind in ops.FILE_SCANS:
        outputs = scans.output_columns(operator)
    else:
        outputs = properties.named_outputs(operator)
    if column.position >= len(outputs):
        return None
    name, expression = outputs[column.position]
    if name != column.name:
        return None
    input_column = expressions.as_column(expression)
    if input_column is None:
        return None
    return 0, input_column


def _trace_through_join(join: Operator, column: Column) -> tuple[int, Column] | None:
    join_type = properties.join_type(join)
    if join_type in _EMITTED_SIDE:
        if properties.is_null_aware(join):
            return None
        return _EMITTED_SIDE[join_type], column
    # The output has the columns of the build side, followed by those of the probe side.
    build_width = _column_count(join.inputs[BUILD_SIDE])
    if build_width is None:
        return None
    side = BUILD_SIDE
    if column.position >= build_width:
        side = PROBE_SIDE
        column = Column(column.name, column.position - build_width)
    if side not in _PRESERVED_SIDES.get(join_type, ()):
        return None
    return side, column


def _column_count(plan: Plan) -> int | None:
    """Count the output columns of ``plan``; None if its top node does not list them."""
    if not isinstance(plan, Operator):
        return len(plan.schema)
    if plan.kind is Kind.PROJECTION:
        return len(properties.named_outputs(plan))
    return None
