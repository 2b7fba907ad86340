"""Turns an outer join into an inner one if a later join drops its unmatched rows anyway.

DataFusion does this for filters, but not for join keys. In ``a LEFT JOIN b … JOIN c ON b.k = c.k``,
a filter on ``c`` could then not reach ``b``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from laminar.query.plan import columns, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import HashJoinExec, JoinType, Kind, Node
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Expression, Operator, Plan

_OPTIONAL_SIDE: Final = {JoinType.LEFT: PROBE_SIDE, JoinType.RIGHT: BUILD_SIDE}
_PASSES_ROWS: Final = (Kind.PROJECTION, Kind.FILTER, Kind.REPARTITION, Kind.HASH_JOIN)


def simplify_outer_joins(join: Operator) -> Operator:
    """Simplify the outer joins that supply the keys of ``join``, which is not cut yet."""
    if properties.join_type(join) not in columns.MATCHING_JOINS or properties.nulls_are_equal(join):
        return join
    inputs = list(join.inputs)
    for side, child in enumerate(inputs):
        if any(
            properties.join_type(below) in _OPTIONAL_SIDE for below in ops.walk_operators(child)
        ):
            for key in properties.join_keys(join, side):
                inputs[side] = _without_null_rows(inputs[side], key)
    return join.with_inputs(*inputs)


def _without_null_rows(plan: Plan, key: Expression) -> Plan:
    """Return ``plan``, possibly without some of the rows in which ``key`` is null."""
    parsed = expressions.Parsed.of(key)
    if parsed.node is Node.CAST:
        [key] = parsed.operands
    column = expressions.as_column(key)
    if column is None or not isinstance(plan, Operator) or plan.kind not in _PASSES_ROWS:
        return plan
    if _comes_from_optional_side(plan, column.position):
        plan = replace(plan, message=plan.message.replace(HashJoinExec.JOIN_TYPE, JoinType.INNER))
    inputs = [
        _without_null_rows(child, *columns.trace(plan, index, [key]))
        for index, child in enumerate(plan.inputs)
    ]
    return plan.with_inputs(*inputs)


def _comes_from_optional_side(join: Operator, position: int) -> bool:
    optional_side = _OPTIONAL_SIDE.get(properties.join_type(join))
    if optional_side is None or properties.stops_early(join):
        return False
    build, probe = map(columns.output_columns, join.inputs)
    if build is None or probe is None:
        return False
    sides = columns.join_outputs(join, [BUILD_SIDE] * len(build), [PROBE_SIDE] * len(probe), None)
    return sides[position] == optional_side
