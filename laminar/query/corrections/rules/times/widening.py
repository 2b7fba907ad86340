"""Computes times in microseconds, for a query with a time that does not fit DataFusion's types.

DataFusion converts most times to nanoseconds, which hold the years 1678 to 2261, and durations of
292 years. Microseconds hold any year. This module replaces the conversions of one operator::

    before: coalesce(closed, DATE '9999-12-31')
    after:  coalesce(CAST(closed AS TIMESTAMP(6)), CAST(DATE '9999-12-31' AS TIMESTAMP(6)))

An operator that cannot overflow keeps its nanoseconds. A conversion is exact or fails with a
remedy, and a comparison of the two units needs no conversion.
"""

from __future__ import annotations

import datetime
import re
from itertools import permutations
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_list, is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.instants import EPOCH_UNITS
from laminar.query.corrections.rules.barriers import fail_if, unsimplified
from laminar.query.corrections.rules.scalars.casts import is_try_cast
from laminar.query.corrections.rules.times.units import (
    COMBINING,
    COMPARISONS,
    DATE_PARTS,
    MICROSECONDS,
    NAIVE_TIMESTAMP,
    cast_to,
    field_of,
    in_microseconds,
    is_time_point,
    ticks,
    unit_of,
    zone_of,
)

_TIME_POSITIONS: Final = {
    **dict.fromkeys(("lead", "lag"), (0, 2)),
    "nvl2": (1, 2),
}
"""For functions that also have other arguments, the positions of those that get one type."""
_FINE_STEP: Final = "FINE STEP"
_ZONE_SPECIFIER: Final = re.compile(r"%[-_0:#]*[zZs+]")

_MONTHS: Final = {"month": 1, "quarter": 3, "year": 12}

_LOST_DIGITS: Final = (
    "a time beyond the range of nanoseconds makes the query compute in microseconds, but an "
    "operand has further digits: cast that operand to timestamp(6), or use years from 1678 to 2261"
)


def mark_fine_step(node: Expr, catalog: Catalog) -> Expr:
    """Mark nanoseconds that are added to a coarser timestamp, so the first plan drops them too."""
    for time, step in permutations(node.args, 2):
        time_type, step_type = catalog.type_of(time), catalog.type_of(step)
        is_fine = pat.is_interval(step_type) or step_type == pa.duration("ns")
        is_coarse = pat.is_timestamp(time_type) and time_type.unit != "ns"
        if is_fine and is_coarse and _has_nanoseconds(step, catalog) != ex.FALSE:
            marked = Expr(_FINE_STEP, "({0})", [step])
            return node.with_args(marked if arg is step else arg for arg in node.args)
    return node


def widen(node: Expr, catalog: Catalog) -> Expr:
    """Make the operator of ``node`` compute in microseconds, if it could overflow."""
    if any(arg.op == _FINE_STEP for arg in node.args):
        return node.with_args(
            arg.args[0] if arg.op == _FINE_STEP else _widened(arg, catalog) for arg in node.args
        )
    if node.op in ("+", "-"):
        return (_add_days if _adds_days(node, catalog) else widen_operands)(node, catalog)
    if node.op in COMBINING:
        return node if _stays_in_nanoseconds(node, catalog) else widen_operands(node, catalog)
    if node.op.startswith(("array_", "list_")) or node.op in ("ANYOP", "ALLOP"):
        return _widen_elements(node, catalog)
    if node.op in EPOCH_UNITS or node.op == "to_unixtime":
        return _widen_conversion(node, catalog)
    if node.op in ("CAST", "ATTIMEZONE"):
        return _widen_cast(node, catalog)
    if len(node.args) < 2:
        return node
    first, value, *origins = node.args
    if node.op in ("to_char", "date_format"):
        return _format_local_time(node, catalog)
    if node.op in DATE_PARTS and is_text(catalog.type_of(value)):
        convert = (
            _widened if field_of(node, catalog) in ("epoch", "nanosecond") else in_microseconds
        )
        return node.with_args([first, convert(value, catalog)])
    if node.op not in ("date_trunc", "datetrunc", "date_bin"):
        return node
    if pat.is_time(catalog.type_of(value)) or (
        not origins and unit_of(catalog.type_of(value)) == "ns"
    ):
        return node
    operands = [first, _floored(value, catalog), *(_widened(origin, catalog) for origin in origins)]
    return _truncate(node.with_args(operands), catalog)


def _format_local_time(node: Expr, catalog: Catalog) -> Expr:
    """Remove a zone that the pattern does not show. DataFusion needs nanoseconds for a zone."""
    time, pattern, *rest = node.args
    text = ex.string_of(pattern)
    if text is None or _ZONE_SPECIFIER.search(text) or not zone_of(catalog.type_of(time)):
        return node
    return node.with_args([ex.call("to_local_time", time), pattern, *rest])


