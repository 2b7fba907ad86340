"""Rewrites a condition on rows into a pruning predicate: a condition on column statistics.

``pruning`` evaluates the predicate on a table with one row for each *part* of an input, such as a
file or a row group::

    x = 5          ->   low(x) <= 5 AND high(x) >= 5
    x < 5          ->   low(x) < 5 OR high(x) < 5
    x LIKE 'ab%'   ->   high(x) >= 'ab' AND low(x) < 'ac'
    x IS NULL      ->   nulls(x)
    f(day) = 1     ->   (f(low(day)) = 1) IS TRUE      if each part has one value of day

Invariant: a predicate is false only for a part in which no row passes the condition. DataFusion
evaluates both the predicate and the condition, so they agree on every cast.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import pyarrow as pa

from laminar.io.conversion.exact import is_number
from laminar.io.read.where.bounds import after_prefix
from laminar.query.plan import expressions
from laminar.query.plan.expressions import UNKNOWN, UTC_NAMES, Column, Parsed, binary, boolean
from laminar.query.plan.fields import LikeExpr, Node
from laminar.query.plan.literals import literal, text_of
from laminar.query.plan.operators import Expression

LIST_VALUES_MAX: Final = 256
"""An ``IN`` list of this length or more is not compared with statistics, because DataFusion
evaluates a chain of ``OR`` recursively."""

STATISTICS: Final = ("low", "high", "nulls", "values")
"""The columns that the table of statistics has for each column of the input, in order. The last
two say whether a part may have nulls, and whether it may have other values."""

_END_OF_PREFIX: Final = re.compile(r"[%_\\]")
"""A wildcard or an escape."""

_NEGATED: Final = {
    "Eq": "NotEq",
    "NotEq": "Eq",
    "Lt": "GtEq",
    "GtEq": "Lt",
    "LtEq": "Gt",
    "Gt": "LtEq",
}


class PredicateBuilder:
    """Builds predicates for a table that has the :data:`STATISTICS` of each column in ``types``.

    Each of the ``constant_columns`` has just one value in each part, which is its ``low``.
    """

    def __init__(self, types: Mapping[str, pa.DataType], constant_columns: Collection[str]) -> None:
        self._types = types
        self._constant_columns = constant_columns
        self._first_positions = {name: len(STATISTICS) * index for index, name in enumerate(types)}

    def is_exact(self, condition: Expression) -> bool:
        """Whether ``condition`` has the same value for all rows of a part."""
        use = expressions.columns_in(condition)
        return use.determines_value and use.names.issubset(self._constant_columns)

    def predicate(self, condition: Expression, outcome: bool = True) -> Expression:
        """Build a test that is false only if ``condition`` has ``outcome`` for no row of a part.

        Returns ``UNKNOWN`` if statistics cannot tell.
        """
        if self.is_exact(condition):
            value = self._on_statistic("low", condition)
            return binary("IsNotDistinctFrom", value, boolean(outcome))
        parsed = Parsed.of(condition)
        operands = parsed.operands
        if parsed.node is Node.NOT:
            return self.predicate(operands[0], not outcome)
        if parsed.operator in ("And", "Or"):
            predicates = [self.predicate(operand, outcome) for operand in operands]
            # An AND is true, and an OR is false, only if all of its operands are.
            if (parsed.operator, outcome) in (("And", True), ("Or", False)):
                return _all_of(predicates)
            return _any_of(predicates)
        if parsed.node is Node.BINARY and len(operands) == 2:
            return self._for_comparison(operands[0], parsed.operator, operands[1], outcome)
        if parsed.node is Node.IN_LIST and len(operands) <= LIST_VALUES_MAX:
            must_be_listed = parsed.is_negated != outcome
            return self._for_list(operands[0], operands[1:], must_be_listed)
        if parsed.node is Node.LIKE and parsed.is_negated != outcome:
            return self._for_pattern(parsed)
        if parsed.node is Node.COLUMN:
            return self._compare_bounds(condition, "Eq", boolean(outcome))
        tests_for_null = parsed.node in (Node.IS_NULL, Node.IS_NOT_NULL)
        if tests_for_null and expressions.as_column(operands[0]) is not None:
            must_be_null = (parsed.node is Node.IS_NULL) == outcome
            return self._on_statistic("nulls" if must_be_null else "values", operands[0])
        return UNKNOWN

    def bounds(self, value: Expression) -> tuple[Expression, Expression] | None:
        """Build the lowest and the highest ``value`` of a part; None if statistics cannot tell."""
        if self.is_exact(value) or self._is_monotonic(value):
            return self._on_statistic("low", value), self._on_statistic("high", value)
        return None

    def _for_comparison(
        self, left: Expression, operator: str, right: Expression, outcome: bool
    ) -> Expression:
        if operator == "IsNotDistinctFrom" and outcome:
            if right == boolean(True):
                return self.predicate(left)
            operator = "Eq"  # with a null constant the predicate is null, which prunes nothing
        if operator not in _NEGATED:
            return UNKNOWN
        if not expressions.columns_in(left).names:  # 5 < x becomes x > 5
            left, right = right, left
            operator = expressions.MIRRORED.get(operator, operator)
        if not outcome:
            operator = _NEGATED[operator]
        return self._compare_bounds(left, operator, right)

    def _for_list(
        self, value: Expression, items: Sequence[Expression], must_be_listed: bool
    ) -> Expression:
        if must_be_listed:
            return _any_of([self._compare_bounds(value, "Eq", item) for item in items])
        return _all_of([self._compare_bounds(value, "NotEq", item) for item in items])

    def _for_pattern(self, like: Parsed) -> Expression:
        """Build the predicate for a matching ``LIKE``, from the start of its pattern."""
        value, pattern = like.operands
        found = text_of(pattern)
        if found is None or like.message.integer(LikeExpr.CASE_INSENSITIVE):
            return UNKNOWN
        text, text_type = found
        prefix = _END_OF_PREFIX.split(text, maxsplit=1)[0]
        if (successor := after_prefix(prefix)) is None:
            return UNKNOWN
        return _all_of(
            [
                self._compare_bounds(value, "GtEq", literal(prefix, text_type)),
                self._compare_bounds(value, "Lt", literal(successor, text_type)),
            ]
        )

    def _compare_bounds(self, value: Expression, operator: str, constant: Expression) -> Expression:
        """Build the predicate for ``value <operator> constant``."""
        if not self._is_monotonic(value) or not expressions.is_constant(constant):
            return UNKNOWN
        low = self._on_statistic("low", value)
        high = self._on_statistic("high", value)
        if operator == "Eq":
            overlaps = binary("And", binary("LtEq", low, constant), binary("GtEq", high, constant))
        else:
            overlaps = binary(
                "Or", binary(operator, low, constant), binary(operator, high, constant)
            )
        [column] = expressions.columns_in(value).columns
        has_values = self._on_statistic("values", expressions.same_column(column))
        # IS NOT DISTINCT FROM NULL passes nulls.
        return binary("And", overlaps, binary("Or", has_values, expressions.is_null(constant)))

    def _is_monotonic(self, value: Expression) -> bool:
        """Whether ``value`` is a column, or a cast of a column that keeps its values in order."""
        parsed = Parsed.of(value)
        if parsed.node is not Node.CAST:
            return parsed.node is Node.COLUMN
        column = expressions.as_column(parsed.operands[0])
        if column is None:
            return False
        column_type = self._types[column.name]
        if is_number(column_type):
            return is_number(parsed.target_type)
        return _has_steady_clock(column_type) and _has_steady_clock(parsed.target_type)

    def _on_statistic(self, statistic: str, expression: Expression) -> Expression:
        """Replace each column in ``expression`` with one of its :data:`STATISTICS`."""

        def statistic_column(column: Column) -> Expression:
            position = self._first_positions[column.name] + STATISTICS.index(statistic)
            return expressions.column(str(position), position)

        return expressions.substitute_columns(expression, statistic_column)


def _has_steady_clock(data_type: pa.DataType) -> bool:
    """Whether a type is a date, or a timestamp whose clock never goes back."""
    if pa.types.is_timestamp(data_type):
        return data_type.tz in UTC_NAMES
    return data_type == pa.date32()


def _all_of(predicates: Sequence[Expression]) -> Expression:
    """Combine with ``AND``. Leaving out an unknown predicate only prunes less."""
    known = [predicate for predicate in predicates if predicate != UNKNOWN]
    if not known:
        return UNKNOWN
    return binary("And", *known)


def _any_of(predicates: Sequence[Expression]) -> Expression:
    """Combine with ``OR``. An unknown predicate may be true, and so makes the result unknown."""
    if not predicates or UNKNOWN in predicates:
        return UNKNOWN
    return binary("Or", *predicates)
