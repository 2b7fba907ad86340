"""Collects the filters and the limit above each scan: the scan's *demand*.

``query.inputs`` uses the demand to skip files and row groups. Conditions are therefore translated
through projections, into conditions on the columns of the table::

    Limit(10)
      Filter(d > 5 AND b = 1)        ->   Demand(conditions=(a * 2 > 5, b = 1), rows=10)
        Projection(a * 2 AS d, b)
          Scan(a, b)
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from laminar.query.plan import building, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.columns import projected
from laminar.query.plan.expressions import columns_in, substitute_columns
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Expression, Operator, Plan

_OUTPUT_BYTES_MAX: Final = 2**16
"""A longer expression counts as unknown. Stacked projections can multiply its size."""

_ROW_WISE_KINDS: Final = (
    Kind.FILTER,
    Kind.PROJECTION,
    Kind.COOPERATIVE,
    Kind.COALESCE_PARTITIONS,
    Kind.LOCAL_LIMIT,
    Kind.GLOBAL_LIMIT,
)
"""Operators that pass on or drop rows one by one."""


class Demand(NamedTuple):
    """The rows that a query needs from a scan."""

    conditions: tuple[Expression, ...] = ()
    """Predicates on the columns of the table. A row is needed only if it passes all of them."""
    rows: int | None = None
    """The query needs only this many passing rows, no matter which; None if it needs all."""

    @property
    def columns(self) -> list[str]:
        """The sorted names of the columns that the conditions use."""
        names: set[str] = set()
        for condition in self.conditions:
            names |= columns_in(condition).names
        return sorted(names)


def map_scans(
    plan: Plan,
    change: Callable[[Operator, Demand], Operator],
    functions: Collection[str] = (),
    above: Sequence[Operator] = (),
) -> Plan:
    """Replace each file scan in ``plan`` with ``change(scan, demand)``.

    ``functions`` names the user's functions, whose results count as unknown. The recursion passes
    the row-wise operators directly ``above`` the plan, nearest first.
    """
    if not isinstance(plan, Operator):
        return plan
    if plan.kind in ops.FILE_SCANS:
        return change(plan, _collect_demand(plan, above, functions))
    above_inputs = (plan, *above) if plan.kind in _ROW_WISE_KINDS else ()
    inputs = [map_scans(child, change, functions, above_inputs) for child in plan.inputs]
    return plan.with_inputs(*inputs)


def limited_scan(plan: Plan) -> tuple[Operator, int] | None:
    """Return the scan and the limit of a stage that only filters one scan and stops early.

    The limit is the number of output rows that is enough. Returns None for any other stage.
    """
    node, _ = building.without_subqueries(plan)
    top_down: list[Operator] = []
    while isinstance(node, Operator) and node.kind in _ROW_WISE_KINDS:
        top_down.append(node)
        [node] = node.inputs
    if not isinstance(node, Operator) or node.kind not in ops.FILE_SCANS:
        return None
    for operator in (*top_down, node):
        limit = _row_limit(operator)
        if limit is not None and operator.kind is not Kind.GLOBAL_LIMIT:
            return node, limit
        if operator.kind in (Kind.FILTER, Kind.GLOBAL_LIMIT):
            break  # this operator would drop some of the rows that a lower limit has counted
    return None


def _collect_demand(
    scan: Operator, above: Sequence[Operator], functions: Collection[str]
) -> Demand:
    """Collect the conditions from ``scan`` upwards, as far as the first limit."""
    # The output columns of the last visited operator, as expressions on the table's columns.
    outputs: list[Expression] = []
    for _, expression in scans.output_columns(scan):
        # The columns stay the same, but opaque calls become unknown.
        outputs.append(substitute_columns(expression, expressions.same_column, functions))

    def on_table_columns(expression: Expression) -> Expression:
        return substitute_columns(expression, lambda column: outputs[column.position], functions)

    conditions: list[Expression] = []
    for operator in (scan, *above):
        if operator.kind is Kind.PROJECTION:
            outputs = [on_table_columns(value) for _, value in properties.named_outputs(operator)]
            outputs = [
                value if len(value) <= _OUTPUT_BYTES_MAX else expressions.UNKNOWN
                for value in outputs
            ]
        elif operator.kind is Kind.FILTER:
            condition = on_table_columns(properties.filter_condition(operator))
            conditions += expressions.conjuncts(condition)
            outputs = list(projected(operator, outputs))
        limit = _row_limit(operator)
        if limit is not None:
            return Demand(tuple(conditions), limit)
    return Demand(tuple(conditions))


def _row_limit(operator: Operator) -> int | None:
    if operator.kind in ops.FILE_SCANS:
        return scans.limit_of(operator)
    return properties.row_limit(operator)