def _floored(value: Expr, catalog: Catalog) -> Expr:
    """Round down to microseconds. A cast rounds towards 1970."""
    if unit_of(catalog.type_of(value)) == "ns":
        value = ex.call("date_trunc", ex.string("microsecond"), value)
    return in_microseconds(value, catalog)


def _adds_days(node: Expr, catalog: Catalog) -> bool:
    types = list(map(catalog.type_of, node.args))
    return any(map(pat.is_date, types)) and any(map(pat.is_integer, types))


def _add_days(node: Expr, catalog: Catalog) -> Expr:
    """Add numbers of days. DataFusion converts the days to an interval of nanoseconds."""
    counts = []
    for operand in node.args:
        is_date = pat.is_date(catalog.type_of(operand))
        counts.append(ticks(ex.cast(operand, "Date32") if is_date else operand))
    return ex.cast(ex.cast(node.with_args(counts), "Int32"), "Date32")


def _widen_cast(node: Expr, catalog: Catalog) -> Expr:
    """Widen a cast to a timestamp whose precision the user has not stated."""
    value = node.args[0]
    source, target = catalog.type_of(value), catalog.type_of(node)
    if re.search(r"TIMESTAMP(TZ)?\(", node.template):
        return node
    if is_list(source) and is_list(target):
        return _widen_list_cast(node, source, target, catalog)
    if not pat.is_timestamp(target):
        return node
    if pat.is_integer(source) and node.op == "CAST" and not is_try_cast(node):
        return _widened(ex.cast(ticks(value), "Timestamp(s)"), catalog, target.tz)
    if unit_of(source) == "ns" or not (is_text(source) or is_time_point(source)):
        return node
    if value.is_constant and _has_nanoseconds(value, catalog) != ex.FALSE:
        return node
    wide_type = ex.string(catalog.type_name(pa.timestamp("us", target.tz)))
    function = "arrow_try_cast" if is_try_cast(node) else "arrow_cast"
    return _checked(ex.call(function, value, wide_type), value, catalog)


def _widen_list_cast(node: Expr, source: Any, target: Any, catalog: Catalog) -> Expr:
    given, wanted = source.value_type, target.value_type
    if not (is_time_point(given) and pat.is_timestamp(wanted)) or is_try_cast(node):
        return node
    if unit_of(given) == "ns" or wanted.unit != "ns":
        return node
    return cast_to(node.args[0], pa.list_(pa.timestamp("us", wanted.tz)), catalog)


def _widen_elements(node: Expr, catalog: Catalog) -> Expr:
    """Give one unit to the lists of timestamps that a function combines, and to their elements."""
    types: dict[Expr, Any] = {}
    for operand in node.args:
        data_type: Any = catalog.type_of(operand)
        element = data_type.value_type if is_list(data_type) else data_type
        if is_time_point(element):
            types[operand] = element
    if len(set(map(unit_of, types.values()))) < 2:
        return node
    if node.op.endswith(("_has", "_contains")):  # a value with further digits is just not found
        values, wanted = node.args
        is_found = node.with_args([_widened(values, catalog), in_microseconds(wanted, catalog)])
        is_exact = ex.negated(_has_nanoseconds(wanted, catalog))
        return ex.all_of([is_found, ex.infix("OR", is_exact, ex.postfix("IS NULL", values))])
    return node.with_args(_widened(arg, catalog) if arg in types else arg for arg in node.args)


def widen_operands(node: Expr, catalog: Catalog) -> Expr:
    """Convert the times that ``node`` combines to microseconds."""
    positions = _TIME_POSITIONS.get(node.op, range(len(node.args)))
    types = [catalog.type_of(node.args[position]) for position in positions]
    if node.op == "+" and any(map(pat.is_date, types)) and any(map(pat.is_time, types)):
        day, time = node.args if pat.is_date(types[0]) else reversed(node.args)
        nanoseconds = ex.cast(ticks(ex.cast(time, "Time64(ns)")), "Duration(ns)")
        return ex.infix("+", _widened(day, catalog), _widened(nanoseconds, catalog))
    if not any(map(unit_of, types)):
        return node
    if node.op in ("nvl", "ifnull"):  # their result is text
        return node

    has_timestamp = any(map(pat.is_timestamp, types))
    zone = next(filter(None, map(zone_of, types)), None)
    if node.op in COMPARISONS and (has_timestamp or all(map(pat.is_duration, types))):
        return _compared_exactly(node, zone, catalog)
    operands = list(node.args)
    for position, data_type in zip(positions, types, strict=True):
        if unit_of(data_type):
            operands[position] = _widened(operands[position], catalog)
        elif has_timestamp and (pat.is_date(data_type) or is_text(data_type)):
            operands[position] = _widened(operands[position], catalog, zone)
    result = node.with_args(operands)
    if node.op in ("+", "-") and not has_timestamp:
        result = _add_durations(result, catalog)
    for position, data_type in zip(positions, types, strict=True):
        if pat.is_interval(data_type):
            result = _checked(result, operands[position], catalog)
    return result


