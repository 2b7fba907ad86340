"""Estimates the values of expressions, and the fraction of the rows that a condition keeps."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

import pyarrow.types as pat

from laminar.query.distribution.estimation.model import (
    DEFAULT_VALUE_BYTES,
    ColumnEstimate,
    Estimate,
)
from laminar.query.plan import expressions
from laminar.query.plan.expressions import MIRRORED, Parsed
from laminar.query.plan.fields import Node
from laminar.query.plan.literals import number_of
from laminar.query.plan.operators import Expression

DEFAULT_SELECTIVITY: Final = 1 / 3
MATCH_SELECTIVITY: Final = 1 / 20
"""For a pattern, a test for null, or an equality on a column without statistics."""

_SHORT_RESULTS: Final = ("md5", "sha1", "sha2", "sha256", "character_length", "octet_length")


def estimate_value(value: Expression, rows: Estimate) -> ColumnEstimate:
    """Estimate the column that an expression computes from ``rows``."""
    if (position := _column_position(value)) is not None:
        return rows.column(position)
    operands = [rows.column(column.position) for column in expressions.columns_in(value).columns]
    value_bytes = max((operand.value_bytes for operand in operands), default=DEFAULT_VALUE_BYTES)
    if Parsed.of(value).function_name in _SHORT_RESULTS:
        value_bytes = 2 * DEFAULT_VALUE_BYTES
    domain = min(rows.table_rows, math.prod(operand.domain for operand in operands))
    source_rows = max((operand.source_rows for operand in operands), default=1)
    return ColumnEstimate(value_bytes, max(1.0, domain), source_rows=source_rows)


def estimate_filter(rows: Estimate, conditions: Iterable[Expression]) -> Estimate:
    """Estimate the rows that meet all ``conditions``."""
    share, known_share = 1.0, rows.known_share
    for condition in conditions:
        bound = _as_bound(condition, rows)
        if bound is None:
            own_share = _selectivity(condition, rows)
            share *= own_share
            known_share *= own_share if _selects_within_bounds(condition, rows) else 1.0
            continue
        # The next bound on this column applies to the range that this one has left.
        position, low, high = bound
        columns = list(rows.columns)
        own_share = columns[position].share_within(low, high)
        share *= own_share
        known_share *= own_share
        columns[position] = columns[position].within(low, high)
        rows = replace(rows, columns=columns)
    return replace(rows.filtered(share), known_share=known_share)


def selectivity(rows: Estimate, conditions: Iterable[Expression]) -> float:
    """Estimate the fraction of ``rows`` that meets all ``conditions``."""
    return estimate_filter(replace(rows, rows=1.0), conditions).rows


def _selectivity(condition: Expression, rows: Estimate) -> float:
    parsed = Parsed.of(condition)
    operands = parsed.operands
    if parsed.operator == "Or":
        unpruned = replace(rows, pruned_share=1.0)
        shares = (selectivity(unpruned, expressions.conjuncts(operand)) for operand in operands)
        return min(1.0, sum(shares))
    if parsed.node is Node.IN_LIST and not parsed.is_negated:
        return min(1.0, (len(operands) - 1) * _share_of_one_value(operands[0], rows))
    if parsed.operator == "Eq":
        return _share_of_one_value(operands[0], rows)
    if parsed.node is Node.IS_NULL or (parsed.node is Node.LIKE and not parsed.is_negated):
        return MATCH_SELECTIVITY
    keeps_most = (Node.IS_NOT_NULL, Node.IN_LIST, Node.LIKE, Node.NOT, Node.LITERAL)
    if parsed.node in keeps_most or parsed.operator in ("NotEq", "IsDistinctFrom"):
        return 1.0
    return DEFAULT_SELECTIVITY


def _selects_within_bounds(condition: Expression, rows: Estimate) -> bool:
    """Whether ``condition`` is an equality or a list, for a column whose bounds are known."""
    parsed = Parsed.of(condition)
    is_choice = parsed.operator == "Eq" or parsed.node is Node.IN_LIST
    return is_choice and estimate_value(parsed.operands[0], rows).bounds is not None


def _share_of_one_value(value: Expression, rows: Estimate) -> float:
    column = estimate_value(value, rows)
    if column.domain <= 1:
        return 1.0
    return 1 / column.domain if column.is_counted or column.bounds else MATCH_SELECTIVITY


def _as_bound(condition: Expression, rows: Estimate) -> tuple[int, float, float] | None:
    """Return the column and the range of ``column < number`` and the like, if it has statistics."""
    parsed = Parsed.of(condition)
    if parsed.operator not in MIRRORED or parsed.operator == "Eq":
        return None
    position = _column_position(parsed.operands[0])
    number = number_of(parsed.operands[-1])
    if position is None or number is None or rows.column(position).bounds is None:
        return None
    if parsed.operator.startswith("Lt"):
        return position, -math.inf, number
    return position, number, math.inf


def _column_position(value: Expression) -> int | None:
    """The position of the column that ``value`` is, or that it casts to an integer."""
    parsed = Parsed.of(value)
    if parsed.node is Node.CAST and pat.is_integer(parsed.target_type):
        value = parsed.operands[0]
    column = expressions.as_column(value)
    return None if column is None else column.position
