"""Computes times in microseconds, for a query with a time that does not fit DataFusion's types.

DataFusion converts most times to nanoseconds, which hold the years 1678 to 2261, and durations of
292 years. Microseconds hold any year. This module replaces the conversions of one operator::

    before: coalesce(closed, DATE '9999-12-31')
    after:  coalesce(CAST(closed AS TIMESTAMP(6)), CAST(DATE '9999-12-31' AS TIMESTAMP(6)))

An operator that cannot overflow keeps its nanoseconds.
"""

from __future__ import annotations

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
from laminar.query.corrections.rules.scalars.casts import is_try_cast
from laminar.query.corrections.rules.times import truncation
from laminar.query.corrections.rules.times.precision import (
    checked,
    compared_exactly,
    fits_nanoseconds,
    has_nanoseconds,
    widened,
)
from laminar.query.corrections.rules.times.units import (
    COMBINING,
    COMPARISONS,
    DATE_PARTS,
    MICROSECONDS,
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


def mark_fine_step(node: Expr, catalog: Catalog) -> Expr:
    """Mark nanoseconds that are added to a coarser timestamp, so the first plan drops them too."""
    for time, step in permutations(node.args, 2):
        time_type, step_type = catalog.type_of(time), catalog.type_of(step)
        is_fine = pat.is_interval(step_type) or step_type == pa.duration("ns")
        is_coarse = pat.is_timestamp(time_type) and time_type.unit != "ns"
        if is_fine and is_coarse and has_nanoseconds(step, catalog) != ex.FALSE:
            marked = Expr(_FINE_STEP, "({0})", [step])
            return node.with_args(marked if arg is step else arg for arg in node.args)
    return node


def widen(node: Expr, catalog: Catalog) -> Expr:
    """Make the operator of ``node`` compute in microseconds, if it could overflow."""
    if any(arg.op == _FINE_STEP for arg in node.args):
        return node.with_args(
            arg.args[0] if arg.op == _FINE_STEP else widened(arg, catalog) for arg in node.args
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
        convert = widened if field_of(node, catalog) in ("epoch", "nanosecond") else in_microseconds
        return node.with_args([first, convert(value, catalog)])
    if node.op not in ("date_trunc", "datetrunc", "date_bin"):
        return node
    if pat.is_time(catalog.type_of(value)) or (
        not origins and unit_of(catalog.type_of(value)) == "ns"
    ):
        return node
    operands = [first, _floored(value, catalog), *(widened(origin, catalog) for origin in origins)]
    return truncation.truncate(node.with_args(operands), catalog)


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
        return widened(ex.cast(ticks(value), "Timestamp(s)"), catalog, target.tz)
    if unit_of(source) == "ns" or not (is_text(source) or is_time_point(source)):
        return node
    if value.is_constant and has_nanoseconds(value, catalog) != ex.FALSE:
        return node
    wide_type = ex.string(catalog.type_name(pa.timestamp("us", target.tz)))
    function = "arrow_try_cast" if is_try_cast(node) else "arrow_cast"
    return checked(ex.call(function, value, wide_type), value, catalog)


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
        is_found = node.with_args([widened(values, catalog), in_microseconds(wanted, catalog)])
        is_exact = ex.negated(has_nanoseconds(wanted, catalog))
        return ex.all_of([is_found, ex.infix("OR", is_exact, ex.postfix("IS NULL", values))])
    return node.with_args(widened(arg, catalog) if arg in types else arg for arg in node.args)


def widen_operands(node: Expr, catalog: Catalog) -> Expr:
    """Convert the times that ``node`` combines to microseconds."""
    positions = _TIME_POSITIONS.get(node.op, range(len(node.args)))
    types = [catalog.type_of(node.args[position]) for position in positions]
    if node.op == "+" and any(map(pat.is_date, types)) and any(map(pat.is_time, types)):
        day, time = node.args if pat.is_date(types[0]) else reversed(node.args)
        nanoseconds = ex.cast(ticks(ex.cast(time, "Time64(ns)")), "Duration(ns)")
        return ex.infix("+", widened(day, catalog), widened(nanoseconds, catalog))
    if not any(map(unit_of, types)):
        return node
    if node.op in ("nvl", "ifnull"):  # their result is text
        return node

    has_timestamp = any(map(pat.is_timestamp, types))
    zone = next(filter(None, map(zone_of, types)), None)
    if node.op in COMPARISONS and (has_timestamp or all(map(pat.is_duration, types))):
        return compared_exactly(node, zone, catalog)
    operands = list(node.args)
    for position, data_type in zip(positions, types, strict=True):
        if unit_of(data_type):
            operands[position] = widened(operands[position], catalog)
        elif has_timestamp and (pat.is_date(data_type) or is_text(data_type)):
            operands[position] = widened(operands[position], catalog, zone)
    result = node.with_args(operands)
    if node.op in ("+", "-") and not has_timestamp:
        result = _add_durations(result, catalog)
    for position, data_type in zip(positions, types, strict=True):
        if pat.is_interval(data_type):
            result = checked(result, operands[position], catalog)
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
    return all(fits_nanoseconds(operand, catalog) for operand in node.args)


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
    return checked(cast_to(value, wide_type, catalog), value, catalog)
