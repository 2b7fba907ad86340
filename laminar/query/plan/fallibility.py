"""Decides whether a serialized expression may be evaluated on rows that it would not have seen.

``CAST(text AS INT)`` may rely on an earlier join that drops the rows without a number, so it cannot
move below that join. An expression that this module does not know is assumed to be able to fail.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text
from laminar.query.plan.expressions import MIRRORED, Parsed, as_column
from laminar.query.plan.fields import Node, ScalarUdf
from laminar.query.plan.literals import OTHER_TYPE, decode_type
from laminar.query.plan.operators import Expression

_SAFE_OPERATORS: Final = (
    *MIRRORED,
    *("NotEq", "IsDistinctFrom", "IsNotDistinctFrom", "And", "Or", "StringConcat"),
)
_ARITHMETIC: Final = ("Plus", "Minus", "Multiply")
_SAFE_OPERATORS_WITH_CONSTANTS: Final = ("Modulo", "RegexMatch", "RegexIMatch")

# The corrections use these lists too, for the expressions of the algebra.
SAFE_FUNCTIONS: Final = (
    *("isnan", "nanvl", "get_field", "concat", "md5", "contains", "starts_with", "ends_with"),
    *("lower", "upper", "btrim", "ltrim", "rtrim", "left", "right", "replace", "strpos"),
)
"""Functions that cannot fail."""
SAFE_AFTER_CASTS: Final = ("coalesce", "nullif", "greatest", "least", "make_array")
"""Functions that fail only in the casts of their operands to a common type."""
SAFE_ON_TEXT: Final = ("length", "character_length")
"""Functions that fail only in the cast of bytes to text."""
SAFE_WITH_CONSTANTS: Final = ("substr", "split_part", "regexp_like")
"""Functions that fail only for some values of the operands after the first."""


def can_fail(expression: Expression, column_types: Sequence[pa.DataType]) -> bool:
    """Whether ``expression`` fails for some rows, or is unknown."""
    parsed = Parsed.of(expression)
    if _operator_can_fail(parsed, column_types):
        return True
    return any(can_fail(child, column_types) for child in parsed.children)


def type_of(expression: Expression, column_types: Sequence[pa.DataType]) -> pa.DataType:
    """Return the type of an expression, or ``OTHER_TYPE`` unless it is simple to tell."""
    if (column := as_column(expression)) is not None:
        return column_types[column.position] if column.position < len(column_types) else OTHER_TYPE
    parsed = Parsed.of(expression)
    if parsed.node in (Node.CAST, Node.TRY_CAST):
        return parsed.target_type
    if parsed.node is Node.FUNCTION:
        return decode_type(parsed.message.message(ScalarUdf.RETURN_TYPE))
    if parsed.operator in _ARITHMETIC:
        return _wrapping_type(parsed, column_types)
    return OTHER_TYPE


def cast_always_succeeds(source: pa.DataType, target: pa.DataType) -> bool:
    """Whether DataFusion can cast every value of the type ``source``, apart from infinite times."""
    if pat.is_integer(source) and pat.is_signed_integer(target):
        return source == target or source.bit_width < target.bit_width
    if pat.is_integer(source) and pat.is_decimal(target):
        source_digits = len(str(2**source.bit_width))
        return bool(source_digits <= target.precision - target.scale)
    if pat.is_decimal(source) and pat.is_decimal(target):
        return bool(0 <= target.scale - source.scale <= target.precision - source.precision)
    if pat.is_date(source) or pat.is_timestamp(source):
        is_wide_timestamp = pat.is_timestamp(target) and target.unit != "ns" and target.tz is None
        if is_wide_timestamp or pat.is_date(target) or pat.is_time(target):
            return True
    if is_text(target):
        return is_text(source) or pat.is_primitive(source) or pat.is_decimal(source)
    return source == target or (is_number(source) and pat.is_floating(target))


def _operator_can_fail(parsed: Parsed, column_types: Sequence[pa.DataType]) -> bool:
    if parsed.node is Node.CAST:
        source = type_of(parsed.operands[0], column_types)
        if pat.is_date(source) or pat.is_timestamp(source):
            return source != parsed.target_type  # some writers store infinity as the largest value
        return source == OTHER_TYPE or not cast_always_succeeds(source, parsed.target_type)
    if parsed.node is Node.FUNCTION and parsed.message.has(ScalarUdf.FUN_DEFINITION):
        return True  # a user's function
    name = parsed.operator or parsed.function_name
    if name in SAFE_WITH_CONSTANTS or name in _SAFE_OPERATORS_WITH_CONSTANTS:
        return any(Parsed.of(operand).node is not Node.LITERAL for operand in parsed.operands[1:])
    if name in _ARITHMETIC:
        return _wrapping_type(parsed, column_types) == OTHER_TYPE
    if name:  # in a plan, each cast is an expression of its own
        return name not in (*_SAFE_OPERATORS, *SAFE_FUNCTIONS, *SAFE_AFTER_CASTS, *SAFE_ON_TEXT)
    return parsed.node in (Node.OTHER, Node.NEGATIVE)


def _wrapping_type(arithmetic: Parsed, column_types: Sequence[pa.DataType]) -> pa.DataType:
    """Return the type of arithmetic on integers or floats, which cannot fail, or ``OTHER_TYPE``."""
    types = [
        type_of(operand, column_types)
        for operand in arithmetic.operands
        if Parsed.of(operand).node is not Node.LITERAL
    ]
    if types and all(pat.is_integer(kind) or pat.is_floating(kind) for kind in types):
        return types[0]
    return OTHER_TYPE
