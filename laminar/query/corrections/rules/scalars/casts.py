"""Hides the casts that DataFusion must not look through."""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.times.units import is_time_point

_TRY_FUNCTIONS: Final = ("arrow_try_cast", "try_cast_to_type")
CASTS: Final = ("CAST", "arrow_cast", "cast_to_type", *_TRY_FUNCTIONS)


def hide_unsafe_cast(node: Expr, catalog: Catalog) -> Expr:
    """Put a barrier around ``node`` if it is a cast that is not known to be safe.

    DataFusion casts the minimum and maximum of a file, and takes the results for the bounds of the
    cast. So this condition skips a file from Monday 03:00 to Friday 05:00, and finds no rows::

        before: CAST(ts AS TIME) > '09:00'
        after:  unsimplified(CAST(ts AS TIME)) > '09:00'

    In a comparison with a constant, DataFusion also casts the constant instead of the value, even
    if the cast drops digits or gives null. ``CAST(price AS INT) = 1`` then misses the price 1.25.
    """
    if node.op not in (*CASTS, "ATTIMEZONE") or node.is_constant:
        return node
    source = catalog.type_of(node.args[0])
    target = catalog.type_of(node)
    if pat.is_dictionary(target):
        target = target.value_type
    if source == target or pat.is_nested(target) or pat.is_null(source):
        return node

    if is_try_cast(node) or _drops_digits(source, target):
        catalog.faults.add(Fault.SIMPLIFICATION)
    elif _keeps_order(source, target):
        return node
    else:
        catalog.faults.add(Fault.STATISTICS)

    if pat.is_dictionary(catalog.type_of(node)):
        # A barrier around the cast would decode the dictionary, so the operand gets it.
        return node.with_args([unsimplified(node.args[0]), *node.args[1:]])
    return unsimplified(node)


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
