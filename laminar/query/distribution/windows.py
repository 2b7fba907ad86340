"""Changes the exchange below a window of ranks, in a plan that is already cut.

:func:`rank_in_ranges` divides a window without ``PARTITION BY`` among tasks, and
:func:`inline_shared` moves it to its reader. :func:`keep_top_rows` lets the tasks before the
exchange drop the rows that cannot pass a condition on the rank.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final, TypeAlias

import pyarrow as pa

from laminar.query.distribution.cutting import comparable_prefix, is_deep
from laminar.query.inputs.store import shared_number
from laminar.query.plan import building, expressions, literals, properties, scans, windows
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
    TieBreaker,
    TopRows,
)
from laminar.query.plan.protobuf import Message
from laminar.query.worker.top_rows import can_rank

SchemaOf: TypeAlias = Callable[[Plan], pa.Schema]

_OFFSET: Final = "offset"


def rank_in_ranges(shared: Exchange, schema_of: SchemaOf, *, counts_rows: bool) -> Exchange:
    """Let each task rank one range, and put its offset in the first column of a shared query.

    See ``corrections.rules.windows.ranks``. A plan with unsuitable keys stays as it is::

        Window(rank by k)                Window(rank by k)
          SortPreservingMerge(k)    ->     Sort(k)
            Exchange(merge)                  Exchange(range k, with an offset column)
              Sort(k)                          input
                input

    Without keys, and unless it ``counts_rows``, each task numbers the rows that it has.
    """
    plan, scalars = building.without_subqueries(shared.input)
    projections = []
    window = plan
    while isinstance(window, Operator) and window.kind is Kind.PROJECTION:
        projections.append(window)
        [window] = window.inputs
    if not isinstance(window, Operator) or window.kind is not Kind.WINDOW:
        return shared

    _, keys = windows.keys_of(window)
    if not keys and not _only_numbers(window):
        return shared
    if not keys and not counts_rows:
        numbered: Plan = window.with_inputs(_ungathered(window.inputs[0]))
        for projection in reversed(projections):
            numbered = projection.with_inputs(numbered)
        numbered = building.with_subqueries(numbered, scalars)
        return replace(shared, input=numbered, step=TaskNumber(0))

    rows = _unordered(window.inputs[0])
    ranked = _rank_ranges(window, rows, schema_of(building.with_subqueries(rows, scalars)))
    if ranked is None:
        return shared
    for projection in reversed(projections):
        outputs = [*properties.named_outputs(projection), _references(ranked)[-1]]
        ranked = building.project(ranked, outputs)
    _, *others, offset = (value for _, value in _references(ranked))
    ranked = building.project(ranked, zip(shared.schema.names, [offset, *others], strict=True))
    return replace(shared, input=building.with_subqueries(ranked, scalars))


def _rank_ranges(window: Operator, rows: Plan, schema: pa.Schema) -> Operator | None:
    """Build a projection with the columns of ``window``, and the offset of the range after them."""
    _, keys = windows.keys_of(window)
    order = comparable_prefix(_column_order(keys), schema)
    if keys and not order:
        return None
    inputs = expressions.identity_projection(schema.names)
    offset_position = len(inputs)
    exchange = Exchange(
        building.project(rows, [*inputs, (_OFFSET, literals.literal(0, pa.int64()))]),
        "range",
        schema.append(pa.field(_OFFSET, pa.int64())),
        order=order,
        offset_column=offset_position,
    )
    if _only_numbers(window) and len(order) == len(keys):
        # Until it arrives, the column is a last key, so that a hot key spans several ranges.
        tie_key = SortKey(offset_position, is_descending=False, nulls_first=False)
        exchange = replace(exchange, order=(*order, tie_key), step=TieBreaker(offset_position))
    ranks = window.with_inputs(building.sort(exchange, keys) if keys else exchange)

    outputs = expressions.identity_projection(
        [*exchange.schema.names, *properties.window_names(window)]
    )
    # The operators that read a shared query were planned without its order, and DataFusion draws
    # wrong conclusions from some orders. It draws none from a CASE.
    sort_values = (properties.decode_sort_key(key).expression for key in keys)
    in_keys = {used.position for key in sort_values for used in expressions.columns_in(key).columns}
    for position in (*in_keys, *range(offset_position + 1, len(outputs))):
        name, value = outputs[position]
        outputs[position] = name, expressions.when(expressions.boolean(True), value)
    offset = outputs.pop(offset_position)
    return building.project(ranks, [*outputs, offset])


def _only_numbers(window: Operator) -> bool:
    return set(windows.ranks_of(window).values()) == {"row_number"}


def _references(projection: Operator) -> list[tuple[str, Expression]]:
    """Return the name of each column of ``projection``, and a reference to it."""
    names = [name for name, _ in properties.named_outputs(projection)]
    return expressions.identity_projection(names)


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


def inline_shared(
    number: int, root: Plan, shared: Mapping[int, Exchange], schema_of: SchemaOf
) -> tuple[Plan, dict[int, Exchange]]:
    """Return the cut plans without the shared query ``number``, if that has ranked ranges.

    It then runs in the stage of its only reader, so that its rows are not stored.
    """
    inlined = shared[number]
    readers = [
        node
        for plan in (root, *shared.values())
        for node in ops.walk_operators(plan, across=True)
        if shared_number(node) == number
    ]
    if len(readers) != 1 or not _can_replace(readers[0], inlined, schema_of):
        return root, dict(shared)
    [scan] = readers
    rows = building.project(inlined.input, scans.output_columns(scan))

    def substitute(plan: Plan) -> Plan:
        if plan is scan:
            return rows
        return ops.with_inputs(plan, list(map(substitute, ops.inputs_of(plan))))

    new_root = substitute(root)
    others = {
        other: replace(exchange, input=substitute(exchange.input))
        for other, exchange in shared.items()
        if other != number
    }
    for plan in (new_root, *others.values()):
        for node in ops.walk(plan, across=True):
            if is_deep(node) and any(below is rows for below in ops.walk(node)):
                return root, dict(shared)
    return new_root, others


def _can_replace(scan: Operator, shared: Exchange, schema_of: SchemaOf) -> bool:
    exchanges = [node for node in ops.walk(shared.input) if isinstance(node, Exchange)]
    if [exchange.offset_column is None for exchange in exchanges] != [False]:
        return False  # one task ranks all rows, or the query has scalar subqueries of its own
    return scans.limit_of(scan) is None and schema_of(shared.input).types == shared.schema.types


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