def _add_durations(node: Expr, catalog: Catalog) -> Expr:
    """Add or subtract integers. DataFusion uses intervals, whose time part has nanoseconds."""
    counts = []
    for operand in node.args:
        data_type = catalog.type_of(operand)
        if pat.is_duration(data_type):
            counts.append(ticks(operand))
            continue
        is_known = pat.is_interval(data_type) and operand.is_constant
        interval = catalog.value_of(operand) if is_known else None
        if interval is None or interval.months:
            return node
        counts.append(ex.number(interval.days * MICROSECONDS["day"] + interval.nanoseconds // 1000))
    return ex.cast(node.with_args(counts), "Duration(us)")


def _stays_in_nanoseconds(node: Expr, catalog: Catalog) -> bool:
    """Whether ``node`` combines nanoseconds with values that fit, and so needs no change."""
    if not any(unit_of(catalog.type_of(operand)) == "ns" for operand in node.args):
        return False
    return all(_fits_nanoseconds(operand, catalog) for operand in node.args)


def _widen_conversion(node: Expr, catalog: Catalog) -> Expr:
    """Replace ``to_timestamp`` and its relatives, which pass through nanoseconds, with casts."""
    value, *patterns = node.args
    source = catalog.type_of(value)
    if node.op == "to_timestamp_nanos" or unit_of(source) == "ns" or (patterns and is_text(source)):
        return node
    if node.op != "to_timestamp":
        if is_text(source):
            return node.with_args([in_microseconds(value, catalog, catalog.time_zone)])
        return node
    if is_number(source):
        seconds = ex.cast(value, "Decimal128(24, 6)")
        value = ticks(ex.infix("*", seconds, ex.cast(ex.number(10**6), "Decimal128(7, 0)")))
    wide_type = pa.timestamp("us", zone_of(catalog.type_of(node)))
    return _checked(cast_to(value, wide_type, catalog), value, catalog)


# --- date_trunc and date_bin ---


def _truncate(node: Expr, catalog: Catalog) -> Expr:
    """Truncate or bin a timestamp of microseconds. DataFusion computes both in nanoseconds.

    ::

        before: date_trunc('month', ts)
        after:  CAST(make_date(year(ts), month(ts), 1) AS TIMESTAMP(6))
    """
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
    is_month_start = first is not None and (first.day, first.time()) == (1, datetime.time())
    if length or stride.months <= 0 or not is_month_start:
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


# --- Exact conversions between nanoseconds and microseconds ---


def _widened(value: Expr, catalog: Catalog, zone: str | None = None) -> Expr:
    """Convert to microseconds, and to ``zone`` if there is one. Fails if that loses digits."""
    data_type: Any = catalog.type_of(value)
    if not is_list(data_type):
        return _checked(in_microseconds(value, catalog, zone), value, catalog)
    wide = cast_to(value, pa.list_(pa.timestamp("us", zone_of(data_type.value_type))), catalog)
    if unit_of(data_type.value_type) != "ns":
        return wide
    return fail_if(ex.infix("<>", cast_to(wide, data_type, catalog), value), _LOST_DIGITS, wide)


def _checked(result: Expr, original: Expr, catalog: Catalog) -> Expr:
    """Return ``result``, but fail where ``original`` has a fraction of a microsecond."""
    is_lost = _has_nanoseconds(original, catalog)
    return result if is_lost == ex.FALSE else fail_if(is_lost, _LOST_DIGITS, result)


def _has_nanoseconds(value: Expr, catalog: Catalog) -> Expr:
    """Build the test for a fraction of a microsecond, which is ``FALSE`` if there can be none."""
    data_type = catalog.type_of(value)
    if unit_of(data_type) == "ns":
        count = ticks(value)
    elif is_text(data_type):
        count = _try_nanoseconds(value)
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


def _try_nanoseconds(value: Expr) -> Expr:
    """Count the nanoseconds from 1970 to a time. The count is null if it does not fit."""
    return ticks(ex.call("arrow_try_cast", value, ex.string("Timestamp(ns)")))


def _fits_nanoseconds(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` has nanoseconds, is a constant within their range, or is no time."""
    data_type = catalog.type_of(value)
    if unit_of(data_type) == "ns":
        return True
    if not (is_time_point(data_type) or is_text(data_type)):
        return not pat.is_duration(data_type)
    return value.is_constant and catalog.value_of(_try_nanoseconds(value)) is not None


def _compared_exactly(node: Expr, zone: str | None, catalog: Catalog) -> Expr:
    """Compare times of which some do not fit nanoseconds.

    ::

        before: ns < us
        after:  CAST(ns AS DECIMAL(24, 0)) < CAST(us AS DECIMAL(19, 0)) * 1000

    No digit matters beside a far constant. A plain cast then lets statistics skip row groups.
    """
    is_far = [arg.is_constant and not _fits_nanoseconds(arg, catalog) for arg in node.args]
    has_durations = any(pat.is_duration(catalog.type_of(arg)) for arg in node.args)
    tests = [_has_nanoseconds(arg, catalog) for arg in node.args]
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
