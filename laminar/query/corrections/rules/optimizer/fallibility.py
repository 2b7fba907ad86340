"""Which expressions fail for some values. One that is not listed here is assumed to."""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.exact import is_number
from laminar.io.nested import is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.scalars.casts import CASTS, is_try_cast

_TOTAL: Final = (
    *("AND", "OR", "NOT", "IS NULL", "IS NOT NULL", "ISTRUE", "ISNOTTRUE", "ISFALSE", "ISNOTFALSE"),
    *("LIKE", "ILIKE", "||", "TRIM", "POSITION", "CEIL", "FLOOR", "SIGNED", "UNKNOWN", "NESTED"),
    *("concat", "contains", "ends_with", "starts_with", "length", "lower", "upper", "md5"),
    *("left", "right", "replace", "strpos", "isnan", "nanvl", "get_field", "make_array", "unnest"),
)
_TOTAL_WITH_CONSTANTS: Final = ("SUBSTRING", "ACCESS", "round", "regexp_like", "split_part", "~")
"""Operators that fail only for some values of the arguments after the first."""
_COERCING: Final = (*ex.COMPARISONS, "IN", "CASE", "coalesce", "nullif", "greatest", "least")
_DIGITS_MAX: Final = 38


def can_fail(node: Expr, catalog: Catalog) -> bool:
    """Whether the operator of ``node`` fails for some rows, apart from what its operands do."""
    if not node.args or node.is_constant:
        return False
    if node.op in catalog.user_functions:
        return True
    if node.op in _TOTAL or is_try_cast(node):
        return False
    if node.op in _TOTAL_WITH_CONSTANTS:
        return not all(argument.is_constant for argument in node.args[1:])
    if node.op in ("date_part", "date_trunc"):
        return not pat.is_temporal(catalog.type_of(node.args[-1]))
    if node.op in CASTS:
        return not _fits(catalog.type_of(node.args[0]), catalog.type_of(node))
    if node.op in _COERCING:
        return _coercion_can_fail(node, catalog)
    if node.op in ("+", "-", "*", "/", "%", "NEGATIVE", "abs"):
        return _arithmetic_can_fail(node, catalog)
    return True


def _fits(source: pa.DataType, target: pa.DataType) -> bool:
    """Whether each value of ``source`` can be cast to ``target``."""
    if pat.is_integer(source) and pat.is_signed_integer(target):
        return source == target or source.bit_width < target.bit_width
    if pat.is_integer(source) and pat.is_decimal(target):
        return bool(len(str(2**source.bit_width)) <= target.precision - target.scale)
    if pat.is_date(source) or pat.is_timestamp(source):
        is_wide = pat.is_timestamp(target) and target.unit != "ns" and target.tz is None
        if is_wide or pat.is_date(target) or pat.is_time(target):
            return True
    if is_text(target):
        return is_text(source) or pat.is_primitive(source) or pat.is_decimal(source)
    return source == target or (is_number(source) and pat.is_floating(target))


def _coercion_can_fail(node: Expr, catalog: Catalog) -> bool:
    """Text is cast to the type that it meets, and a date to nanoseconds, which end in 2262."""
    operands = node.args
    if node.op == "CASE":
        operands = (*node.args[1::2], node.args[-1])
    kinds = {catalog.type_of(operand) for operand in operands} - {pa.null()}
    varying = [catalog.type_of(operand) for operand in operands if not operand.is_constant]
    if any(map(is_text, varying)):
        return not all(map(is_text, kinds))
    return any(map(pat.is_date, varying)) and any(map(pat.is_timestamp, kinds))


def _arithmetic_can_fail(node: Expr, catalog: Catalog) -> bool:
    """Integers wrap around; :mod:`.overflow` has added a cast where that is an error."""
    kind = catalog.type_of(node)
    if any(is_text(catalog.type_of(operand)) for operand in node.args):
        return True
    if pat.is_floating(kind):
        return False
    if node.op in ("/", "%"):
        return not node.args[1].is_constant
    if pat.is_timestamp(kind):
        return kind.tz not in (None, "UTC")
    return node.op == "abs" or (pat.is_decimal(kind) and kind.precision >= _DIGITS_MAX)
