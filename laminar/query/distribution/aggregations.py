"""Adds a partial aggregation where DataFusion plans none, if few groups are expected."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from laminar.query.distribution.estimation.conditions import estimate_value
from laminar.query.distribution.estimation.plans import Estimator
from laminar.query.plan import expressions, properties
from laminar.query.plan.fields import AggregateExec, AggregateExpr, AggregateMode, Kind
from laminar.query.plan.operators import Expression, Operator, Plan

ROWS_PER_GROUP_MIN: Final = 16

_SMALL_STATES: Final = ("avg", "count", "max", "min", "sum")


def should_split(operator: Operator, estimate: Estimator) -> bool:
    """Whether an aggregation expects whole groups from a join, and so would shuffle every row."""
    if _mode(operator) != AggregateMode.SINGLE_PARTITIONED:
        return False
    return properties.is_plain_aggregation(operator) and _reduces_rows(operator, estimate)


def should_group_before_sets(operator: Operator, estimate: Estimator) -> bool:
    """Whether an aggregation would add each of many alike rows to each of its grouping sets."""
    if _mode(operator) != AggregateMode.PARTIAL:
        return False
    has_sets = operator.message.has(AggregateExec.NULL_EXPR)
    return has_sets and _reduces_rows(operator, estimate)


def partial_phase(aggregation: Operator, rows: Plan) -> Operator:
    """Build the aggregation of ``rows`` that emits the state of each combination of all keys."""
    message = aggregation.message.without(AggregateExec.MODE).without(AggregateExec.SCHEMA)
    keys = properties.group_keys(aggregation)
    if message.has(AggregateExec.NULL_EXPR):
        # The next phase expects the states to follow a column for the number of the set.
        keys.append(("any set", expressions.boolean(True)))
        message = message.without(AggregateExec.NULL_EXPR).without(AggregateExec.HAS_GROUPING_SET)
    names, values = zip(*keys, strict=True)
    message = message.replace(AggregateExec.GROUP_EXPR_NAME, *names)
    message = message.replace(AggregateExec.GROUP_EXPR, *values)
    message = message.replace(AggregateExec.GROUPS, *[False] * len(keys))
    return Operator(Kind.AGGREGATE, message, (rows,))


def merging_phase(aggregation: Operator, states: Plan) -> Operator:
    """Build the operator that gives the output of ``aggregation`` from its partial phase."""
    is_partial = _mode(aggregation) == AggregateMode.PARTIAL
    mode = AggregateMode.PARTIAL_REDUCE if is_partial else AggregateMode.FINAL_PARTITIONED
    no_filters = [b""] * len(properties.aggregate_functions(aggregation))
    message = aggregation.message.replace(AggregateExec.MODE, mode)
    message = message.replace(AggregateExec.GROUP_EXPR, *key_columns(aggregation))
    message = message.replace(AggregateExec.FILTER_EXPR, *no_filters)
    return replace(aggregation, message=message, inputs=(states,))


def key_columns(aggregation: Operator) -> tuple[Expression, ...]:
    """Return the columns in which an aggregation emits its keys."""
    names = [name for name, _ in properties.group_keys(aggregation)]
    return tuple(column for _, column in expressions.identity_projection(names))


def _mode(operator: Operator) -> int | None:
    return operator.message.integer(AggregateExec.MODE) if operator.kind is Kind.AGGREGATE else None


def _reduces_rows(aggregation: Operator, estimate: Estimator) -> bool:
    if aggregation.message.has(AggregateExec.LIMIT) or properties.needs_order(aggregation):
        return False
    for function in properties.aggregate_functions(aggregation):
        name = function.text(AggregateExpr.USER_DEFINED_AGGR_FUNCTION)
        if name not in _SMALL_STATES or function.integer(AggregateExpr.DISTINCT):
            return False
    rows = estimate(aggregation.inputs[0])
    keys = [estimate_value(key, rows) for _, key in properties.group_keys(aggregation)]
    return rows.rows_per_group(keys) >= ROWS_PER_GROUP_MIN
