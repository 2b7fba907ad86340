"""Corrects comparisons of times that have different units, and of their years."""

from __future__ import annotations

from itertools import permutations
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_list, is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, lineage
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import NANOSECONDS_PER_UNIT
from laminar.query.corrections.rules.scalars.casts import CASTS
from laminar.query.corrections.rules.times.units import (
    COMPARISONS,
    DATE_PARTS,
    NANOSECOND_YEARS,
    cast_to,
    element_of,
    field_of,
    ticks,
    unit_of,
)
from laminar.query.corrections.rules.times.zones import first_local_zone

_CLOCKS: Final = ("now", "current_timestamp")
_LITERALS: Final = ("STRING", "TYPEDSTRING", "NULL", "make_array", *CASTS)


def hide_year(node: Expr, catalog: Catalog) -> Expr:
    """Hide the year of a timestamp of nanoseconds, unless it is compared with years that fit.

    DataFusion compares the timestamp with the bounds of the other year instead, and takes a bound
    that does not fit for null. So this condition keeps no row::

        before: extract(year FROM ts) <= 9999
        after:  unsimplified(extract(year FROM ts)) <= 9999

    The optimizer can turn another column into a constant, so a column counts as any year. So does
    a second operand that depends on a year.
    """
    if node.op not in COMPARISONS:
        return node
    years = [operand for operand in node.args if _depends_on_year(operand, catalog)]
    others = [operand for operand in node.args if operand not in years]
    if not years:
        return node
    if len(years) == 1 and all(_is_nanosecond_year(operand, catalog) for operand in others):
        return node
    return node.with_args(unsimplified(arg) if arg in years else arg for arg in node.args)


def _depends_on_year(value: Expr, catalog: Catalog) -> bool:
    if value.is_constant:
        return False
    for node in lineage(value):
        if node.op in DATE_PARTS and len(node.args) == 2 and field_of(node, catalog) == "year":
            source = catalog.type_of(node.args[1])
            if unit_of(source) == "ns" or is_text(source):
                return is_number(catalog.type_of(value))
    return False


def _is_nanosecond_year(value: Expr, catalog: Catalog) -> bool:
    if not value.is_constant:
        return False
    year = catalog.value_of(Expr("CAST", "TRY_CAST({0} AS BIGINT)", [value]))
    return year in NANOSECOND_YEARS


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
        fits = timestamp.is_constant and not _is_finer_than(timestamp, "us", catalog)
        if timestamp_type.unit != "ns" or fits:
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
    if node.op not in COMPARISONS and ex.value_and_list(node) is None:
        return node
    variables = [operand for operand in node.args if not operand.is_constant]
    if len(variables) != 1:
        return node
    [variable] = variables
    data_type = catalog.type_of(variable)
    if not pat.is_timestamp(data_type):
        return node

    constants = [operand for operand in node.args if operand.is_constant]
    constant_zone = first_local_zone([element_of(value, catalog) for value in constants], catalog)
    stored_unit = _coarsest_unit(variable, catalog)
    loses_digits = any(_is_finer_than(constant, stored_unit, catalog) for constant in constants)
    loses_zone = constant_zone is not None and data_type.tz is None
    if not (loses_digits or loses_zone):
        return node

    catalog.faults.add(Fault.TIME)
    zone, unit = data_type.tz or constant_zone, data_type.unit
    if node.op not in COMPARISONS and _is_finer_than(constants[0], "us", catalog):
        return node.with_args(_decimal_nanoseconds(arg, zone, catalog) for arg in node.args)
    if any(_is_finer_than(constant, unit, catalog) for constant in constants):
        unit = "ns"
        if catalog.has_wide_times and not any(
            _is_finer_than(arg, "us", catalog) for arg in constants
        ):
            unit = "us"
    common_type = pa.timestamp(unit, zone)
    converted = unsimplified(ex.cast(variable, catalog.type_name(common_type)))
    operands = list(node.args)
    operands[operands.index(variable)] = converted
    return node.with_args(operands)


def _decimal_nanoseconds(value: Expr, zone: str | None, catalog: Catalog) -> Expr:
    """Count the nanoseconds of a timestamp, or of each in a list, in a type that fits all years."""
    if unit := unit_of(catalog.type_of(value)):
        count = ex.cast(unsimplified(ticks(value)), "Decimal128(19, 0)")
        return ex.infix("*", count, ex.number(NANOSECONDS_PER_UNIT[unit]))
    times = cast_to(value, pa.list_(pa.timestamp("ns", zone)), catalog)
    return ex.cast(ex.cast(times, "List(Int64)"), "List(Decimal128(38, 0))")


def _coarsest_unit(value: Expr, catalog: Catalog) -> str:
    """Return the coarsest unit that DataFusion reaches when it looks through casts and unions."""
    units = [unit_of(catalog.type_of(value)) or "ns"]
    definition = ex.definition_of(value)
    if definition.op in (*CASTS, "UNION", "ATTIMEZONE"):
        units += [_coarsest_unit(operand, catalog) for operand in definition.args]
    return max(units, key=NANOSECONDS_PER_UNIT.__getitem__)


def _is_finer_than(constant: Expr, unit: str, catalog: Catalog) -> bool:
    """Whether a constant timestamp, or a list of them, has digits that ``unit`` cannot hold."""
    if unit == "ns" or not _may_have_fraction(constant):
        return False
    element_type = catalog.type_of(element_of(constant, catalog))
    finest = unit_of(element_type) or "ns"
    if pat.is_date(element_type) or NANOSECONDS_PER_UNIT[finest] >= NANOSECONDS_PER_UNIT[unit]:
        return False
    if is_list(catalog.type_of(constant)):
        if not pat.is_timestamp(element_type):
            return False  # DataFusion refuses other lists, which a cast would hide
        times = ex.cast(constant, f"List(Timestamp({finest}))")
        counts = catalog.value_of(ex.cast(times, "List(Int64)"))
    else:
        counts = [catalog.value_of(ticks(ex.cast(constant, f"Timestamp({finest})")))]
    step = NANOSECONDS_PER_UNIT[unit] // NANOSECONDS_PER_UNIT[finest]
    return any(count % step for count in counts or () if count)


def _may_have_fraction(constant: Expr) -> bool:
    """False for literals of whole seconds, and for the clock, whose last digits are arbitrary."""
    if "." in constant.key or constant.has("PARAMETER"):
        return True
    return not constant.has(*_CLOCKS) and any(node.op not in _LITERALS for node in constant.walk())
