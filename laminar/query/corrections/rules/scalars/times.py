"""Corrects arithmetic, casts and comparisons of dates, durations and timestamps.

In the examples, ``tokyo`` is the timestamp 2024-03-30 00:00 in the zone Asia/Tokyo.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, definition_of
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import NANOSECONDS_PER_UNIT

_UTC_ZONES: Final = ("UTC", "+00:00", "Etc/UTC")
_NOW_FUNCTIONS: Final = ("now", "current_timestamp")
_COMPARISONS: Final = (*ex.COMPARISONS, "IN")
_CHOICES: Final = ("CASE", "coalesce", "nvl", "ifnull", "nullif", "greatest", "least")
_ZONE_MIXING_OPERATORS: Final = (*_COMPARISONS, *_CHOICES, "-", "ATTIMEZONE")
_MODULUS_BY_FIELD: Final = {"hour": 24, "minute": 60, "second": 60}
_NAIVE_TIMESTAMP: Final = "Timestamp(Microsecond, None)"


def keep_hours_added_to_date(node: Expr, catalog: Catalog) -> Expr:
    """Cast a date to a timestamp before an interval with a time part is added or subtracted.

    In DataFusion a date plus an interval is a date, so this sum is just ``day``::

        before: day + INTERVAL '5 hours'
        after:  CAST(day AS TIMESTAMP) + INTERVAL '5 hours'
    """
    if node.op not in ("+", "-"):
        return node
    if not any(pat.is_date(catalog.type_of(operand)) for operand in node.args):
        return node
    if not any(_may_have_time_part(operand, catalog) for operand in node.args):
        return node
    catalog.faults.add(Fault.TIME)
    operands = []
    for operand in node.args:
        if pat.is_date(catalog.type_of(operand)):
            operands.append(ex.cast(operand, _NAIVE_TIMESTAMP))
        else:
            operands.append(operand)
    return node.with_args(operands)


def _may_have_time_part(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` is an interval or a duration that is not known to be whole days."""
    data_type = catalog.type_of(value)
    if not (pat.is_interval(data_type) or pat.is_duration(data_type)):
        return False
    definition = definition_of(value)
    if definition.is_constant:
        interval = catalog.value_of(ex.cast(definition, "Interval(MonthDayNano)"))
        return interval is not None and interval.nanoseconds != 0
    if definition.op == "CAST" and definition.args[0].op == "||":  # as in (n || ' days')::interval
        suffix = ex.string_of(definition.args[0].args[-1]) or ""
        unit = suffix.strip().lower().removesuffix("s")
        return unit not in ("day", "week", "month", "year")
    return True


def correct_duration_field(node: Expr, catalog: Catalog) -> Expr:
    """Exclude the larger units from the hours, minutes or seconds of a duration.

    For timestamps that are two days and three hours apart, DataFusion gives 51 instead of 3::

        before: extract(hour FROM a - b)
        after:  extract(hour FROM a - b) % 24
    """
    if node.op not in ("date_part", "datepart") or len(node.args) < 2:
        return node
    field = ex.string_of(node.args[0]) or ""
    modulus = _MODULUS_BY_FIELD.get(field.lower().removesuffix("s"))
    if modulus is None or not pat.is_duration(catalog.type_of(node.args[1])):
        return node
    catalog.faults.add(Fault.TIME)
    return ex.infix("%", node, ex.cast(ex.number(modulus), "Int32"))


def cast_to_local_time(node: Expr, catalog: Catalog) -> Expr:
    """Make a cast that removes a time zone keep the local time.

    DataFusion gives the time in UTC, here 2024-03-29 15:00::

        before: CAST(tokyo AS TIMESTAMP)
        after:  CAST(to_local_time(tokyo) AS TIMESTAMP)
    """
    if node.op != "CAST":
        return node
    operand = node.args[0]
    if _first_local_zone([operand], catalog) is None or _is_instant(node):
        return node
    target_type = catalog.type_of(node)
    if not pat.is_timestamp(target_type) or target_type.tz:
        return node
    catalog.faults.add(Fault.TIME)
    return node.with_args([ex.call("to_local_time", operand)])


