"""Which rows the operators above a scan can use, and which parts of a table may have such rows.

Invariant: a part is ruled out only if none of its rows passes. The conditions are rewritten into
ones on the bounds of columns, which DataFusion evaluates too, so both agree on every cast.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.io.exact import is_number
from laminar.query.plan import building, expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import (
    UNKNOWN,
    UTC_NAMES,
    Column,
    Parsed,
    binary,
    boolean,
    columns_in,
    substituted,
)
from laminar.query.plan.fields import Kind, Node
from laminar.query.plan.operators import Expression, Operator, Plan

LIST_VALUES_MAX: Final = 256
"""DataFusion evaluates a chain of ``OR`` recursively."""

PARTS: Final = ("low", "high", "nulls")
"""The columns of a table of bounds, for each column of a condition."""

_PASSING: Final = (
    Kind.FILTER,
    Kind.PROJECTION,
    Kind.COOPERATIVE,
    Kind.COALESCE_PARTITIONS,
    Kind.LOCAL_LIMIT,
    Kind.GLOBAL_LIMIT,
)
_NEGATED: Final = {"Eq": "NotEq", "Lt": "GtEq", "LtEq": "Gt"}
_NEGATED.update({second: first for first, second in _NEGATED.items()})
_MIRRORED: Final = {"Lt": "Gt", "LtEq": "GtEq", "Gt": "Lt", "GtEq": "LtEq"}


class Demand(NamedTuple):
    """What a query needs of a scan."""

    conditions: tuple[Expression, ...] = ()
    """On the columns of the table."""
    rows: int | None = None
    """Any so many rows that pass them will do."""

    @property
    def columns(self) -> list[str]:
        """Those of the conditions."""
        return sorted({name for it in self.conditions for name in columns_in(it)[0]})


def with_demands(
    plan: Plan,
    change: Callable[[Operator, Demand], Operator],
    functions: Collection[str] = (),
    above: Sequence[Operator] = (),
) -> Plan:
    """``plan`` with ``change(scan, demand)`` for each file scan. ``functions`` are the user's."""
    if not isinstance(plan, Operator):
        return plan
    if plan.kind in ops.FILE_SCANS:
        return change(plan, _demand(plan, above, functions))
    above = (plan, *above) if plan.kind in _PASSING else ()
    return plan.over(*(with_demands(it, change, functions, above) for it in plan.inputs))


def limited_scan(plan: Plan) -> tuple[Operator, int] | None:
    """The scan of a stage that only filters rows and stops early, and the rows that it needs."""
    node, above = building.without_subqueries(plan)[0], list[Operator]()
    while isinstance(node, Operator) and node.kind in _PASSING:
        above.append(node)
        [node] = node.inputs
    if not (isinstance(node, Operator) and node.kind in ops.FILE_SCANS):
        return None
    for operator in (*above, node):
        if (rows := _fetch(operator)) is not None and operator.kind is not Kind.GLOBAL_LIMIT:
            return node, rows
        if operator.kind in (Kind.FILTER, Kind.GLOBAL_LIMIT):  # it would drop some of those rows
            break
    return None


def _demand(scan: Operator, above: Sequence[Operator], functions: Collection[str]) -> Demand:
    """``above`` are the operators that its rows pass one by one, the nearest first."""
    own = (value for _, value in scans.output_columns(scan))
    values = [substituted(it, lambda column: expressions.column(*column), functions) for it in own]
    conditions: list[Expression] = []

    def over_table(expression: Expression) -> Expression:
        return substituted(expression, lambda column: values[column.position], functions)

    for operator in (scan, *above):
        if operator.kind is Kind.PROJECTION:
            values = [over_table(value) for _, value in properties.named_outputs(operator)]
        elif operator.kind is Kind.FILTER:
            condition = Parsed.of(whole := over_table(properties.condition(operator)))
            conditions += condition.operands if condition.operator == "And" else [whole]
            values = [values[it] for it in properties.kept_columns(operator)] or values
        if (rows := _fetch(operator)) is not None:
            return Demand(tuple(conditions), rows)
    return Demand(tuple(conditions))


