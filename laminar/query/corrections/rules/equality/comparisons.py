"""Makes comparisons of floats and intervals use their :mod:`.canonical` forms."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, is_source_column, lineage
from laminar.query.corrections.rules.equality.canonical import (
    canonical,
    has_floats,
    length_in_nanoseconds,
    with_length,
)

_CHOICES: Final = ("nullif", "greatest", "least")
"""Functions that compare their arguments to choose a result."""
_LOOKUPS: Final = ("ACCESS", "map_extract", "element_at")
_ITEM_COMPARISONS: Final = tuple(
    f"{prefix}_{name}"
    for prefix in ("array", "list")
    for name in ("sort", "distinct", "min", "max")
)
"""Functions that compare the items of one list with each other."""
_NAN_FREE_OPERATORS: Final = (
    *("COLUMN", "NUMBER", "SUBQUERY", "UNION", "CASE"),
    *("+", "-", "*", "avg", "sum"),
)
"""Operators that give no NaN if their operands are ordinary numbers."""


def correct_comparison(node: Expr, catalog: Catalog) -> Expr:
    """Compare floats and intervals by value.

    In DataFusion a NaN with a sign bit is less than every number, so it fails this condition::

        before: x > 100
        after:  canonical(x) > 100

    DataFusion compares intervals field by field, so this condition is false::

        before: INTERVAL '1 day' = INTERVAL '24 hours'
        after:  canonical(INTERVAL '1 day') = canonical(INTERVAL '24 hours')
    """
    if node.op in ex.SEARCHES or ex.value_and_list(node):
        return _correct_search(node, catalog)
    if node.op in _ITEM_COMPARISONS and has_floats(catalog.type_of(node.args[0])):
        return node.with_args([canonical(node.args[0], catalog), *node.args[1:]])
    if node.op in _LOOKUPS and pat.is_map(kind := catalog.type_of(node.args[0])):
        return _correct_search(node, catalog) if has_floats(kind.key_type) else node
    is_choice = node.op in _CHOICES and len(node.args) > 1
    if not is_choice and node.op not in (*ex.COMPARISONS, "IN"):
        return node
    operand_types = [catalog.type_of(operand) for operand in node.args]
    if not any(map(_needs_canonical_form, operand_types)):
        return node

    if node.op == "nullif":
        return _expand_nullif(node, catalog)
    if any(map(pat.is_interval, operand_types)):
        if is_choice:
            return _expand_greatest_or_least(node, catalog)
        return node.with_args(length_in_nanoseconds(operand, catalog) for operand in node.args)
    if not any(_may_be_nan_or_negative_zero(operand, catalog) for operand in node.args):
        return node

    corrected = node.with_args(_comparable_floats(node.args, catalog))
    if is_choice and catalog.type_of(corrected) != catalog.type_of(node):
        return ex.cast(corrected, catalog.type_name(catalog.type_of(node)))
    return corrected


def _correct_search(node: Expr, catalog: Catalog) -> Expr:
    """Give a search in a list canonical operands, because DataFusion matches floats by bits."""
    matched, others = node.args[:2], node.args[2:]
    types = [catalog.type_of(operand) for operand in matched]
    if not any(map(has_floats, types)):
        return node
    return node.with_args([*(canonical(operand, catalog) for operand in matched), *others])


def _needs_canonical_form(data_type: pa.DataType) -> bool:
    return has_floats(data_type) or pat.is_interval(data_type)


def _expand_nullif(node: Expr, catalog: Catalog) -> Expr:
    """Write ``nullif(a, b)`` as a ``CASE``, if ``a = b`` needs a correction."""
    equality = ex.infix("=", *node.args)
    corrected_equality = correct_comparison(equality, catalog)
    if corrected_equality == equality:
        return node
    first, second = node.args[:2]
    first_in_common_type = ex.call("coalesce", first, ex.case(ex.FALSE, second))
    return ex.case(corrected_equality, ex.NULL, first_in_common_type)


def _expand_greatest_or_least(node: Expr, catalog: Catalog) -> Expr:
    """Write ``greatest`` or ``least`` as nested ``CASE``, with corrected comparisons."""
    operator = ">" if node.op == "greatest" else "<"
    best, *candidates = node.args
    for candidate in candidates:
        is_better = correct_comparison(ex.infix(operator, candidate, best), catalog)
        best = ex.case(is_better, candidate, ex.call("coalesce", best, candidate))
    if not pat.is_interval(catalog.type_of(node)):
        return best
    lengths = (length_in_nanoseconds(operand, catalog) for operand in node.args)
    return with_length(best, ex.call(node.op, *lengths))


def _comparable_floats(operands: Sequence[Expr], catalog: Catalog) -> list[Expr]:
    """Return the canonical operands, cast so that DataFusion's own coercion rounds none of them.

    DataFusion would round a float to a decimal, and an integer to single precision.
    """
    comparable = []
    for operand in operands:
        data_type = catalog.type_of(operand)
        is_narrow = pat.is_decimal(data_type) or pat.is_float32(data_type)
        comparable.append(canonical(ex.cast(operand, "Float64") if is_narrow else operand, catalog))
    return comparable


def _may_be_nan_or_negative_zero(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` can be or contain NaN or -0.0, as far as its lineage tells."""
    data_type = catalog.type_of(value)
    if not pat.is_floating(data_type):
        return has_floats(data_type)
    for node in lineage(value):
        may_have_any_value = node.op not in _NAN_FREE_OPERATORS or is_source_column(node)
        if may_have_any_value and pat.is_floating(catalog.type_of(node)):
            return True
    return False
