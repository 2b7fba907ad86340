"""Hides the casts that DataFusion must not look through, and extends those of text to times."""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import any_type
from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.time_texts import (
    can_repeat,
    with_seconds,
    with_seconds_or_null,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.times.units import is_time_point
from laminar.query.encodings import refuse_encodings

_TRY_FUNCTIONS: Final = ("arrow_try_cast", "try_cast_to_type")
CASTS: Final = ("CAST", "arrow_cast", "cast_to_type", *_TRY_FUNCTIONS)


def check_target(node: Expr, catalog: Catalog) -> Expr:
    """Refuse a cast to a type that the other rules would not recognize."""
    if node.op in CASTS and node.op != "CAST":  # SQL's own types have no encodings
        refuse_encodings(catalog.type_of(node), node.op)
    return node


def hide_unsafe_cast(node: Expr, catalog: Catalog) -> Expr:
    """Put a barrier around ``node`` if it is a cast that is not known to be safe.

    DataFusion assumes that a cast keeps the order of its values. If the rows are sorted by ``ts``,
    it omits this sort, and leaves Monday 12:00 before Tuesday 03:00::

        before: ORDER BY CAST(ts AS TIME)
        after:  ORDER BY unsimplified(CAST(ts AS TIME))

    In a comparison with a constant, DataFusion also casts the constant instead of the value, even
    if the cast drops digits or gives null. ``CAST(price AS INT) = 1`` then misses the price 1.25.
    """
    if node.op not in (*CASTS, "ATTIMEZONE") or node.is_constant:
        return node
    source, target = catalog.type_of(node.args[0]), catalog.type_of(node)
    if source == target or pat.is_nested(target) or pat.is_null(source):
        return node

    if is_try_cast(node) or _drops_digits(source, target):
        catalog.faults.add(Fault.SIMPLIFICATION)
    elif _keeps_order(source, target):
        return node
    else:
        catalog.faults.add(Fault.CAST_ORDER)
    return unsimplified(node)


def parse_without_seconds(node: Expr, catalog: Catalog) -> Expr:
    """Cast a text once more, with seconds, if it is no time as it is.

    DataFusion fails for ``2026-03-05 11:30``, and ``TRY_CAST`` gives null::

        before: CAST(s AS TIMESTAMP)
        after:  coalesce(TRY_CAST(s AS TIMESTAMP), CAST(<s with seconds> AS TIMESTAMP))
    """
    if node.op not in CASTS:
        return node
    text, *others = node.args
    if text.op in ("STRING", "PARAMETER") or not is_text(catalog.type_of(text)):
        return node  # the binder has added the seconds to a literal
    target = catalog.type_of(node)
    if not is_time_point(target):
        return node
    catalog.faults.add(Fault.CONVERSION)
    if not can_repeat(text, catalog):
        return node.with_args([with_seconds(text, catalog), *others])
    first_attempt = ex.call("arrow_try_cast", text, ex.string(catalog.type_name(target)))
    # Only a cast that raises an error needs the other texts once more.
    completed = with_seconds_or_null(text) if is_try_cast(node) else with_seconds(text, catalog)
    return ex.call("coalesce", first_attempt, node.with_args([completed, *others]))


def copy_before_fixed_size(node: Expr, catalog: Catalog) -> Expr:
    """Copy a value before a cast to lists of fixed size, which gives a slice the first rows.

    ::

        before: CAST(items AS INT[2])
        after:  CAST(array_slice(items, 1, 2147483647) AS INT[2])
    """
    if node.op not in CASTS or node.is_constant:
        return node
    items, *others = node.args
    source, target = catalog.type_of(items), catalog.type_of(node)
    if not (any_type(source, _has_offsets) and any_type(target, pat.is_fixed_size_list)):
        return node
    catalog.faults.add(Fault.CONVERSION)
    if _has_offsets(source):  # one copy instead of two
        copied = ex.call("array_slice", items, ex.number(1), ex.number(2**31 - 1))
    else:
        copied = ex.call("array_element", ex.call("make_array", items), ex.number(1))
    return node.with_args([copied, *others])


def _has_offsets(kind: pa.DataType) -> bool:
    return bool(pat.is_list(kind) or pat.is_large_list(kind))


def is_try_cast(node: Expr) -> bool:
    """Whether ``node`` is a cast that gives null for a value that does not fit."""
    return node.op in _TRY_FUNCTIONS or node.template.startswith(("(TRY_CAST", "(SAFE_CAST"))


def _keeps_order(source: pa.DataType, target: pa.DataType) -> bool:
    """Whether a cast between these types is known to be monotonic."""
    if pat.is_timestamp(source) and pat.is_timestamp(target):
        return (source.tz is None) == (target.tz is None)
    return (
        (is_number(source) and is_number(target))
        or (is_text(source) and is_text(target))
        or (is_time_point(source) and is_time_point(target))
    )


def _drops_digits(source: pa.DataType, target: pa.DataType) -> bool:
    """Whether a cast between these types drops fractional digits of a decimal."""
    if not pat.is_decimal(source):
        return False
    if pat.is_decimal(target):
        return bool(target.scale < source.scale)
    return pat.is_integer(target) and source.scale > 0
