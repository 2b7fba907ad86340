"""Corrects sums with intervals, and the fields and sums of durations."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import pyarrow.types as pat

from laminar.io.nested import is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import SUMS, Call, Compute
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, definition_of
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if, unsimplified
from laminar.query.corrections.rules.equality.canonical import (
    NANOSECONDS_PER_UNIT,
    nanoseconds_of_minute,
)
from laminar.query.corrections.rules.times.units import (
    DATE_PARTS,
    MICROSECONDS,
    NAIVE_TIMESTAMP,
    cast_to,
    field_of,
    ticks,
)
from laminar.query.engine_errors import TIME_OUT_OF_RANGE

_FRACTION_FIELDS: Final = ("millisecond", "microsecond", "nanosecond")
_ENCLOSING_FIELDS: Final = {
    "hour": "day",
    "minute": "hour",
    **dict.fromkeys(("second", *_FRACTION_FIELDS), "minute"),
}


def keep_hours_added_to_date(node: Expr, catalog: Catalog) -> Expr:
    """Cast a date to a timestamp before an interval with a time part is added or subtracted.

    In DataFusion a date plus an interval is a date, so this sum is just ``day``::

        before: day + INTERVAL '5 hours'
        after:  CAST(day AS TIMESTAMP) + INTERVAL '5 hours'
    """
    if node.op not in ("+", "-"):
        return node
    dates = [operand for operand in node.args if pat.is_date(catalog.type_of(operand))]
    if not dates or not any(_may_have_time_part(operand, catalog) for operand in node.args):
        return node
    catalog.faults.add(Fault.TIME)
    return node.with_args(
        ex.cast(arg, NAIVE_TIMESTAMP) if arg in dates else arg for arg in node.args
    )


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


def cast_first_result(node: Expr, catalog: Catalog) -> Expr:
    """Cast a leading date or text among timestamps. DataFusion takes its type for that of ``CASE``.

    ::

        before: CASE WHEN is_open THEN '2100-01-01' ELSE closed END - opened
        after:  CASE WHEN is_open THEN CAST('2100-01-01' AS TIMESTAMP) ELSE closed END - opened
    """
    if node.op != "CASE":
        return node
    condition, first, *rest = node.args
    first_type, *other_types = map(catalog.type_of, ex.case_results(node))
    if (pat.is_date(first_type) or is_text(first_type)) and any(map(pat.is_timestamp, other_types)):
        catalog.faults.add(Fault.TIME)
        return node.with_args([condition, cast_to(first, catalog.type_of(node), catalog), *rest])
    return node


def correct_duration_field(node: Expr, catalog: Catalog) -> Expr:
    """Compute a field of a duration from its integer, or restore the fraction of an interval.

    DataFusion includes the larger units, so two days and three hours have 51 hours. It drops the
    fraction of a second, and gives null for more than 68 years of seconds::

        before: extract(hour FROM a - b)
        after:  CAST(a - b AS BIGINT) % <ticks per day> / <ticks per hour>
    """
    if node.op not in DATE_PARTS or len(node.args) != 2:
        return node
    data_type = catalog.type_of(node.args[1])
    if not (pat.is_duration(data_type) or pat.is_interval(data_type)):
        return node
    field = field_of(node, catalog)
    if pat.is_interval(data_type):
        if field not in _FRACTION_FIELDS:
            return node
        catalog.faults.add(Fault.TIME)
        return _in_unit(nanoseconds_of_minute(node.args[1]), field)
    if field != "epoch" and field not in _ENCLOSING_FIELDS:
        return node
    catalog.faults.add(Fault.TIME)
    count = unsimplified(ticks(node.args[1]))
    tick_ns = NANOSECONDS_PER_UNIT[data_type.unit]
    if field == "epoch":
        # A double cannot hold all nanoseconds of a year, but whole seconds must stay exact.
        per_second = 10**9 // tick_ns
        seconds, rest = (ex.infix(op, count, ex.number(per_second)) for op in "/%")
        is_exact = ex.infix("<", ex.call("abs", count), ex.number(2**53))
        divisor = ex.number(f"{per_second}.0")
        in_parts = ex.infix("+", seconds, ex.infix("/", rest, divisor))
        return ex.case(is_exact, ex.infix("/", count, divisor), in_parts)
    period = MICROSECONDS[_ENCLOSING_FIELDS[field]] * 1000 // tick_ns
    rest_ns = ex.infix("*", ex.infix("%", count, ex.number(period)), ex.number(tick_ns))
    return _in_unit(rest_ns, field)


def _in_unit(nanoseconds: Expr, field: str) -> Expr:
    if field == "nanosecond":
        return nanoseconds
    return ex.cast(ex.infix("/", nanoseconds, ex.number(MICROSECONDS[field] * 1000)), "Int32")


def is_duration_sum(call: Call, catalog: Catalog) -> bool:
    """Whether :func:`sum_durations` applies to ``call``."""
    if call.name not in SUMS or len(call.args) != 1:
        return False
    return pat.is_duration(catalog.type_of(call.args[0]))


def sum_durations(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """Add durations as decimals. DataFusion's total of nanoseconds wraps around at 292 years.

    ::

        before: avg(a - b)
        after:  CAST(avg(CAST(a - b AS DECIMAL(20, 0))) AS <duration>)
    """
    catalog.faults.add(Fault.TIME)
    [duration] = call.args
    summand = ex.cast(unsimplified(ticks(duration)), "Decimal128(20, 0)")
    result = compute(replace(call, args=(summand,)))
    overflows = ex.infix(">", ex.call("abs", result), ex.number(2**63 - 1))
    count = fail_if(overflows, TIME_OUT_OF_RANGE, ex.cast(result, "Int64"))
    return ex.cast(count, catalog.type_name(catalog.type_of(duration)))
