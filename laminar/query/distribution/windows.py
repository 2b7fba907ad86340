"""Changes the exchange below a window of ranks, in a plan that is already cut.

:func:`rank_in_ranges` divides a window without ``PARTITION BY`` among tasks. :func:`keep_top_rows`
lets the tasks before the exchange drop the rows that cannot pass a condition on the rank.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TypeAlias

import pyarrow as pa

from laminar.arrow.codec import has_dictionaries
from laminar.query.distribution.cutting import comparable_prefix
from laminar.query.plan import building, expressions, literals, properties, windows
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import Column, Parsed
from laminar.query.plan.fields import Kind, Node
from laminar.query.plan.operators import (
    Exchange,
    Expression,
    Operator,
    Plan,
    SortKey,
    TaskNumber,
    TopRows,
)
from laminar.query.plan.protobuf import Message
from laminar.query.worker.top_rows import can_rank

SchemaOf: TypeAlias = Callable[[Plan], pa.Schema]


def rank_in_ranges(shared: Exchange, schema_of: SchemaOf) -> Exchange:
    """Let each task rank one range, and put its number in the first column of a shared query.

    See ``corrections.rules.windows.ranks``. A plan with unsuitable keys stays as it is::

        Window(rank by k)                Window(rank by k)
          SortPreservingMerge(k)    ->     Sort(k)
            Exchange(merge)                  Exchange(range k)
              Sort(k)                          input
                input
    """
    plan, scalars = building.without_subqueries(shared.input)
    ranked = _rank_in_ranges(plan, lambda rows: schema_of(building.with_subqueries(rows, scalars)))
    if ranked is None:
        return shared
    return replace(shared, input=building.with_subqueries(ranked, scalars), step=TaskNumber(0))


def _rank_in_ranges(plan: Plan, schema_of: SchemaOf) -> Plan | None:
    if not isinstance(plan, Operator):
        return None
    if plan.kind is Kind.PROJECTION:
        ranked = _rank_in_ranges(plan.inputs[0], schema_of)
        return None if ranked is None else plan.with_inputs(ranked)
    if plan.kind is not Kind.WINDOW:
        return None
    only_numbers = set(windows.ranks_of(plan).values()) == {"row_number"}
    _, keys = windows.keys_of(plan)
    if not keys:  # the rows of each task are a range
        return plan.with_inputs(_ungathered(plan.inputs[0])) if only_numbers else None

    rows = _unordered(plan.inputs[0])
    schema = schema_of(rows)
    order = comparable_prefix(_column_order(keys), schema)
    if not order or has_dictionaries(schema):
        return None
    exchange = Exchange(rows, "range", schema, order=order)
    can_divide_ties = only_numbers and len(order) == len(keys)
    ranges = _with_divided_ties(exchange) if can_divide_ties else exchange
    return plan.with_inputs(building.sort(ranges, keys))


def _with_divided_ties(exchange: Exchange) -> Plan:
    """Add the sending task as a last key of the ranges, so that a hot key spans several."""
    columns = expressions.identity_projection(exchange.schema.names)
    zero = literals.literal(0, pa.int64())
    divided = replace(
        exchange,
        input=building.project(exchange.input, [*columns, ("task", zero)]),
        schema=exchange.schema.append(pa.field("task", pa.int64())),
        order=(*exchange.order, SortKey(len(columns), is_descending=False, nulls_first=False)),
        step=TaskNumber(len(columns)),
    )
    return building.project(divided, columns)


def _ungathered(plan: Plan) -> Plan:
    """Remove the gather at the top of ``plan``, or below its projections."""
    if isinstance(plan, Operator) and plan.kind is Kind.PROJECTION:
        return plan.with_inputs(_ungathered(plan.inputs[0]))
    if isinstance(plan, Operator) and plan.kind is Kind.COALESCE_PARTITIONS:
        [child] = plan.inputs
        if isinstance(child, Exchange) and properties.row_limit(plan) is None:
            return child.input
    return plan


def _unordered(plan: Plan) -> Plan:
    """Remove the sorts and the merge at the top of ``plan``, unless they have a limit."""
    if isinstance(plan, Exchange) and plan.distribution == "merge":
        return _unordered(plan.input)
    if not isinstance(plan, Operator) or properties.stops_early(plan):
        return plan
    if plan.kind is Kind.PROJECTION:
        return plan.with_inputs(_unordered(plan.inputs[0]))
    if plan.kind in (Kind.SORT, Kind.SORT_PRESERVING_MERGE):
        return _unordered(plan.inputs[0])
    return _ungathered(plan)


def _column_order(keys: Sequence[Message]) -> list[SortKey]:
    """Return the leading sort keys that are columns."""
    order = []
    for expression, is_descending, nulls_first in map(properties.decode_sort_key, keys):
        column = expressions.as_column(expression)
        if column is None:
            break
        order.append(SortKey(column.position, is_descending, nulls_first))
    return order


# -- the top rows of each group ------------------------------------------------------------------


def keep_top_rows(plan: Plan) -> Plan:
    """Mark the exchange below each window whose rank a filter limits. The filter stays.

    A row's rank among some rows is never greater than among all. A task may thus drop the rows
    that exceed the limit among its own, and no rank that passes the filter changes.
    """
    return _keep_top_rows(plan, {}) if ops.contains(plan, Kind.WINDOW) else plan


def _keep_top_rows(plan: Plan, limits: Mapping[Column, int]) -> Plan:
    """``limits`` has the greatest values of the output columns that the filters above keep."""
    if isinstance(plan, Exchange):
        return replace(plan, input=keep_top_rows(plan.input))
    if not isinstance(plan, Operator):
        return plan
    below = _input_limits(plan, limits)
    plan = plan.with_inputs(*(_keep_top_rows(child, below) for child in plan.inputs))
    return _limit_window(plan, limits) if plan.kind is Kind.WINDOW else plan


def _input_limits(operator: Operator, limits: Mapping[Column, int]) -> dict[Column, int]:
    """Translate ``limits`` to the input of a projection or a filter, and add the filter's own."""
    below = {}
    if operator.kind is Kind.PROJECTION:
        outputs = properties.named_outputs(operator)
        for column, limit in limits.items():
            if (source := _same_value(outputs[column.position][1])) is not None:
                below[source] = limit
    elif operator.kind is Kind.FILTER:
        positions = properties.embedded_projection(operator)
        if not properties.stops_early(operator):
            for (name, position), limit in limits.items():
                below[Column(name, positions[position] if positions else position)] = limit
        below |= _condition_limits(properties.filter_condition(operator))
    return below


