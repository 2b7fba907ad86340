"""Computes times in microseconds, for a query with a time that does not fit DataFusion's types.

DataFusion converts most times to nanoseconds, which hold the years 1678 to 2261, and durations of
292 years. Microseconds hold any year. If ``catalog.has_wide_times``, the binder reads TIMESTAMP as
TIMESTAMP(6), and this module replaces the implicit conversions::

    before: coalesce(closed, DATE '9999-12-31')
    after:  coalesce(CAST(closed AS TIMESTAMP(6)), CAST(DATE '9999-12-31' AS TIMESTAMP(6)))

A column of nanoseconds keeps them unless the query computes with it.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.instants import EPOCH_UNITS
from laminar.query.corrections.algebra.relations import (
    Relation,
    Source,
)
from laminar.query.corrections.rules.scalars.casts import is_try_cast
from laminar.query.corrections.rules.times import traversal, truncation
from laminar.query.corrections.rules.times.units import (
    COMBINING,
    COMPARISONS,
    DATE_PARTS,
    MICROSECONDS,
    cast_to,
    in_microseconds,
    ticks,
    unit_of,
    zone_of,
)

_NOTE: Final = "the query computes times in microseconds, and drops any further digits of operands"
_TIME_POSITIONS: Final = {
    **dict.fromkeys(("lead", "lag"), (0, 2)),
    "nvl2": (1, 2),
}
"""For functions that also have other arguments, the positions of those that get one type."""


def widen_times(rows: Relation, catalog: Catalog) -> Relation:
    """Make one operator compute in microseconds, if the query needs that."""
    if not catalog.has_wide_times:
        return rows
    if isinstance(rows, Source) and rows.is_work_table:
        for column in rows.columns:
            if unit_of(catalog.type_of(column)):
                catalog.redefine(column, catalog.type_of(in_microseconds(column, catalog)))
    return traversal.apply(_widen_node, rows, catalog)


def _widen_node(node: Expr, catalog: Catalog) -> Expr:
    if node.op in ("+", "-") and _adds_days(node, catalog):
        return _add_days(node, catalog)
    if node.op in (*COMBINING, "+"):
        return _widen_operands(node, catalog)
    if node.op in EPOCH_UNITS or node.op == "to_unixtime":
        return _widen_conversion(node, catalog)
    if node.op == "ATTIMEZONE":
        return widened(node.args[0], catalog, zone_of(catalog.type_of(node)))
    if node.op == "CAST":
        return _widen_cast(node, catalog)
    if len(node.args) < 2:
        return node
    if node.op in DATE_PARTS and is_text(catalog.type_of(node.args[1])):
        return node.with_args([node.args[0], widened(node.args[1], catalog)])
    is_truncation = node.op in ("date_trunc", "datetrunc", "date_bin")
    if is_truncation and not pat.is_time(catalog.type_of(node.args[1])):
        value = widened(node.args[1], catalog)
        return truncation.truncate(node.with_args([node.args[0], value, *node.args[2:]]), catalog)
    return node


def widened(value: Expr, catalog: Catalog, zone: str | None = None) -> Expr:
    """Convert to microseconds, and to ``zone`` if there is one. Notes a loss of digits."""
    if unit_of(catalog.type_of(value)) == "ns" and not value.has("now", "current_timestamp"):
        catalog.notes.append(_NOTE)
    if zone is None:
        return in_microseconds(value, catalog)
    return cast_to(value, pa.timestamp("us", zone), catalog)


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
    """Widen the casts to TIMESTAMP that the binder has left: of seconds, and of widened values."""
    [value] = node.args
    source, target = catalog.type_of(value), catalog.type_of(node)
    if unit_of(target) != "ns" or "(9)" in node.template:
        return node
    if pat.is_integer(source) and not is_try_cast(node):
        return widened(ex.cast(ticks(value), "Timestamp(s)"), catalog, zone_of(target))
    if unit_of(source) == "us":
        return cast_to(value, pa.timestamp("us", zone_of(target)), catalog)
    return node


def _widen_operands(node: Expr, catalog: Catalog) -> Expr:
    positions = _TIME_POSITIONS.get(node.op, range(len(node.args)))
    types = [catalog.type_of(node.args[position]) for position in positions]
    if node.op == "+" and any(map(pat.is_date, types)) and any(map(pat.is_time, types)):
        day, time = node.args if pat.is_date(types[0]) else reversed(node.args)
        elapsed = ex.cast(ticks(ex.cast(time, "Time64(us)")), "Duration(us)")
        return ex.infix("+", widened(day, catalog), elapsed)
    if not any(map(unit_of, types)) or _compares_in_nanoseconds(node, catalog):
        return node
    if node.op in ("nvl", "ifnull"):  # their result is text
        return node

    has_timestamp = any(map(pat.is_timestamp, types))
    zone = next(filter(None, map(zone_of, types)), None)
    operands = list(node.args)
    for position, data_type in zip(positions, types, strict=True):
        if unit_of(data_type):
            operands[position] = widened(operands[position], catalog)
        elif has_timestamp and (pat.is_date(data_type) or is_text(data_type)):
            operands[position] = widened(operands[position], catalog, zone)
    result = node.with_args(operands)
    if node.op in ("+", "-") and not has_timestamp:
        return _add_durations(result, catalog)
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


def _compares_in_nanoseconds(node: Expr, catalog: Catalog) -> bool:
    """Whether ``node`` compares nanoseconds with values that fit, and so needs no change."""

    def has_nanoseconds(value: Expr) -> bool:
        data_type = catalog.type_of(value)
        return pat.is_timestamp(data_type) and data_type.unit == "ns"

    def fits(value: Expr) -> bool:
        converted = ex.call("arrow_try_cast", value, ex.string("Timestamp(ns)"))
        return value.is_constant and catalog.value_of(ticks(converted)) is not None

    if node.op not in COMPARISONS or not any(map(has_nanoseconds, node.args)):
        return False
    return all(has_nanoseconds(operand) or fits(operand) for operand in node.args)


def _widen_conversion(node: Expr, catalog: Catalog) -> Expr:
    """Replace ``to_timestamp`` and its relatives, which pass through nanoseconds, with casts."""
    value, *patterns = node.args
    source = catalog.type_of(value)
    if node.op == "to_timestamp_nanos" or (patterns and is_text(source)):
        return node
    if node.op != "to_timestamp":
        if is_text(source):
            return node.with_args([widened(value, catalog, catalog.time_zone)])
        return node
    if is_number(source):
        seconds = ex.cast(value, "Decimal128(24, 6)")
        value = ticks(ex.infix("*", seconds, ex.cast(ex.number(10**6), "Decimal128(7, 0)")))
    return cast_to(value, pa.timestamp("us", zone_of(catalog.type_of(node))), catalog)
