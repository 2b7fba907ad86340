"""Keeps literals such as ``0.07`` exact, although DataFusion takes them for doubles."""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import Context, Decimal
from typing import Any, Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault

_EXACT: Final = Context(prec=100)
_EXACT_OPERATIONS: Final = {"+": _EXACT.add, "-": _EXACT.subtract, "*": _EXACT.multiply}
_DECIMAL128_DIGITS_MAX: Final = 38
_DECIMAL256_DIGITS_MAX: Final = 76


def fold_exactly(node: Expr, catalog: Catalog) -> Expr:
    """Compute a sum, difference or product of two literals in decimal arithmetic.

    In DataFusion this sum is 0.06999999999999999, so the condition is false for 0.07::

        before: discount <= 0.06 + 0.01
        after:  discount <= 0.07
    """
    operation = _EXACT_OPERATIONS.get(node.op)
    if operation is None or any(operand.op != "NUMBER" for operand in node.args):
        return node
    literals = [operand.key.strip("()") for operand in node.args]
    characters = "".join(literals).lower()
    if "." not in characters or "e" in characters:
        return node
    catalog.faults.add(Fault.EXACT_LITERALS)
    result = operation(*map(Decimal, literals))
    return ex.number(format(result, "f"))


def compare_as_decimals(node: Expr, catalog: Catalog) -> Expr:
    """Give the literals that are compared with a decimal an exact decimal type.

    DataFusion scales such a literal to 15 places as a double, which can round it. So this
    condition is false for the price 99999.99::

        before: price = 99999.99
        after:  price = CAST('99999.99' AS DECIMAL(18, 2))
    """
    if node.op not in (*ex.COMPARISONS, "IN") or not any(map(_is_rounded_by_scaling, node.args)):
        return node
    literals: dict[int, Decimal] = {}  # by position among the operands
    other_types = []
    for position, operand in enumerate(node.args):
        literal = _double_literal_value(operand)
        if literal is None:
            other_types.append(catalog.type_of(operand))
        else:
            literals[position] = literal

    decimal_types = [data_type for data_type in other_types if pat.is_decimal(data_type)]
    if not decimal_types or any(map(pat.is_floating, other_types)):
        return node
    common_type = _common_decimal_type(decimal_types, list(literals.values()))
    if common_type is None:
        return node

    catalog.faults.add(Fault.EXACT_LITERALS)
    operands = list(node.args)
    for position, literal in literals.items():
        operands[position] = ex.cast(ex.string(f"{literal:f}"), common_type)
    return node.with_args(operands)


def _common_decimal_type(decimal_types: Sequence[Any], literals: Sequence[Decimal]) -> str | None:
    """Return the name of a type that holds all these types and literals; None if there is none."""
    scale = decimal_types[0].scale
    integer_digits = 0
    for data_type in decimal_types:
        scale = max(scale, data_type.scale)
        integer_digits = max(integer_digits, data_type.precision - data_type.scale)
    for literal in literals:
        scale = max(scale, -int(literal.as_tuple().exponent))
        integer_digits = max(integer_digits, literal.adjusted() + 1)

    precision = integer_digits + scale
    if precision <= _DECIMAL128_DIGITS_MAX:
        return f"Decimal128({precision}, {scale})"
    if precision <= _DECIMAL256_DIGITS_MAX:
        return f"Decimal256({precision}, {scale})"
    return None


def _double_literal_value(node: Expr) -> Decimal | None:
    """Return the exact value of ``node`` if it is a literal that DataFusion takes for a double."""
    if node.op == "NEGATIVE":
        value = _double_literal_value(node.args[0])
        if value is not None:
            return value.copy_negate()
    if node.op == "NUMBER" and re.search(r"[.eE]|\d{20}", node.key):
        return Decimal(node.key.strip("()"))
    return None


def _is_rounded_by_scaling(node: Expr) -> bool:
    """Whether ``node`` is a literal that DataFusion's conversion to a decimal would change."""
    value = _double_literal_value(node)
    if value is None or value.adjusted() > _DECIMAL256_DIGITS_MAX:
        return False
    return round(float(value) * 1e15) != value.scaleb(15, _EXACT)
