"""``date_trunc`` and ``date_bin`` for any year. DataFusion computes both in nanoseconds.

::

    before: date_trunc('month', ts)
    after:  CAST(make_date(year(ts), month(ts), 1) AS TIMESTAMP(6))
"""

from __future__ import annotations

from datetime import time
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.times.units import (
    MICROSECONDS,
    NAIVE_TIMESTAMP,
    cast_to,
    field_of,
    ticks,
    zone_of,
)

_MONTHS: Final = {"month": 1, "quarter": 3, "year": 12}


def truncate(node: Expr, catalog: Catalog) -> Expr:
    """Replace a call whose second argument is a timestamp of microseconds."""
    if node.op == "date_bin":
        return _bin(node, catalog)
    field, value = field_of(node, catalog), node.args[1]
    data_type = catalog.type_of(value)
    local = ex.call("to_local_time", value) if zone_of(data_type) else value
    day = ex.cast(local, "Date32")
    if field in _MONTHS:
        start = _first_day(day, _MONTHS[field], origin_month=0)
    elif field == "week":
        weekday = _modulo(ex.infix("-", _part("dow", day), ex.number(1)), 7)
        start = ex.infix("-", day, weekday)
    elif field == "day":
        start = day
    elif field in MICROSECONDS:  # subtracted from the instant, because a local hour can repeat
        clock = local if field == "hour" else value  # DataFusion assumes offsets of whole minutes
        return _minus(value, _modulo(ticks(clock), MICROSECONDS[field]))
    else:
        return node
    return cast_to(ex.cast(start, NAIVE_TIMESTAMP), data_type, catalog)


def _bin(node: Expr, catalog: Catalog) -> Expr:
    """Like DataFusion, count strides in UTC."""
    stride_operand, value, *origins = node.args
    data_type = catalog.type_of(value)
    stride = catalog.value_of(ex.cast(stride_operand, "Interval(MonthDayNano)"))
    origin = cast_to(origins[0] if origins else ex.number(0), data_type, catalog)
    if stride is None or stride.nanoseconds % 1000:
        return node
    length = stride.days * MICROSECONDS["day"] + stride.nanoseconds // 1000
    if length > 0 and stride.months == 0:
        return _minus(value, _modulo(ticks(ex.infix("-", value, origin)), length))

    first = catalog.value_of(ex.cast(origin, NAIVE_TIMESTAMP))
    if length or stride.months <= 0 or first is None or (first.day, first.time()) != (1, time()):
        return node
    day = ex.cast(ex.cast(value, NAIVE_TIMESTAMP), "Date32")
    start = _first_day(day, stride.months, 12 * first.year + first.month - 1)
    return cast_to(ticks(ex.cast(start, NAIVE_TIMESTAMP)), data_type, catalog)


def _first_day(day: Expr, months: int, origin_month: int) -> Expr:
    """Return the start of the period that contains ``day``. Months count from the year 0."""
    twelve, one = ex.number(12), ex.number(1)
    month = ex.infix("+", ex.infix("*", _part("year", day), twelve), _part("month", day))
    month = ex.infix("-", month, one)
    first = ex.infix("-", month, _modulo(ex.infix("-", month, ex.number(origin_month)), months))
    year = ex.infix("/", first, twelve)
    return ex.call("make_date", year, ex.infix("+", ex.infix("%", first, twelve), one), one)


def _part(field: str, day: Expr) -> Expr:
    return ex.call("date_part", ex.string(field), day)


def _modulo(value: Expr, divisor: int) -> Expr:
    """Return the remainder that is never negative."""
    size = ex.number(divisor)
    return ex.infix("%", ex.infix("+", ex.infix("%", value, size), size), size)


def _minus(timestamp: Expr, microseconds: Expr) -> Expr:
    return ex.infix("-", timestamp, ex.cast(microseconds, "Duration(us)"))
