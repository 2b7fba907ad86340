"""Adds a partial aggregation where DataFusion plans none, if few groups are expected."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import pyarrow as pa

from laminar.query.distribution.estimation.conditions import estimate_value
from laminar.query.distribution.estimation.plans import Estimator
from laminar.query.plan import building, expressions, properties
from laminar.query.plan.fields import (
    AggregateExec,
    AggregateExpr,
    AggregateMode,
    Expr,
    Field,
    Kind,
    Schema,
)
from laminar.query.plan.literals import literal
from laminar.query.plan.operators import Expression, Operator, Plan
from laminar.query.plan.protobuf import Message

Keys: TypeAlias = Sequence[tuple[str, Expression]]

ROWS_PER_GROUP_MIN: Final = 16

_STATE_COMBINERS: Final = {
    "avg": ("sum", "sum"),
    "count": ("sum",),
    "max": ("max",),
    "min": ("min",),
    "sum": ("sum",),
}
"""For each column of a function's state, the aggregate that combines several states."""


def should_split(operator: Operator, estimate: Estimator) -> bool:
    """Whether an aggregation expects whole groups from a join, and so would shuffle every row."""
    if _mode(operator) != AggregateMode.SINGLE_PARTITIONED:
        return False
    return properties.is_plain_aggregation(operator) and _reduces_rows(operator, estimate)


def should_group_before_sets(operator: Operator, estimate: Estimator) -> bool:
    """Whether an aggregation would add each of many alike rows to each of its grouping sets."""
    if _mode(operator) != AggregateMode.PARTIAL:
        return False
    return operator.message.has(AggregateExec.NULL_EXPR) and _reduces_rows(operator, estimate)


def partial_phase(aggregation: Operator, rows: Plan, keys: Keys) -> Operator:
    """Build the aggregation of ``rows`` that emits the states of each combination of ``keys``."""
    message = _with_keys(aggregation.message, keys).without(AggregateExec.MODE)
    for field in (AggregateExec.SCHEMA, AggregateExec.NULL_EXPR, AggregateExec.HAS_GROUPING_SET):
        message = message.without(field)
    message = message.replace(AggregateExec.GROUPS, *[False] * len(keys))
    return Operator(Kind.AGGREGATE, message, (rows,))


def final_phase(aggregation: Operator, states: Plan) -> Operator:
    """Build the operator that gives the output of ``aggregation`` from its partial phase."""
    message = _on_states(aggregation, len(properties.aggregate_functions(aggregation)))
    message = message.replace(AggregateExec.MODE, AggregateMode.FINAL_PARTITIONED)
    return Operator(Kind.AGGREGATE, message, (states,))


def group_before_sets(
    aggregation: Operator, rows: Plan, schema_of: Callable[[Plan], pa.Schema]
) -> Operator:
    """Group ``rows`` by all keys, and aggregate the states of those groups for each set."""
    # The constant takes the place of the set's number, so the states have their usual positions.
    keys = [*properties.group_keys(aggregation), ("any set", expressions.boolean(True))]
    schema = aggregation.message.message(AggregateExec.SCHEMA)
    fields = schema.messages(Schema.COLUMNS)
    names = [field.text(Field.NAME) for field in fields]
    functions = [
        (name, combiner)
        for name in map(properties.aggregate_name, properties.aggregate_functions(aggregation))
        for combiner in _STATE_COMBINERS[name]
    ]
    calls = []
    for position, (_, combiner) in enumerate(functions, len(keys)):
        state = expressions.column(names[position], position)
        call = Message.of(
            (AggregateExpr.USER_DEFINED_AGGR_FUNCTION, combiner), (AggregateExpr.EXPR, state)
        )
        calls.append(Message.of((Expr.AGGREGATE_EXPR, call)))
    message = _on_states(aggregation, len(calls)).without(AggregateExec.SCHEMA)
    message = message.replace(AggregateExec.INPUT_SCHEMA, schema)
    message = message.replace(AggregateExec.AGGR_EXPR, *calls)
    message = message.replace(AggregateExec.AGGR_EXPR_NAME, *names[len(keys) :])
    combined = Operator(Kind.AGGREGATE, message, (partial_phase(aggregation, rows, keys),))

    values = [value for _, value in expressions.identity_projection(schema_of(combined).names)]
    for position, (name, _) in enumerate(functions, len(keys)):
        value = values[position]
        if name == "count":  # the total of no rows
            value = expressions.when(expressions.is_null(value), literal(0, pa.int64()), value)
        values[position] = expressions.cast(value, fields[position].message(Field.ARROW_TYPE))
    return building.project(combined, zip(names, values, strict=True))


def key_columns(aggregation: Operator) -> tuple[Expression, ...]:
    """Return the columns in which an aggregation emits its keys."""
    names = [name for name, _ in properties.group_keys(aggregation)]
    return tuple(column for _, column in expressions.identity_projection(names))


def _with_keys(message: Message, keys: Keys) -> Message:
    message = message.replace(AggregateExec.GROUP_EXPR_NAME, *(name for name, _ in keys))
    return message.replace(AggregateExec.GROUP_EXPR, *(value for _, value in keys))


def _on_states(aggregation: Operator, function_count: int) -> Message:
    """Change the keys and filters of an aggregation so that it can read its partial phase."""
    message = aggregation.message.replace(AggregateExec.GROUP_EXPR, *key_columns(aggregation))
    return message.replace(AggregateExec.FILTER_EXPR, *[b""] * function_count)


def _mode(operator: Operator) -> int | None:
    return operator.message.integer(AggregateExec.MODE) if operator.kind is Kind.AGGREGATE else None


def _reduces_rows(aggregation: Operator, estimate: Estimator) -> bool:
    if aggregation.message.has(AggregateExec.LIMIT) or properties.needs_order(aggregation):
        return False
    for function in properties.aggregate_functions(aggregation):
        is_usual = not function.integer(AggregateExpr.DISTINCT) and not function.has(
            AggregateExpr.FUN_DEFINITION
        )
        if not is_usual or properties.aggregate_name(function) not in _STATE_COMBINERS:
            return False
    rows = estimate(aggregation.inputs[0])
    keys = [estimate_value(key, rows) for _, key in properties.group_keys(aggregation)]
    return rows.rows_per_group(keys) >= ROWS_PER_GROUP_MIN
