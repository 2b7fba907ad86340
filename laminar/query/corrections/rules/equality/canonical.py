"""Canonical forms of floats and intervals, which DataFusion compares by their representation.

In Laminar all NaNs are one value, which is greater than every number, and the two zeros are equal.
Intervals are ordered by their length, with months of 30 days. Comparing the canonical forms gives
these results::

    float      nanvl(x + 0.0, 'NaN'), which removes the sign of a zero and of a NaN
    interval   the length in nanoseconds, as a decimal
    list       the list with canonical floats
    struct     the struct with canonical fields, if it contains floats

A list of lists has no canonical form, so it is refused if its floats are not canonical already.
"""

from __future__ import annotations

from typing import Final, cast

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import storage
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if

NANOSECONDS_PER_UNIT: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}

_NOT_CANONICAL: Final = (
    "a list of lists with -0.0 or a negative nan cannot be compared here: flatten it first"
)
_MEASURED: Final = "MEASURED"
_LENGTH_TYPE: Final = "Decimal128(38, 0)"
_FACTOR_TYPE: Final = "Decimal128(19, 0)"
_NANOSECONDS_PER_DAY: Final = 86_400 * 10**9
_NANOSECONDS_PER_FIELD: Final = {
    "year": 360 * _NANOSECONDS_PER_DAY,
    "month": 30 * _NANOSECONDS_PER_DAY,
    "day": _NANOSECONDS_PER_DAY,
    "hour": 3600 * 10**9,
    "minute": 60 * 10**9,
}


def canonical(value: Expr, catalog: Catalog) -> Expr:
    """Return the canonical form of ``value``, and record a fault unless that is ``value`` itself.

    The canonical form of a float equals the float, so it can also replace it in a result.
    """
    data_type = catalog.type_of(value)
    if data_type == pa.float16():  # DataFusion has no arithmetic for this type
        return canonical(ex.cast(value, "Float32"), catalog)
    if pat.is_floating(data_type):
        if value.op == "NUMBER" and float(value.key.strip("()")) != 0:
            return value
        catalog.faults.add(Fault.FLOATS)
        without_negative_zero = ex.infix("+", value, float_literal("0", data_type))
        return ex.call("nanvl", without_negative_zero, float_literal("NaN", data_type))
    if pat.is_interval(data_type):
        catalog.faults.add(Fault.INTERVALS)
        return value.args[1] if value.op == _MEASURED else _interval_length(value)
    if (depth := float_list_depth(data_type)) == 1:
        catalog.faults.add(Fault.FLOATS)
        return _canonical_list(value, storage(data_type).field(0).type)
    if depth > 1:
        floats = _flattened(value, depth)
        return fail_if(ex.infix("<>", floats, canonical(floats, catalog)), _NOT_CANONICAL, value)
    if has_nested_floats(data_type):
        return _canonical_struct(value, cast("pa.StructType", data_type), catalog)
    return value


def equality_key(value: Expr, catalog: Catalog) -> Expr:
    """Like :func:`canonical`, but also for lists of lists of floats, whose order it does not keep.

    Their key has all floats in one list, and a copy with booleans for the shape and the nulls.
    ``array_transform`` would be simpler, but it fails once DataFusion moves it to wider rows.
    """
    depth = float_list_depth(catalog.type_of(value))
    if depth < 2:
        return canonical(value, catalog)
    shape = ex.cast(value, "List(" * depth + "Boolean" + ")" * depth)
    key = ex.call("struct", canonical(_flattened(value, depth), catalog), shape)
    return ex.unless_null([value], key)


def _flattened(lists: Expr, depth: int) -> Expr:
    for _ in range(depth - 1):
        lists = ex.call("flatten", ex.call("array_compact", lists))  # a null may hide values
    return lists


def float_list_depth(data_type: pa.DataType) -> int:
    """The levels of lists around a float; 0 for other types."""
    depth = 0
    while is_plain_list(stored := storage(data_type)):
        data_type = stored.field(0).type
        depth += 1
    return depth if pat.is_floating(data_type) else 0


