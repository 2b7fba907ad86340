"""Bounds the sort key of ``ORDER BY … LIMIT k`` before the table's other columns are read.

Invariant: the k-th key of any subset of the rows is a bound that all rows of the result meet. Two
small queries, which read only the key and the filtered columns, find such bounds:

1. The row groups with the best statistics give a bound that skips most others of a sorted table.
2. If much of a wide table is left, all of it gives the exact bound, which the scan tests first.

A sole ``min`` or ``max`` needs only the first row of its order, so it gets the same bound.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.query.distribution.filters import row_filters
from laminar.query.distribution.steps import QueryContext, StageRunner, StageScope, Steps
from laminar.query.plan import building, columns, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import UNKNOWN, Column, binary
from laminar.query.plan.fields import Kind
from laminar.query.plan.literals import has_literals, literal
from laminar.query.plan.operators import Exchange, Expression, Operator, Plan
from laminar.query.plan.protobuf import Message
from laminar.query.worker.key_values import KeyValues

SCAN_BYTES_MIN: Final = 32 << 20
"""A smaller scan costs less than the stages that find a bound."""

SAMPLED_SHARE: Final = 1 / 32
"""The share of the rows that the first query reads, and that the limit must not exceed."""

KEY_SHARE_MAX: Final = 1 / 4
"""The second query runs only if it reads at most this share of the scanned bytes."""

_KEY: Final = expressions.column("sort key", 0)


class _TopK(NamedTuple):
    """A sort with a limit above a scan, with expressions on the columns of the table."""

    scan: Operator
    conditions: Sequence[Expression]
    key: Expression
    order: Message
    """The direction of the first sort key."""
    rows: int


def bound_top_k(
    query: QueryContext, runner: StageRunner, plan: Operator, scope: StageScope
) -> Steps[Operator]:
    """If ``plan`` needs only the first rows of an order, let its scan skip the others."""
    top_k = _match(query, plan)
    if top_k is None or not query.observes_values:
        return plan
    scan = top_k.scan
    sampled_rows = query.pruner.estimate(scan).rows * SAMPLED_SHARE
    if query.estimate(scan).size_bytes < SCAN_BYTES_MIN or not 0 < top_k.rows <= sampled_rows:
        return plan

    is_descending = properties.decode_sort_key(top_k.order).is_descending
    sample = query.pruner.by_rank(scan, top_k.key, sampled_rows, highest=is_descending)
    bound = None
    if sample is not scan:
        bound = yield from _find_bound(query, runner, top_k._replace(scan=sample), scope)
    if bound is not None:
        scan = query.pruner.by_condition(scan, bound)

    top_k = top_k._replace(scan=scan)
    size_bytes = query.estimate(scan).size_bytes
    is_wide = query.estimate(_narrow_scan(top_k)[0]).size_bytes <= KEY_SHARE_MAX * size_bytes
    if is_wide and row_filters.can_test(query, scan, top_k.key):
        if size_bytes >= SCAN_BYTES_MIN:
            bound = (yield from _find_bound(query, runner, top_k, scope)) or bound
        if bound is not None:
            scan = row_filters.test_first(query, query.pruner.by_condition(scan, bound), [bound])
    return plan.with_inputs(building.with_leaf(plan.inputs[0], scan))


def _match(query: QueryContext, plan: Operator) -> _TopK | None:
    if plan.kind is Kind.SORT and properties.stops_early(plan) and not plan.is_placed:
        [order, *_], rows = properties.top_k_of(plan)
    elif plan.kind is Kind.AGGREGATE and (extreme := properties.sole_extreme(plan)):
        order = properties.encode_sort_key(extreme.expression, is_descending=extreme.is_descending)
        rows = 1
    else:
        return None
    values = [properties.decode_sort_key(order).expression]
    node = plan.inputs[0]
    while isinstance(node, Operator) and not node.key_filters:
        values = (
            columns.trace(node, 0, values, query.functions) if _is_row_wise(node) else [UNKNOWN]
        )
        if UNKNOWN in values or expressions.is_constant(values[0]):
            break
        if node.kind in ops.FILE_SCANS:
            key, *conditions = values
            return _TopK(node, conditions[::-1], key, order, rows)
        if node.kind is Kind.FILTER:
            values.append(properties.filter_condition(node))
        node = node.inputs[0]
    return None


def _is_row_wise(operator: Operator) -> bool:
    return operator.kind in (Kind.PROJECTION, Kind.FILTER, Kind.COOPERATIVE, *ops.FILE_SCANS)


def _narrow_scan(top_k: _TopK) -> tuple[Operator, list[Column]]:
    """Return the scan of only the columns that the key and the conditions use."""
    values = (top_k.key, *top_k.conditions)
    used = sorted({column for value in values for column in expressions.columns_in(value).columns})
    projection = [(column.name, expressions.same_column(column)) for column in used]
    return scans.with_projection(top_k.scan, projection), used


def _scan_keys(top_k: _TopK, batch_rows: int) -> Plan:
    """Build the plan that emits the key of each row that meets the conditions."""
    rows, used = _narrow_scan(top_k)

    def scanned(column: Column) -> Expression:
        return expressions.column(column.name, used.index(column))

    for condition in top_k.conditions:
        # DataFusion would omit the sort if it wrongly took the key for constant.
        opaque = expressions.without_statistics(expressions.substitute_columns(condition, scanned))
        rows = building.filter_rows(rows, opaque, len(used), batch_rows)
    return building.project(
        rows, [("sort key", expressions.substitute_columns(top_k.key, scanned))]
    )


def _find_bound(
    query: QueryContext, runner: StageRunner, top_k: _TopK, scope: StageScope
) -> Steps[Expression | None]:
    """Run the query for the k-th key, and return the condition that rows do not sort after it."""
    keys = _scan_keys(top_k, query.batch_rows)
    schema = query.pruner.engine.schema_of(building.with_subqueries(keys, scope.scalars))
    [key_type] = schema.types
    if not has_literals(key_type):
        return None
    order = [building.with_sort_expression(top_k.order, _KEY)]
    first_of_tasks = replace(building.sort(keys, order, top_k.rows), is_placed=True)
    first = building.sort(Exchange(first_of_tasks, "gather", schema), order, top_k.rows)
    last = Exchange(building.nth_row(first, top_k.rows), "gather", schema)
    # The bound holds for the table, so a rerun of this stage cannot make it wrong.
    measured = yield from runner.measure((yield from runner.run(last, scope, {_KEY: key_type})))
    if measured is None or measured.size.rows == 0:
        return None
    return _not_after(top_k, measured.values[_KEY], key_type)


def _not_after(top_k: _TopK, last: KeyValues, key_type: pa.DataType) -> Expression | None:
    _, is_descending, nulls_first = properties.decode_sort_key(top_k.order)
    if last.listed is None or (last.has_nulls and not nulls_first):
        return None
    tests = [expressions.is_null(top_k.key)] if nulls_first else []
    for value in last.listed:
        tests.append(
            binary("GtEq" if is_descending else "LtEq", top_k.key, literal(value, key_type))
        )
    return binary("Or", *tests)