def unify_time_zones(node: Expr, catalog: Catalog) -> Expr:
    """Read dates and timestamps without a zone as local times of the zone that they meet.

    DataFusion reads them as UTC, so this condition is false::

        before: tokyo = DATE '2024-03-30'
        after:  tokyo = unsimplified(CAST(DATE '2024-03-30' AS TIMESTAMP) AT TIME ZONE 'Asia/Tokyo')

    The exceptions are ``now()`` and TIMESTAMPTZ, which are in UTC even where DataFusion gives
    them no zone.
    """
    if node.op not in _ZONE_MIXING_OPERATORS:
        return node
    zone = _first_local_zone(node.args, catalog)
    if zone is None and node.op != "ATTIMEZONE":
        return node

    def add_zone(operand: Expr) -> Expr:
        data_type = catalog.type_of(operand)
        if pat.is_date(data_type) and zone is not None:
            midnight = ex.cast(operand, _NAIVE_TIMESTAMP)
            return unsimplified(ex.cast(midnight, catalog.type_name(pa.timestamp("us", zone))))
        if not pat.is_timestamp(data_type) or data_type.tz:
            return operand
        if _is_instant(operand):
            return ex.cast(operand, catalog.type_name(pa.timestamp(data_type.unit, "UTC")))
        if zone is not None and node.op not in _COMPARISONS:  # comparisons read it correctly
            return ex.cast(operand, catalog.type_name(pa.timestamp(data_type.unit, zone)))
        return operand

    corrected = node.with_args(map(add_zone, node.args))
    if corrected == node:
        return node
    catalog.faults.add(Fault.TIME)
    return corrected


def compare_dates_in_microseconds(node: Expr, catalog: Catalog) -> Expr:
    """Compare a date with a timestamp in microseconds.

    DataFusion compares in nanoseconds, which end in 2262, so it fails for the day 9999-12-31::

        before: ts < day
        after:  CAST(ts AS TIMESTAMP(6)) < CAST(day AS TIMESTAMP(6))
    """
    if node.op not in ex.COMPARISONS:
        return node
    types = {operand: catalog.type_of(operand) for operand in node.args}
    for date, timestamp in permutations(node.args):
        timestamp_type = types[timestamp]
        if not pat.is_date(types[date]) or date.is_constant or not pat.is_timestamp(timestamp_type):
            continue
        if timestamp_type.unit != "ns" or timestamp.op in _NOW_FUNCTIONS:
            catalog.faults.add(Fault.TIME)
            common_type = catalog.type_name(pa.timestamp("us", timestamp_type.tz))
            return node.with_args(ex.cast(operand, common_type) for operand in node.args)
    return node


def keep_timestamp_constants_exact(node: Expr, catalog: Catalog) -> Expr:
    """Cast a timestamp to the precision and zone of the constants that it is compared with.

    DataFusion casts the constant to the column's type, which drops further digits, or the zone.
    So for a column of microseconds, this condition is true at midnight::

        before: ts >= TIMESTAMP '2024-03-30 00:00:00.0000005'
        after:  unsimplified(CAST(ts AS TIMESTAMP(9))) >= TIMESTAMP '2024-03-30 00:00:00.0000005'
    """
    if node.op not in _COMPARISONS:
        return node
    variables = [operand for operand in node.args if not operand.is_constant]
    if len(variables) != 1:
        return node
    [variable] = variables
    data_type = catalog.type_of(variable)
    if not pat.is_timestamp(data_type):
        return node

    constants = [operand for operand in node.args if operand.is_constant]
    constant_zone = _first_local_zone(constants, catalog)
    loses_digits = any(_is_finer_than(constant, data_type.unit, catalog) for constant in constants)
    loses_zone = constant_zone is not None and data_type.tz is None
    if not (loses_digits or loses_zone):
        return node

    catalog.faults.add(Fault.TIME)
    common_type = pa.timestamp(
        "ns" if loses_digits else data_type.unit, data_type.tz or constant_zone
    )
    converted = unsimplified(ex.cast(variable, catalog.type_name(common_type)))
    operands = list(node.args)
    operands[operands.index(variable)] = converted
    return node.with_args(operands)


def _is_finer_than(constant: Expr, unit: str, catalog: Catalog) -> bool:
    """Whether the timestamp ``constant`` has digits that ``unit`` cannot hold."""
    may_have_fraction = "." in constant.key or constant.has("PARAMETER")
    if unit == "ns" or not may_have_fraction:
        return False
    timestamp = ex.cast(constant, "Timestamp(Nanosecond, None)")
    nanoseconds: int | None = catalog.value_of(ex.cast(timestamp, "Int64"))
    return nanoseconds is not None and nanoseconds % NANOSECONDS_PER_UNIT[unit] != 0


def _first_local_zone(values: Sequence[Expr], catalog: Catalog) -> str | None:
    """Return the first time zone other than UTC among the types of ``values``."""
    types = [catalog.type_of(value) for value in values]
    for data_type in types:
        if pat.is_timestamp(data_type) and data_type.tz not in (None, *_UTC_ZONES):
            return str(data_type.tz)
    return None


def _is_instant(value: Expr) -> bool:
    """Whether ``value`` is ``now()`` or a TIMESTAMPTZ, possibly shifted by an interval."""
    definition = definition_of(value)
    if definition.op in ("+", "-"):
        instants = list(filter(_is_instant, definition.args))
        return len(instants) == 1 and "INTERVAL" in definition.key
    if definition.op in ("CAST", "TYPEDSTRING"):
        return "TIMESTAMPTZ" in definition.template or "WITH TIME ZONE" in definition.template
    return definition.op in _NOW_FUNCTIONS
