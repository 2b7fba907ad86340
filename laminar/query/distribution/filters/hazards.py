"""Says where a filter that drops only some of the unwanted rows could make a valid query fail.

Below an aggregation, such a filter leaves incomplete groups. The join above drops them, but
``sum(a) / sum(b)`` in between could first divide by zero. Windows, and the optional side of a join,
likewise give rows that the query itself never has.
"""

from __future__ import annotations

from laminar.query.plan import columns, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.fallibility import can_fail
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Operator, Plan


def combines_rows(plan: Plan) -> bool:
    """Whether dropping an input row of ``plan`` can change or add an output row."""
    if not isinstance(plan, Operator):
        return False
    if plan.kind in ops.JOINS:
        return properties.join_type(plan) not in columns.MATCHING_JOINS
    if plan.kind is Kind.AGGREGATE:
        return bool(properties.aggregate_functions(plan))
    return plan.kind is Kind.WINDOW


def may_fail(plan: Plan) -> bool:
    """Whether the top node of ``plan`` evaluates an expression that can fail."""
    if not isinstance(plan, Operator):
        keys = plan.keys if isinstance(plan, Exchange) else ()
        return any(can_fail(key, plan.schema.types) for key in keys)
    if plan.kind is Kind.AGGREGATE:
        return not properties.is_final(plan)
    if plan.kind in ops.JOINS:
        return properties.join_condition(plan) is not None or _has_fallible_keys(plan)
    if plan.kind is Kind.PROJECTION:
        values = [value for _, value in properties.named_outputs(plan)]
    elif plan.kind is Kind.FILTER:
        values = [properties.filter_condition(plan)]
    else:
        return plan.kind in (Kind.SORT, Kind.SORT_PRESERVING_MERGE, Kind.WINDOW)
    types = columns.output_types(plan.inputs[0])
    return any(can_fail(value, types) for value in values)


def _has_fallible_keys(join: Operator) -> bool:
    return any(
        can_fail(key, columns.output_types(child))
        for side, child in enumerate(join.inputs)
        for key in properties.join_keys(join, side)
    )
