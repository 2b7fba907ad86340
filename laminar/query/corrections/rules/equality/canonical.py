"""Canonical forms of floats and intervals, which DataFusion compares by their representation.

In Laminar all NaNs are one value, which is greater than every number, and the two zeros are equal.
Intervals are ordered by their length, with months of 30 days. Comparing the canonical forms gives
these results::

    float      nanvl(x + 0.0, 'NaN'), which removes the sign of a zero and of a NaN
    interval   the length in nanoseconds, as a decimal
    nested     the same value with canonical floats at every depth

SQL cannot reach the floats in a list of structs, a list of lists or a map, so a Python function
converts all nested values.
"""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import any_type, physical_children
from laminar.io.nested import is_text, map_child_arrays
from laminar.partition.equality import canonical_floats
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault

NANOSECONDS_PER_UNIT: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}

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
    if has_floats(data_type):
        catalog.faults.add(Fault.FLOATS)
        function = catalog.function_for(with_canonical_floats, data_type)
        return ex.call(function, _with_declared_text(value, catalog))
    return value


def _with_declared_text(value: Expr, catalog: Catalog) -> Expr:
    """Cast the text in a nested value to the type that the catalog reports.

    A scan may give another text type, which DataFusion does not coerce within a function's struct.
    """
    data_type = catalog.type_of(value)
    if not any_type(data_type, is_text):
        return value
    converted = ex.cast(value, catalog.type_name(data_type))
    # The name of a type cannot express an extension type, or the metadata of a field.
    return converted if catalog.type_or_null(converted) == data_type else value


def has_floats(data_type: pa.DataType) -> bool:
    """Whether ``data_type`` is a float, or contains one at any depth."""
    return any_type(data_type, pat.is_floating)


def with_canonical_floats(values: Any) -> Any:
    """An array of the same type and values, with one bit pattern for zero and one for NaN."""
    kind = values.type
    if not has_floats(kind):
        return values
    if isinstance(kind, pa.BaseExtensionType):
        return kind.wrap_array(with_canonical_floats(values.storage))
    if pat.is_union(kind):
        whole = pa.concat_arrays([values])  # has no offset
        children = list(map(with_canonical_floats, physical_children(whole)))
        buffers = whole.buffers()[: kind.num_buffers]
        return pa.Array.from_buffers(kind, len(whole), buffers, children=children)
    if not pat.is_floating(kind):
        return map_child_arrays(values, kind, lambda child, _: with_canonical_floats(child))
    return canonical_floats(values)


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
