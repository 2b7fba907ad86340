"""Represents doubles as 256-bit integers, whose sums are exact in any order.

A row that leaves a sliding frame then leaves no rounding error in a sum or in :mod:`.moments`.

A double is multiplied by a power of two, the *scale*, and cast to :data:`INT256`. That works only
for a limited range of magnitudes. Any other value fails the query with ``EXTREME_VALUE``, and the
query restarts with ``expects_extreme_values``, which avoids fixed point for short frames.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import Call, Compute
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.equality.canonical import float_literal
from laminar.query.engine_errors import EXTREME_VALUE

INT256: Final = "Decimal256(76, 0)"

_HALF_UNIT: Final = 2**126
"""A :data:`INT256` is cut here into two parts, each of which fits 38 digits."""

_SCALE: Final = 2.0**140
_MAGNITUDES: Final = (1e-26, 1e21)
"""Between these magnitudes, a double times :data:`_SCALE` is an integer of at most 210 bits."""

_WIDE_RADIX: Final = 2**32
_PACKED_RADIX: Final = 2**10
_PACKED_ROWS_MAX: Final = 1000
"""The longest frame for :func:`_packed_sum`, whose counters must stay below their radix."""
_PACKED_COUNT_UNIT: Final = 2**221
_PACKED_INFINITY_UNIT: Final = float(_PACKED_COUNT_UNIT * _PACKED_RADIX)


def double(value: float) -> Expr:
    """Return a constant of type DOUBLE."""
    return float_literal(repr(value), pa.float64())


def _int256(value: int) -> str:
    return f"arrow_cast('{value:d}', '{INT256}')"


def _short_to_int256(value: str) -> str:
    """Return the SQL that converts a whole double of up to 38 digits."""
    return f"arrow_cast(arrow_cast({value}, 'Decimal128(38, 0)'), '{INT256}')"


def _to_int256(value: str) -> str:
    """Return the SQL that converts a whole double, in half the time of DataFusion's cast."""
    unit = double(float(_HALF_UNIT)).key
    high = f"trunc({value} / {unit})"
    # Spelled differently, or DataFusion would compute it early, and carry it through the sort.
    high_again = f"trunc({value} * {double(1 / _HALF_UNIT).key})"
    low = f"{value} - {high_again} * {unit}"
    return f"{_short_to_int256(high)} * {_int256(_HALF_UNIT)} + {_short_to_int256(low)}"


def is_finite(value: Expr) -> Expr:
    """Return the condition that the double ``value`` is neither infinite nor NaN."""
    # In DataFusion, a NaN without a sign is greater than infinity.
    return ex.infix("<", ex.call("abs", value), double(math.inf))


def scale_up(value: Expr, scale: float, magnitudes: tuple[float, float]) -> Expr:
    """Return the double ``value * scale``, or 0 for NaN and infinity.

    An absolute value outside ``magnitudes``, apart from 0, fails the query with ``EXTREME_VALUE``.
    """
    smallest, largest = magnitudes
    magnitude = ex.call("abs", value)
    is_nonzero = ex.infix(">", magnitude, double(0))
    is_too_small = ex.all_of([is_nonzero, ex.infix("<", magnitude, double(smallest))])
    is_too_large = ex.infix(">", magnitude, double(largest))
    is_extreme = ex.infix("OR", is_too_small, is_too_large)
    return ex.case(
        *(ex.negated(is_finite(value)), double(0)),
        *(is_extreme, fail_if(is_extreme, EXTREME_VALUE, value)),
        ex.infix("*", value, double(scale)),
    )


# --- Sums and averages ---