def _condition_limits(condition: Expression) -> dict[Column, int]:
    limits: dict[Column, int] = {}
    for parsed in map(Parsed.of, expressions.conjuncts(condition)):
        if parsed.operator not in ("Lt", "LtEq", "Eq") or len(parsed.operands) != 2:
            continue
        column = _same_value(parsed.operands[0])
        limit = literals.number_of(parsed.operands[1])
        if column is not None and limit is not None and 0 < limit <= windows.TOP_ROWS_MAX:
            limits[column] = max(1, math.ceil(limit) - 1 if parsed.operator == "Lt" else int(limit))
    return limits


def _same_value(expression: Expression) -> Column | None:
    """Return the column that ``expression`` passes on, through barriers and casts to BIGINT."""
    bare = expressions.substitute_columns(expression, expressions.same_column)
    parsed = Parsed.of(bare)
    if parsed.node is Node.CAST and parsed.target_type == pa.int64():
        [bare] = parsed.operands
    return expressions.as_column(bare)


def _limit_window(window: Operator, limits: Mapping[Column, int]) -> Operator:
    ranks = windows.ranks_of(window)
    limited = [column for column in limits if column.name in ranks]
    partition, keys = windows.keys_of(window)
    groups = tuple(key.position for key in map(expressions.as_column, partition) if key)
    order = tuple(_column_order(keys))
    if not limited or len(groups) < len(partition) or len(order) < len(keys):
        return window
    column = min(limited, key=limits.__getitem__)
    top = TopRows(ranks[column.name], limits[column], groups, order)
    return window.with_inputs(_limit_exchange(window.inputs[0], top))


def _limit_exchange(plan: Plan, top: TopRows) -> Plan:
    """Add ``top`` to the exchange that ``plan`` reads, if only the order of its rows changes."""
    if isinstance(plan, Exchange):
        return replace(plan, step=top) if can_rank(top, plan.schema) else plan
    if not isinstance(plan, Operator) or properties.stops_early(plan):
        return plan
    if plan.kind is Kind.SORT_PRESERVING_MERGE:
        [merged] = plan.inputs
        if isinstance(merged, Exchange) and can_rank(top, merged.schema):
            # The senders need not sort the rows that they drop.
            gathered = Exchange(_unordered(merged), "gather", merged.schema, step=top)
            return building.sort(gathered, properties.required_order(plan))
    if plan.kind in (Kind.SORT, Kind.COALESCE_PARTITIONS) and properties.row_limit(plan) is None:
        return plan.with_inputs(_limit_exchange(plan.inputs[0], top))
    return plan
