"""Division of unsigned 64-bit integers.

DataFusion mixes them with signed integers as decimals, so ``(id - 1) / 10`` would have a fraction.
It becomes ``CAST((n - n % 10) / 10 AS DECIMAL(38, 0))``, where ``n`` is ``id - 1``.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, Subquery, defined
from laminar.query.corrections.faults import Fault

_KEEPING_INTEGERS: Final = (
    *("+", "-", "*", "%", "NEGATIVE", "abs", "CASE", "UNION"),
    *("coalesce", "ifnull", "nvl", "nullif", "greatest", "least"),
    *("sum", "min", "max", "any_value", "first_value", "last_value", "nth_value", "lag", "lead"),
)
_QUOTIENT: Final = "QUOTIENT"


def integer_division(node: Expr, catalog: Catalog) -> Expr:
    """Truncate the quotient if ``node`` divides two integers as decimals."""
    if node.op != "/" or not pat.is_decimal(catalog.type_of(node)):
        return node
    if any(_is_true_decimal(operand, catalog) for operand in node.args):
        return node
    catalog.faults.add(Fault.UNSIGNED)
    dividend, divisor = node.args
    if catalog.type_of(dividend) == pa.uint64() and divisor.key.isdecimal():
        return node.over([dividend, ex.cast(divisor, "UInt64")])
    multiple = ex.infix("-", dividend, ex.infix("%", dividend, divisor))
    quotient = ex.cast(ex.infix("/", multiple, divisor), "Decimal128(38, 0)")
    return Expr(_QUOTIENT, "{0}", [quotient])


def _is_true_decimal(value: Expr, catalog: Catalog) -> bool:
    """Whether it is a decimal for another reason than a mix of integer types."""
    kind, node = catalog.type_of(value), defined(value)
    if not pat.is_decimal(kind) or node.op == _QUOTIENT:
        return False
    if isinstance(node, Subquery):
        return _is_true_decimal(node.relation.columns[0], catalog)
    if kind.scale or node.op not in _KEEPING_INTEGERS:
        return True
    return any(_is_true_decimal(operand, catalog) for operand in node.args)