def exact_sliding_sum(call: Call, frame_rows: float, compute: Compute) -> Expr:
    """Return the sum or average ``call``, over at most ``frame_rows`` rows and the current one.

    Finite values are added in fixed point, and infinities are counted, so a row that leaves the
    frame leaves no trace::

        before: sum(x) OVER w
        after:  CAST(sum(CAST(x * scale AS DECIMAL(76, 0))) OVER w AS DOUBLE) / scale
                + CASE WHEN positive_infinities > 0 THEN 'inf' ELSE 0 END
                + CASE WHEN negative_infinities > 0 THEN '-inf' ELSE 0 END

    A NaN counts as both infinities, whose sum is NaN again. The two counters are the digits of one
    integer: ``positive_infinities + radix * negative_infinities``.
    """
    if frame_rows <= _PACKED_ROWS_MAX:
        return _packed_sum(call, compute)
    return _sum_with_separate_counters(call, compute)


def _sum_with_separate_counters(call: Call, compute: Compute) -> Expr:
    """Use one window function for the finite values, and another for the infinities."""
    value = ex.cast(call.args[0], "Float64")
    scaled_value = scale_up(value, _SCALE, _MAGNITUDES)
    scaled_result = compute(replace(call, args=(scaled_value,), conversion=_to_int256("{0}")))
    increment = _infinity_increment(value, _WIDE_RADIX)
    infinity_counters = compute(replace(call, name="sum", args=(increment,)))
    finite_result = ex.infix("/", ex.cast(scaled_result, "Float64"), double(_SCALE))
    return _add_infinities(finite_result, infinity_counters, _WIDE_RADIX)


def _packed_sum(call: Call, compute: Compute) -> Expr:
    """Use a single window function, since each one costs as much as the original call.

    The summed integer has three fields::

        bits 0 to 220     the signed sum of the finite values
        bits 221 to 230   the number of values
        from bit 231      the two counters of infinities

    The upper fields are read from the integer as a double, because dividing it is slow.
    """
    value = ex.cast(call.args[0], "Float64")
    infinity_unit = double(_PACKED_INFINITY_UNIT)
    infinity_field = ex.infix("*", _infinity_increment(value, _PACKED_RADIX), infinity_unit)
    summand = ex.infix("+", scale_up(value, _SCALE, _MAGNITUDES), infinity_field)
    count_unit = _int256(_PACKED_COUNT_UNIT)
    convert_and_count = f"{_to_int256('{0}')} + {count_unit}"
    packed = compute(replace(call, name="sum", args=(summand,), conversion=convert_and_count))

    count_units = ex.infix("/", ex.cast(packed, "Float64"), double(float(_PACKED_COUNT_UNIT)))
    upper_fields = ex.call("round", count_units)
    difference = f"({{0}} - {_short_to_int256('{1}')} * {count_unit})"
    finite_sum = ex.cast(Expr("FORMULA", difference, (packed, upper_fields)), "Float64")
    finite_result = ex.infix("/", finite_sum, double(_SCALE))
    if call.name != "sum":
        value_count = ex.infix("%", upper_fields, double(_PACKED_RADIX))
        finite_result = ex.infix("/", finite_result, value_count)
    infinity_counters = ex.call("floor", ex.infix("/", upper_fields, double(_PACKED_RADIX)))
    return _add_infinities(finite_result, infinity_counters, _PACKED_RADIX)


def _infinity_increment(value: Expr, radix: int) -> Expr:
    """Return what ``value`` adds to the integer that holds the two counters."""
    return ex.case(
        *(ex.call("isnan", value), ex.number(1 + radix)),
        *(ex.infix("=", value, double(math.inf)), ex.number(1)),
        *(ex.infix("=", value, double(-math.inf)), ex.number(radix)),
        ex.number(0),
    )


def _add_infinities(finite_result: Expr, counters: Expr, radix: int) -> Expr:
    positive_count = ex.infix("%", counters, ex.number(radix))
    has_positive = ex.infix(">=", positive_count, ex.number(1))
    has_negative = ex.infix(">=", counters, ex.number(radix))
    positive_term = ex.case(has_positive, double(math.inf), double(0))
    negative_term = ex.case(has_negative, double(-math.inf), double(0))
    return ex.infix("+", finite_result, positive_term, negative_term)
