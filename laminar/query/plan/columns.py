"""Follows a column down a plan, through the operators that pass it on unchanged.

Invariant: dropping the rows with certain values in that column of the input drops just the rows
with those values from the output. An operator for which that is not known ends the trail.
"""

from __future__ import annotations

from laminar.query.plan import expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import Column
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.plan.operators import Exchange, Operator, Plan

_EMITTED_SIDES = {
    JoinType.LEFT_SEMI: 0,
    JoinType.LEFT_ANTI: 0,
    JoinType.RIGHT_SEMI: 1,
    JoinType.RIGHT_ANTI: 1,
}
_PRESERVED_SIDES = {JoinType.INNER: (0, 1), JoinType.LEFT: (0,), JoinType.RIGHT: (1,)}


def source(plan: Plan, column: Column) -> tuple[int, Column] | None:
    """The input of ``plan`` that ``column`` comes from, and the column there.

    For a file scan, that is the column of the file. Names serve as a check of the positions.
    """
    if isinstance(plan, Exchange):
        names = plan.schema.names[column.position : column.position + 1]
        return (0, column) if names == [column.name] else None
    if not isinstance(plan, Operator) or properties.stops_early(plan):
        return None
    if plan.kind is Kind.COOPERATIVE:
        return 0, column
    if plan.kind in (Kind.FILTER, Kind.HASH_JOIN):
        if kept := properties.kept_columns(plan):
            if column.position >= len(kept):
                return None
            column = column._replace(position=kept[column.position])
        return _in_join(plan, column) if plan.kind is Kind.HASH_JOIN else (0, column)
    outputs = (
        scans.output_columns(plan)
        if plan.kind in ops.FILE_SCANS
        else properties.named_outputs(plan)
    )
    if column.position >= len(outputs) or outputs[column.position][0] != column.name:
        return None
    found = expressions.as_column(outputs[column.position][1])
    return found and (0, found)


def _in_join(join: Operator, column: Column) -> tuple[int, Column] | None:
    kind = properties.join_type(join)
    if kind in _EMITTED_SIDES:
        return None if properties.is_null_aware(join) else (_EMITTED_SIDES[kind], column)
    if (width := _width(join.inputs[0])) is None:
        return None
    side = int(column.position >= width)
    if side not in _PRESERVED_SIDES.get(kind, ()):
        return None
    return side, column._replace(position=column.position - side * width)


def _width(plan: Plan) -> int | None:
    """The number of its columns, where the plan itself shows that."""
    if not isinstance(plan, Operator):
        return len(plan.schema)
    return len(properties.named_outputs(plan)) if plan.kind is Kind.PROJECTION else None