def _fetch(operator: Operator) -> int | None:
    return (
        scans.limit_of(operator)
        if operator.kind in ops.FILE_SCANS
        else properties.rows_taken(operator)
    )


class Rewriter:
    """Rewrites conditions for a table that has the :data:`PARTS` of each column of ``types``.

    The ``constant`` columns have the single value ``low`` in each part.
    """

    def __init__(self, types: Mapping[str, pa.DataType], constant: Collection[str]) -> None:
        self._types, self._constant = types, constant
        self._positions = {name: len(PARTS) * number for number, name in enumerate(types)}

    def is_exact(self, condition: Expression) -> bool:
        """Whether all rows of a part pass if one does."""
        names, is_known = columns_in(condition)
        return is_known and all(name in self._constant for name in names)

    def may(self, condition: Expression, outcome: bool = True) -> Expression:
        """It is false only if ``condition`` has that outcome for no row; or it is unknown."""
        if self.is_exact(condition):
            return binary("IsNotDistinctFrom", self._on("low", condition), boolean(outcome))
        parsed = Parsed.of(condition)
        node, operator, operands = parsed.node, parsed.operator, parsed.operands
        if node is Node.NOT:
            return self.may(operands[0], not outcome)
        if operator in ("And", "Or"):
            parts = [self.may(operand, outcome) for operand in operands]
            return _joined(parts, every=(operator == "And") == outcome)
        if operator == "IsNotDistinctFrom" and outcome and len(operands) == 2:
            if operands[1] == boolean(True):
                return self.may(operands[0])
            operator = "Eq"  # with null, the comparison is null, which rules out nothing
        if operator in _NEGATED and len(operands) == 2:
            left, right = operands if columns_in(operands[0])[0] else operands[::-1]
            operator = operator if left is operands[0] else _MIRRORED.get(operator, operator)
            return self._compared(left, operator if outcome else _NEGATED[operator], right)
        if node is Node.IN_LIST and len(operands) <= LIST_VALUES_MAX:
            inside = parsed.is_negated != outcome
            test = "Eq" if inside else "NotEq"
            return _joined(
                [self._compared(operands[0], test, it) for it in operands[1:]], every=not inside
            )
        if node is (Node.IS_NULL if outcome else Node.IS_NOT_NULL):
            return self._on("nulls", operands[0]) if expressions.as_column(operands[0]) else UNKNOWN
        return self._compared(condition, "Eq", boolean(outcome)) if node is Node.COLUMN else UNKNOWN

    def _compared(self, value: Expression, operator: str, constant: Expression) -> Expression:
        if not (self._keeps_order(value) and columns_in(constant) == (set(), True)):
            return UNKNOWN
        low, high = self._on("low", value), self._on("high", value)
        if operator == "Eq":
            return binary("And", binary("LtEq", low, constant), binary("GtEq", high, constant))
        return binary("Or", binary(operator, low, constant), binary(operator, high, constant))

    def _keeps_order(self, value: Expression) -> bool:
        """Whether it is a column, or a cast of one under which its bounds stay bounds."""
        parsed = Parsed.of(value)
        if parsed.node is not Node.CAST or not (
            column := expressions.as_column(parsed.operands[0])
        ):
            return parsed.node is Node.COLUMN
        kind = self._types[column.name]
        if is_number(kind):
            return parsed.casts_to_number
        is_utc = kind == pa.date32() or (pa.types.is_timestamp(kind) and kind.tz in UTC_NAMES)
        return is_utc and parsed.casts_to_utc

    def _on(self, part: str, expression: Expression) -> Expression:
        def bound(column: Column) -> Expression:
            position = self._positions[column.name] + PARTS.index(part)
            return expressions.column(str(position), position)

        return substituted(expression, bound)


def _joined(parts: Sequence[Expression], *, every: bool) -> Expression:
    known = [part for part in parts if part != UNKNOWN]
    if not known or not (every or len(known) == len(parts)):
        return UNKNOWN
    return binary("And" if every else "Or", *known)
