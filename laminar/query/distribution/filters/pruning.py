"""Dynamic pruning: carries the values of a finished stage down to the scans, as constants.

::

    HashJoin(day)                       HashJoin(day)
      Read(calendar: days 0 to 6)   ->    Read(calendar)
      Aggregate(day)                      Aggregate(day)
        Scan(140 files)                     Scan(7 files)

Invariant: only rows that fail a restriction are skipped, and the operator that has caused the
restriction would drop whatever comes of them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import pyarrow as pa

from laminar.query.distribution.estimation.conditions import estimate_value
from laminar.query.distribution.filters import hazards, row_filters
from laminar.query.distribution.steps import Measured, QueryContext
from laminar.query.plan import building, columns, expressions, properties
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import UNKNOWN, Column, binary
from laminar.query.plan.fallibility import can_fail
from laminar.query.plan.fields import Kind
from laminar.query.plan.literals import literal
from laminar.query.plan.operators import Expression, Operator, Plan
from laminar.query.worker.key_values import ANY_VALUES, KeyValues

SCAN_LIST_VALUES_MAX: Final = 512
"""A scan tests its rows against at most this many values. A longer list takes too long to plan."""


class Restriction(Protocol):
    """A condition that all needed rows meet. Its operands are given for each place in the plan."""

    def condition(self, operands: Sequence[Expression]) -> Expression:
        """Build the exact condition."""

    def prune(
        self, query: QueryContext, scan: Operator, operands: Sequence[Expression]
    ) -> Operator:
        """Make ``scan`` skip rows that fail the condition, as far as that is cheap."""


@dataclass(frozen=True, slots=True)
class AmongValues:
    """The only operand is one of ``values``, and not null."""

    values: KeyValues
    type: pa.DataType

    def condition(self, operands: Sequence[Expression]) -> Expression:
        [key] = operands
        if self.values.listed == ():
            return expressions.boolean(False)
        return binary("And", *self._bounds(key), *self._list(key))

    def prune(
        self, query: QueryContext, scan: Operator, operands: Sequence[Expression]
    ) -> Operator:
        [key] = operands
        pruned = query.pruner.by_values(scan, key, self.values)
        conditions = self._bounds(key)
        listed = self.values.listed or ()
        table = query.pruner.estimate(pruned)
        selective_count = estimate_value(key, table).domain * row_filters.SELECTIVITY_MAX
        affordable_count = min(SCAN_LIST_VALUES_MAX, table.rows / max(1, row_filters.SCAN_ROWS_MIN))
        if len(listed) <= min(selective_count, affordable_count):
            conditions += self._list(key)
        return row_filters.offer(query, pruned, conditions)

    def _bounds(self, key: Expression) -> list[Expression]:
        bounds = ("GtEq", self.values.low), ("LtEq", self.values.high)
        return [
            binary(operator, key, literal(bound, self.type))
            for operator, bound in bounds
            if bound is not None
        ]

    def _list(self, key: Expression) -> list[Expression]:
        """Build the test for the listed values, unless their bounds say the same."""
        listed = self.values.listed
        if not listed or (isinstance(listed[0], int) and listed[-1] - listed[0] < len(listed)):
            return []
        return [expressions.in_list(key, [literal(value, self.type) for value in listed])]


@dataclass(frozen=True, slots=True)
class Satisfies:
    """``template`` is true, with the operands in place of ``placeholders``."""

    template: Expression
    placeholders: Sequence[Column]

    def condition(self, operands: Sequence[Expression]) -> Expression:
        by_placeholder = dict(zip(self.placeholders, operands, strict=True))
        return expressions.substitute_columns(self.template, by_placeholder.__getitem__)

    def prune(
        self, query: QueryContext, scan: Operator, operands: Sequence[Expression]
    ) -> Operator:
        condition = self.condition(operands)
        return row_filters.offer(query, query.pruner.by_condition(scan, condition), [condition])


def prune_by_values(
    query: QueryContext,
    plan: Plan,
    key: Expression,
    among: AmongValues,
    source: Measured,
    *,
    is_fragile: bool,
) -> Plan:
    """Prune the scans of ``plan``, whose ``key`` must be among some values of ``source``."""
    if among.values == ANY_VALUES or pa.types.is_floating(among.type):
        return plan
    pruned = restrict(query, plan, among, [key], is_fragile=is_fragile)
    if pruned is not plan:
        query.relied_on.add(source.read.stage)
    return pruned


def subqueries_in_filters(plan: Plan) -> set[int]:
    """Return the positions of the scalar subqueries that the filters of a query use."""
    positions: set[int] = set()
    for operator in ops.walk_operators(plan, across=True):
        if operator.kind is Kind.FILTER:
            positions |= expressions.subqueries_in(properties.filter_condition(operator))
    return positions


def prune_by_subqueries(query: QueryContext, plan: Plan, results: Mapping[int, Measured]) -> Plan:
    """Prune by the filters that use scalar subqueries, whose ``results`` are given by position."""
    constants = {}
    for position, result in results.items():
        for values in result.values.values():
            if result.size.rows == 1 and values.listed:
                constants[position] = literal(values.low, result.read.schema.types[0])

    def visit(node: Plan) -> Plan:
        node = ops.with_inputs(node, list(map(visit, ops.inputs_of(node))))
        if not isinstance(node, Operator) or node.kind is not Kind.FILTER:
            return node
        [rows] = node.inputs
        for part in expressions.conjuncts(properties.filter_condition(node)):
            used = expressions.subqueries_in(part)
            if not used or not used <= constants.keys():
                continue
            same_column = expressions.same_column
            condition = expressions.substitute_columns(
                part, same_column, query.functions, constants
            )
            pruned = _prune_by_condition(query, rows, condition)
            if pruned is not rows:
                query.relied_on.update(results[position].read.stage for position in used)
            rows = pruned
        return node.with_inputs(rows)

    return visit(plan) if constants else plan


def _prune_by_condition(query: QueryContext, plan: Plan, condition: Expression) -> Plan:
    use = expressions.columns_in(condition)
    if not use.determines_value or not use.columns:
        return plan
    placeholders = sorted(use.columns)
    operands = list(map(expressions.same_column, placeholders))
    return restrict(query, plan, Satisfies(condition, placeholders), operands, is_fragile=True)


def restrict(
    query: QueryContext,
    plan: Plan,
    restriction: Restriction,
    operands: Sequence[Expression],
    *,
    is_fragile: bool,
) -> Plan:
    """Prune each scan to which all ``operands`` lead. Returns ``plan`` itself if none is changed.

    ``is_fragile`` says that an expression above ``plan`` could fail on a row that should not exist.
    """
    if isinstance(plan, Operator) and plan.kind in ops.FILE_SCANS:
        on_table = columns.trace(plan, 0, operands, query.functions)
        return plan if UNKNOWN in on_table else restriction.prune(query, plan, on_table)

    needs_exact_filter = is_fragile and hazards.combines_rows(plan)
    inputs = list(ops.inputs_of(plan))
    for index, child in enumerate(inputs):
        traced = columns.trace(plan, index, operands, query.functions, to_partners=True)
        if UNKNOWN not in traced:
            stays_fragile = (is_fragile and not needs_exact_filter) or hazards.may_fail(plan)
            inputs[index] = restrict(query, child, restriction, traced, is_fragile=stays_fragile)
    pruned = ops.with_inputs(plan, inputs)
    if pruned is plan:
        return plan
    # A changed copy of a shared aggregation has to be computed on its own.
    readers = query.outputs.aggregation_readers(plan)
    if readers > 1 and readers * query.scanned_bytes(pruned) > query.scanned_bytes(plan):
        return plan
    if not needs_exact_filter:
        return pruned
    condition = restriction.condition(operands)
    types = columns.output_types(plan)
    if not types or can_fail(condition, types):
        return plan
    opaque = expressions.without_statistics(condition)  # DataFusion must not infer a constant
    return building.filter_rows(pruned, opaque, len(types), query.batch_rows)
