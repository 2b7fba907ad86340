"""Keeps the division of unsigned 64-bit integers an integer division."""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, Subquery, definition_of
from laminar.query.corrections.faults import Fault

_INTEGER_PRESERVING: Final = (
    *("+", "-", "*", "%", "NEGATIVE", "abs", "CASE", "UNION"),
    *("coalesce", "ifnull", "nvl", "nullif", "greatest", "least"),
    *("sum", "min", "max", "any_value", "first_value", "last_value", "nth_value", "lag", "lead"),
)
"""Operators and functions whose result is an integer if their operands are."""

_QUOTIENT: Final = "QUOTIENT"
"""Marks a corrected division, so that a division of its result is corrected too."""


def truncate_integer_division(node: Expr, catalog: Catalog) -> Expr:
    """Truncate the quotient if ``node`` divides two integers as decimals.

    DataFusion coerces a mix of unsigned 64-bit and signed integers to decimals. So for the
    unsigned ``id`` 25 and the signed ``n`` 10, both divisions give 2.5 instead of 2::

        before: id / 10
        after:  id / CAST(10 AS BIGINT UNSIGNED)

        before: id / n
        after:  CAST((id - id % n) / n AS DECIMAL(38, 0))
    """
    if node.op != "/" or not pat.is_decimal(catalog.type_of(node)):
        return node
    dividend, divisor = node.args
    if _is_true_decimal(dividend, catalog) or _is_true_decimal(divisor, catalog):
        return node
    catalog.faults.add(Fault.UNSIGNED)
    is_unsigned_literal = divisor.key.isdecimal()  # the SQL text has only digits
    if catalog.type_of(dividend) == pa.uint64() and is_unsigned_literal:
        return node.with_args([dividend, ex.cast(divisor, "UInt64")])
    remainder = ex.infix("%", dividend, divisor)
    exact_multiple = ex.infix("-", dividend, remainder)
    quotient = ex.cast(ex.infix("/", exact_multiple, divisor), "Decimal128(38, 0)")
    return Expr(_QUOTIENT, "{0}", [quotient])


def _is_true_decimal(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` is a decimal for another reason than a mix of integer types."""
    data_type = catalog.type_of(value)
    definition = definition_of(value)
    if not pat.is_decimal(data_type) or definition.op == _QUOTIENT:
        return False
    if isinstance(definition, Subquery):
        return _is_true_decimal(definition.relation.columns[0], catalog)
    if data_type.scale or definition.op not in _INTEGER_PRESERVING:
        return True
    return any(_is_true_decimal(operand, catalog) for operand in definition.args)
