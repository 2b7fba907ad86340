"""Keeps literals such as ``0.07`` exact, although DataFusion takes them for doubles."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from decimal import Context, Decimal
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.times.units import innermost

_EXACT: Final = Context(prec=100)
_EXACT_OPERATIONS: Final = {"+": _EXACT.add, "-": _EXACT.subtract, "*": _EXACT.multiply}
_COMPARING: Final = (*ex.COMPARISONS, "IN", "nullif", "greatest", "least")
_CHOOSING: Final = ("coalesce", "nvl", "ifnull", "nullif", "greatest", "least")
_SINGLE_MAGNITUDES: Final = (1e-45, 3.4028235e38)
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


def round_to_single_precision(node: Expr, catalog: Catalog) -> Expr:
    """Make a literal or parameter such as 0.1 mean the nearest 32-bit float, if it meets one.

    ::

        before: single = ANY([0.1, $1])
        after:  single = ANY([0.1::FLOAT::DOUBLE, $1::FLOAT::DOUBLE])
    """
    is_search = node.op in ex.SEARCHES or ex.value_and_list(node) is not None
    if not (is_search or node.op in _COMPARING):
        return node
    compared = node.args[:2] if is_search else node.args
    if not any(operand.is_constant or operand.op == "make_array" for operand in compared):
        return node
    if not any(_is_single(operand, catalog) for operand in compared):
        return node
    rounded = tuple(_rounded(operand, catalog) for operand in compared)
    if rounded == compared:
        return node
    catalog.faults.add(Fault.FLOATS)
    return node.with_args([*rounded, *node.args[len(compared) :]])


def _is_single(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` has 32-bit floats, even if widened, as in ``coalesce(x, 0.0)``."""
    pending, seen, has_singles = [value], set(), False
    while pending:
        if (node := pending.pop()) in seen:
            continue
        seen.add(node)
        if (data_type := innermost(catalog.type_of(node))) == pa.float32():
            has_singles = True
        elif node.key in ("NULL", "0") or (node.is_constant and _rounded(node, catalog) != node):
            continue
        elif data_type != pa.float64() or node.op in catalog.user_functions:
            return False
        elif isinstance(node, ex.Column) and isinstance(node.origin, Expr):
            pending.append(node.origin)
        elif node.op == "arrow_cast" == node.args[0].op:  # it may be a result of _rounded
            pending.append(node.args[0])
        elif node.op in (*_CHOOSING, "CASE"):
            pending += ex.case_results(node) if node.op == "CASE" else node.args
        else:
            return False
    return has_singles


def _rounded(value: Expr, catalog: Catalog) -> Expr:
    if value.op in ("make_array", "NEGATIVE"):
        return value.with_args(_rounded(item, catalog) for item in value.args)
    data_type = catalog.type_of(value)
    if value.op == "NUMBER" and "." in value.key:
        numbers = [float(value.key.strip("()"))]
    elif value.is_constant and (pat.is_decimal(data_type) or is_text(data_type)):
        number = ex.call("arrow_try_cast", value, ex.string("Float64"))
        numbers, data_type = [catalog.value_of(number)], pa.float64()
    elif value.op == "PARAMETER" and data_type in (pa.float64(), pa.list_(pa.float64())):
        given = catalog.value_of(value)
        numbers = given if isinstance(given, list) else [given]
    elif data_type == pa.float64() and not value.is_constant and _is_single(value, catalog):
        numbers = []
    else:
        return value
    low, high = _SINGLE_MAGNITUDES
    if any(0 < abs(number or 0) < low or high < abs(number or 0) < math.inf for number in numbers):
        return value  # it would become 0 or infinity
    double = catalog.type_name(data_type)
    return ex.cast(ex.cast(value, double.replace("Float64", "Float32")), double)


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
