"""Converts times between nanoseconds and microseconds without changing a value.

A conversion is exact or fails with a remedy. A comparison of the two units needs no conversion.
"""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import is_list, is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.barriers import fail_if, unsimplified
from laminar.query.corrections.rules.times.units import (
    cast_to,
    in_microseconds,
    is_time_point,
    ticks,
    unit_of,
    zone_of,
)

_LOST_DIGITS: Final = (
    "a time beyond the range of nanoseconds makes the query compute in microseconds, but an "
    "operand has further digits: cast that operand to timestamp(6), or use years from 1678 to 2261"
)


def widened(value: Expr, catalog: Catalog, zone: str | None = None) -> Expr:
    """Convert to microseconds, and to ``zone`` if there is one. Fails if that loses digits."""
    data_type: Any = catalog.type_of(value)
    if not is_list(data_type):
        return checked(in_microseconds(value, catalog, zone), value, catalog)
    wide = cast_to(value, pa.list_(pa.timestamp("us", zone_of(data_type.value_type))), catalog)
    if unit_of(data_type.value_type) != "ns":
        return wide
    return fail_if(ex.infix("<>", cast_to(wide, data_type, catalog), value), _LOST_DIGITS, wide)


def checked(result: Expr, original: Expr, catalog: Catalog) -> Expr:
    """Return ``result``, but fail where ``original`` has a fraction of a microsecond."""
    is_lost = has_nanoseconds(original, catalog)
    return result if is_lost == ex.FALSE else fail_if(is_lost, _LOST_DIGITS, result)


def has_nanoseconds(value: Expr, catalog: Catalog) -> Expr:
    """Build the test for a fraction of a microsecond, which is ``FALSE`` if there can be none."""
    data_type = catalog.type_of(value)
    if unit_of(data_type) == "ns":
        count = ticks(value)
    elif is_text(data_type):
        count = try_nanoseconds(value)
    elif pat.is_interval(data_type):
        if value.is_constant:
            interval = catalog.value_of(value)
            return ex.TRUE if interval and interval.nanoseconds % 1000 else ex.FALSE
        pattern = ex.string(r"\.[0-9]{6}0*[1-9]")  # the field "nanosecond" overflows
        return ex.call("regexp_like", ex.cast(value, "Utf8"), pattern)
    else:
        return ex.FALSE
    test = ex.infix("<>", ex.infix("%", count, ex.number(1000)), ex.number(0))
    return ex.FALSE if value.is_constant and not catalog.value_of(test) else test


def try_nanoseconds(value: Expr) -> Expr:
    """Count the nanoseconds from 1970 to a time. The count is null if it does not fit."""
    return ticks(ex.call("arrow_try_cast", value, ex.string("Timestamp(ns)")))


def fits_nanoseconds(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` has nanoseconds, is a constant within their range, or is no time."""
    data_type = catalog.type_of(value)
    if unit_of(data_type) == "ns":
        return True
    if not (is_time_point(data_type) or is_text(data_type)):
        return not pat.is_duration(data_type)
    return value.is_constant and catalog.value_of(try_nanoseconds(value)) is not None


def compared_exactly(node: Expr, zone: str | None, catalog: Catalog) -> Expr:
    """Compare times of which some do not fit nanoseconds.

    ::

        before: ns < us
        after:  CAST(ns AS DECIMAL(24, 0)) < CAST(us AS DECIMAL(19, 0)) * 1000

    No digit matters beside a far constant. A plain cast then lets statistics skip row groups.
    """
    is_far = [arg.is_constant and not fits_nanoseconds(arg, catalog) for arg in node.args]
    has_durations = any(pat.is_duration(catalog.type_of(arg)) for arg in node.args)
    tests = [has_nanoseconds(arg, catalog) for arg in node.args]
    if set(tests) == {ex.FALSE} or (is_far.count(False) == 1 and not has_durations):
        return node.with_args(in_microseconds(arg, catalog, zone) for arg in node.args)
    return node.with_args(_as_decimal(arg, zone, catalog) for arg in node.args)


def _as_decimal(value: Expr, zone: Any, catalog: Catalog) -> Expr:
    def scaled(time: Expr, factor: int) -> Expr:
        count = ex.cast(unsimplified(ticks(time)), "Decimal128(19, 0)")
        return ex.infix("*", count, ex.cast(ex.number(factor), "Decimal128(4, 0)"))

    data_type = catalog.type_of(value)
    fine_type = data_type if pat.is_duration(data_type) else pa.timestamp("ns", zone)
    if unit_of(data_type) == "ns":
        return scaled(cast_to(value, fine_type, catalog), 1)
    coarse = scaled(in_microseconds(value, catalog, zone), 1000)
    if not is_text(data_type):
        return coarse
    fine = ex.call("arrow_try_cast", value, ex.string(catalog.type_name(fine_type)))
    return ex.call("coalesce", scaled(fine, 1), coarse)
