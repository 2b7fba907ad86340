"""Rules for each node of an expression: dates, durations and time zones."""

from __future__ import annotations

from itertools import permutations
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, defined
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import NANOSECONDS

_UTC: Final = (None, "UTC", "+00:00", "Etc/UTC")
_NOW: Final = ("now", "current_timestamp")
_CHOICES: Final = ("CASE", "coalesce", "nvl", "ifnull", "nullif", "greatest", "least")
_MIXING: Final = (*ex.COMPARISONS, *_CHOICES, "IN", "-", "ATTIMEZONE")
_FIELD_LIMITS: Final = {"hour": 24, "minute": 60, "second": 60}


def date_with_time(node: Expr, catalog: Catalog) -> Expr:
    """A date plus an interval is a date in DataFusion, which loses the hours."""
    if node.op not in ("+", "-") or not any(pat.is_date(catalog.type_of(it)) for it in node.args):
        return node
    if not any(_has_time(arg, catalog) for arg in node.args):
        return node
    catalog.faults.add(Fault.TIME)
    return node.over(
        ex.cast(arg, "Timestamp(Microsecond, None)") if pat.is_date(catalog.type_of(arg)) else arg
        for arg in node.args
    )


def duration_field(node: Expr, catalog: Catalog) -> Expr:
    """The hours of a difference of timestamps include its days in DataFusion."""
    if node.op not in ("date_part", "datepart") or not node.args[1:]:
        return node
    limit = _FIELD_LIMITS.get((ex.string_of(node.args[0]) or "").lower().removesuffix("s"))
    if limit is None or not pat.is_duration(catalog.type_of(node.args[1])):
        return node
    catalog.faults.add(Fault.TIME)
    return ex.infix("%", node, ex.cast(ex.number(limit), "Int32"))


def local_time(node: Expr, catalog: Catalog) -> Expr:
    """A cast that removes a time zone gives the time in UTC in DataFusion."""
    if node.op != "CAST" or _zone(node.args[0], catalog) in _UTC or _is_instant(node):
        return node
    if not pat.is_timestamp(target := catalog.type_of(node)) or target.tz:
        return node
    catalog.faults.add(Fault.TIME)
    return node.over([ex.call("to_local_time", node.args[0])])


def common_zone(node: Expr, catalog: Catalog) -> Expr:
    """Beside a timestamp with a zone, dates and timestamps without one are local times.

    Exceptions are ``now()`` and TIMESTAMPTZ, which are in UTC where DataFusion gives them no zone.
    """
    if node.op not in _MIXING:
        return node
    zones = [zone for arg in node.args if (zone := _zone(arg, catalog)) not in _UTC]
    if not zones and node.op != "ATTIMEZONE":
        return node

    def zoned(value: Expr) -> Expr:
        kind = catalog.type_of(value)
        if pat.is_date(kind) and zones:
            local = ex.cast(value, "Timestamp(Microsecond, None)")
            return unsimplified(ex.cast(local, catalog.name_of(pa.timestamp("us", zones[0]))))
        if not pat.is_timestamp(kind) or kind.tz:
            return value
        if _is_instant(value):
            return ex.cast(value, catalog.name_of(pa.timestamp(kind.unit, "UTC")))
        is_misread = zones and node.op not in (*ex.COMPARISONS, "IN")
        return (
            ex.cast(value, catalog.name_of(pa.timestamp(kind.unit, zones[0])))
            if is_misread
            else value
        )

    if (changed := node.over(map(zoned, node.args))) == node:
        return node
    catalog.faults.add(Fault.TIME)
    return changed


def distant_dates(node: Expr, catalog: Catalog) -> Expr:
    """A date is compared with a timestamp in nanoseconds, which end in the year 2262."""
    if node.op not in ex.COMPARISONS:
        return node
    kinds = [catalog.type_of(arg) for arg in node.args]
    for (date, kind), (other, other_kind) in permutations(zip(node.args, kinds, strict=True)):
        if not pat.is_date(kind) or date.is_constant or not pat.is_timestamp(other_kind):
            continue
        if NANOSECONDS[other_kind.unit] > 1 or other.op in _NOW:
            catalog.faults.add(Fault.TIME)
            common = catalog.name_of(pa.timestamp("us", other_kind.tz))
            return node.over(ex.cast(arg, common) for arg in node.args)
    return node


def timestamp_bounds(node: Expr, catalog: Catalog) -> Expr:
    """A constant is cast to the type of a column, which drops further digits, or its zone."""
    if node.op not in (*ex.COMPARISONS, "IN"):
        return node
    values = [arg for arg in node.args if not arg.is_constant]
    if len(values) != 1 or not pat.is_timestamp(kind := catalog.type_of(values[0])):
        return node
    constants = [arg for arg in node.args if arg.is_constant]
    zones = [zone for it in constants if (zone := _zone(it, catalog)) not in _UTC]
    is_finer = any(_is_finer(it, kind.unit, catalog) for it in constants)
    if not (is_finer or (zones and kind.tz is None)):
        return node
    catalog.faults.add(Fault.TIME)
    common = catalog.name_of(
        pa.timestamp("ns" if is_finer else kind.unit, kind.tz or next(iter(zones), None))
    )
    return node.over(unsimplified(ex.cast(it, common)) if it in values else it for it in node.args)


def _is_finer(constant: Expr, unit: str, catalog: Catalog) -> bool:
    if unit == "ns" or not ("." in constant.key or constant.has("PARAMETER")):
        return False
    count = catalog.value_of(ex.cast(ex.cast(constant, "Timestamp(Nanosecond, None)"), "Int64"))
    return bool(count and count % NANOSECONDS[unit])


def _has_time(value: Expr, catalog: Catalog) -> bool:
    kind, value = catalog.type_of(value), defined(value)
    if not (pat.is_interval(kind) or pat.is_duration(kind)):
        return False
    if value.is_constant:
        length = catalog.value_of(ex.cast(value, "Interval(MonthDayNano)"))
        return length is not None and length.nanoseconds != 0
    if value.op == "CAST" and value.args[0].op == "||":  # as in (n || ' days')::interval
        unit = (ex.string_of(value.args[0].args[-1]) or "").strip().lower().removesuffix("s")
        return unit not in ("day", "week", "month", "year")
    return True


def _zone(value: Expr, catalog: Catalog) -> str | None:
    kind = catalog.type_of(value)
    return kind.tz if pat.is_timestamp(kind) else None


def _is_instant(value: Expr) -> bool:
    value = defined(value)
    if value.op in ("+", "-"):
        return sum(map(_is_instant, value.args)) == 1 and "INTERVAL" in value.key
    is_zoned = "TIMESTAMPTZ" in value.template or "WITH TIME ZONE" in value.template
    return value.op in _NOW or (is_zoned and value.op in ("CAST", "TYPEDSTRING"))
