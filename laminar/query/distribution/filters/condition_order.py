"""Puts the cheap and selective conditions of a filter first.

DataFusion evaluates ``a AND b AND c`` as written. Whenever few rows are left, it copies them for
the next condition. With ``a AND (b AND c)``, it copies them once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import pyarrow as pa

from laminar.query.distribution.estimation.conditions import selectivity
from laminar.query.distribution.steps import QueryContext
from laminar.query.plan import building, columns, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import MIRRORED, Column, Parsed, binary
from laminar.query.plan.fallibility import can_fail
from laminar.query.plan.fields import Kind, Node
from laminar.query.plan.operators import Expression, Operator

COPIED_SHARE_MAX: Final = 0.2
"""DataFusion's threshold: up to this share of passing rows, the next condition sees only those."""

SCAN_ROWS_MIN: Final = 1_000_000
"""On fewer rows, choosing an order costs more than a small part of what it saves."""


def order_conditions(query: QueryContext, plan: Operator) -> Operator:
    """Reorder the conditions of ``plan``, if it is a filter directly above a scan."""
    rows = plan.inputs[0] if plan.kind is Kind.FILTER else None
    if not isinstance(rows, Operator) or rows.kind not in ops.FILE_SCANS:
        return plan
    conditions = expressions.conjuncts(properties.filter_condition(plan))
    first = _choose_first(query, rows, conditions)
    others = [condition for condition in conditions if condition not in first]
    if not first or not others:
        return plan
    return building.with_condition(plan, binary("And", *first, binary("And", *others)))


def _choose_first(
    query: QueryContext, scan: Operator, conditions: Sequence[Expression]
) -> list[Expression]:
    """Return the comparisons of one column that leave few rows, if there is such a column."""
    estimate = query.estimate(scan)
    if len(conditions) == 1 or estimate.rows < SCAN_ROWS_MIN:
        return []
    types = columns.output_types(scan)
    # In another order, a condition can meet rows that an earlier one has kept from it.
    if any(can_fail(condition, types) for condition in conditions):
        return []
    by_column: dict[Column, list[Expression]] = defaultdict(list)
    for condition in conditions:
        column = _compared_with_constant(condition)
        if column is not None and pa.types.is_primitive(types[column.position]):
            by_column[column].append(condition)
    best = min(by_column.values(), key=lambda tests: selectivity(estimate, tests), default=[])
    return best if selectivity(estimate, best) <= COPIED_SHARE_MAX else []


def _compared_with_constant(condition: Expression) -> Column | None:
    parsed = Parsed.of(condition)
    if parsed.operator not in MIRRORED or Parsed.of(parsed.operands[-1]).node is not Node.LITERAL:
        return None
    return expressions.as_column(parsed.operands[0])