def length_in_nanoseconds(value: Expr, catalog: Catalog) -> Expr:
    """Return the canonical form of an interval, or of a duration or literal compared with one."""
    data_type = catalog.type_of(value)
    if pat.is_duration(data_type):
        length = _to_nanoseconds(ex.cast(value, "Int64"), NANOSECONDS_PER_UNIT[data_type.unit])
        return ex.cast(length, _LENGTH_TYPE)
    if value.op == "STRING" or pat.is_null(data_type):
        value = ex.cast(value, "Interval(MonthDayNano)")
    return canonical(value, catalog)


def with_length(interval: Expr, length: Expr) -> Expr:
    """Attach a short expression for an interval's length. The usual one repeats the interval."""
    return Expr(_MEASURED, "{0}", [interval, length])


def float_literal(text: str, data_type: pa.DataType) -> Expr:
    """Return a constant of a floating-point type; ``text`` may also be ``NaN`` or ``inf``."""
    return ex.cast(ex.string(text), f"Float{data_type.bit_width}")


def has_nested_floats(data_type: pa.DataType) -> bool:
    """Whether ``data_type`` is lists around floats, or a struct that contains floats."""
    if not pat.is_struct(data_type):
        return float_list_depth(data_type) > 0
    fields = data_type.fields
    return any(pat.is_floating(field.type) or has_nested_floats(field.type) for field in fields)


def is_plain_list(data_type: pa.DataType) -> bool:
    """Whether ``data_type`` is a list type other than a list view."""
    return (
        pat.is_list(data_type) or pat.is_large_list(data_type) or pat.is_fixed_size_list(data_type)
    )


def nanoseconds_of_minute(interval: Expr) -> Expr:
    """Return the seconds of an interval, with their fraction, as a count of nanoseconds.

    DataFusion's ``date_part`` drops the fraction from about two seconds on. A time of day that is
    moved by the interval has all digits but no sign, so it supplies just the missing fraction.
    """
    field = ex.call("date_part", ex.string("nanosecond"), interval)
    midnight = ex.cast(ex.number(0), "Time64(ns)")
    clock = ex.cast(Expr("FORMULA", "({0} + {1})", [midnight, interval]), "Int64")
    minute = _NANOSECONDS_PER_FIELD["minute"]
    fraction = f"({{1}} - {{0}} + {minute * 3 // 2}) % {minute} - {minute // 2}"
    return Expr("FORMULA", f"({{0}} + {fraction})", [field, clock])


def _interval_length(interval: Expr) -> Expr:
    terms = [_to_nanoseconds(nanoseconds_of_minute(interval), 1)]
    for field, nanoseconds in _NANOSECONDS_PER_FIELD.items():
        count = ex.call("date_part", ex.string(field), interval)
        terms.append(_to_nanoseconds(count, nanoseconds))
    return ex.cast(ex.infix("+", *terms), _LENGTH_TYPE)


def _to_nanoseconds(count: Expr, nanoseconds_per_unit: int) -> Expr:
    factor = ex.number(nanoseconds_per_unit)
    return ex.infix("*", ex.cast(count, _FACTOR_TYPE), ex.cast(factor, _FACTOR_TYPE))


def _canonical_list(floats: Expr, element_type: pa.DataType) -> Expr:
    if element_type == pa.float16():
        return _canonical_list(ex.cast(floats, "List(Float32)"), pa.float32())
    for text in ("0", "NaN"):
        positive = float_literal(text, element_type)
        negative = Expr("NEGATIVE", "(-{0})", [positive])
        floats = ex.call("array_replace_all", floats, negative, positive)
    return floats


def _canonical_struct(struct: Expr, struct_type: pa.StructType, catalog: Catalog) -> Expr:
    names_and_values = []
    for field in struct_type:
        name = ex.string(field.name)
        names_and_values += [name, canonical(ex.call("get_field", struct, name), catalog)]
    return ex.unless_null([struct], ex.call("named_struct", *names_and_values))
