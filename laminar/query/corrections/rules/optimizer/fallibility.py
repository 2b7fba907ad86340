"""Decides which expressions fail for some values, such as ``a / b``, for :mod:`.guards`.

An operator or function that this module does not know is assumed to be able to fail.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import is_bytes, is_text, storage
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.scalars.casts import CASTS, is_try_cast
from laminar.query.plan.fallibility import (
    SAFE_AFTER_CASTS,
    SAFE_FUNCTIONS,
    SAFE_ON_TEXT,
    SAFE_WITH_CONSTANTS,
    cast_always_succeeds,
)

_INFALLIBLE: Final = (
    *("AND", "OR", "NOT", "IS NULL", "IS NOT NULL", "ISTRUE", "ISNOTTRUE", "ISFALSE", "ISNOTFALSE"),
    *("LIKE", "ILIKE", "||", "TRIM", "POSITION", "CEIL", "FLOOR", "SIGNED", "UNKNOWN", "NESTED"),
    *("unnest", *SAFE_FUNCTIONS),
)
_SAFE_WITH_CONSTANTS: Final = ("SUBSTRING", "ACCESS", "~", *SAFE_WITH_CONSTANTS)
_COERCING: Final = (*ex.COMPARISONS, "IN", "CASE", *SAFE_AFTER_CASTS)
_ARITHMETIC: Final = ("+", "-", "*", "/", "%", "NEGATIVE", "abs")
_DECIMAL128_DIGITS_MAX: Final = 38


def can_fail(node: Expr, catalog: Catalog) -> bool:
    """Whether the operator of ``node`` fails for some rows, even if its operands do not fail."""
    if not node.args or node.is_constant:
        return False
    if node.op in catalog.user_functions:
        return True
    if node.op in _INFALLIBLE or is_try_cast(node):
        return False
    if node.op in _SAFE_WITH_CONSTANTS:
        return not all(argument.is_constant for argument in node.args[1:])
    if node.op in SAFE_ON_TEXT:
        return is_bytes(storage(catalog.type_of(node.args[0])))
    if node.op == "round":
        return _rounding_can_fail(node, catalog)
    if node.op in ("date_part", "date_trunc"):
        return not pat.is_temporal(catalog.type_of(node.args[-1]))
    if node.op in CASTS:
        return not cast_always_succeeds(catalog.type_of(node.args[0]), catalog.type_of(node))
    if node.op in _COERCING:
        return _coercion_can_fail(node, catalog)
    if node.op in _ARITHMETIC:
        return _arithmetic_can_fail(node, catalog)
    return True


def _rounding_can_fail(node: Expr, catalog: Catalog) -> bool:
    """Rounding an exact number to tens can overflow, as in ``round(127::tinyint, -1)``."""
    value, *digits = node.args
    if not all(count.is_constant for count in digits):
        return True
    if all(count.op == "NUMBER" and count.key.isdecimal() for count in digits):
        return False
    return not pat.is_floating(catalog.type_of(value))


def _coercion_can_fail(node: Expr, catalog: Catalog) -> bool:
    operands = node.args
    if node.op == "CASE":  # only the results are coerced, not the conditions
        operands = ex.case_results(node)
    all_types = {catalog.type_of(operand) for operand in operands} - {pa.null()}
    variable_types = [catalog.type_of(operand) for operand in operands if not operand.is_constant]
    if any(map(is_text, variable_types)):
        # Text is cast to any other type that it meets.
        return not all(map(is_text, all_types))
    # A date that meets a timestamp is cast to nanoseconds, which end in 2262.
    return any(map(pat.is_date, variable_types)) and any(map(pat.is_timestamp, all_types))


def _arithmetic_can_fail(node: Expr, catalog: Catalog) -> bool:
    result_type = catalog.type_of(node)
    if any(is_text(catalog.type_of(operand)) for operand in node.args):
        return True
    if pat.is_floating(result_type):
        return False
    if node.op in ("/", "%"):
        return not node.args[1].is_constant
    if pat.is_timestamp(result_type):
        return result_type.tz not in (None, "UTC")
    if node.op == "abs":
        return True
    # Integers wrap around. Where that is an error, scalars.overflow has added a cast that fails.
    return pat.is_decimal(result_type) and result_type.precision >= _DECIMAL128_DIGITS_MAX
