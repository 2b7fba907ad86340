"""Computes ``sum`` and ``avg`` of floats over a sliding frame exactly, for :mod:`.sliding`.

Finite values are added in :mod:`.fixed_point`, and infinities are counted, so a row that leaves
the frame leaves no trace::

    before: sum(x) OVER w
    after:  CAST(sum(CAST(x * scale AS DECIMAL(76, 0))) OVER w AS DOUBLE) / scale
            + CASE WHEN positive_infinities > 0 THEN 'inf' ELSE 0 END
            + CASE WHEN negative_infinities > 0 THEN '-inf' ELSE 0 END

A NaN counts as both infinities, whose sum is NaN again. The two counters are the digits of one
integer: ``positive_infinities + radix * negative_infinities``.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import Call, Compute
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.windows.fixed_point import (
    MagnitudeRange,
    double,
    int256,
    scale_up,
    short_to_int256,
    to_int256,
)

_SCALE: Final = 2.0**140
_MAGNITUDES: Final = MagnitudeRange(1e-26, 1e21)
"""Between these magnitudes, a double times :data:`_SCALE` is an integer of at most 210 bits."""
_TO_INT256: Final = to_int256("{0}")

_WIDE_RADIX: Final = 2**32
_PACKED_RADIX: Final = 2**10
_PACKED_ROWS_MAX: Final = 1000
"""The longest frame for :func:`_packed_sum`, whose counters must stay below their radix."""
_PACKED_COUNT_UNIT: Final = 2**221
_PACKED_INFINITY_UNIT: Final = float(_PACKED_COUNT_UNIT * _PACKED_RADIX)


def exact_sliding_sum(call: Call, frame_rows: float, compute: Compute) -> Expr:
    """Return the sum or average ``call``, over at most ``frame_rows`` rows and the current one."""
    if frame_rows <= _PACKED_ROWS_MAX:
        return _packed_sum(call, compute)
    return _sum_with_separate_counters(call, compute)


def _sum_with_separate_counters(call: Call, compute: Compute) -> Expr:
    """Use one window function for the finite values, and another for the infinities."""
    value = ex.cast(call.args[0], "Float64")
    scaled_value = scale_up(value, _SCALE, _MAGNITUDES)
    scaled_result = compute(replace(call, args=(scaled_value,), conversion=_TO_INT256))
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
    count_unit = int256(_PACKED_COUNT_UNIT)
    convert_and_count = f"{_TO_INT256} + {count_unit}"
    packed = compute(replace(call, name="sum", args=(summand,), conversion=convert_and_count))

    count_units = ex.infix("/", ex.cast(packed, "Float64"), double(float(_PACKED_COUNT_UNIT)))
    upper_fields = ex.call("round", count_units)
    difference = f"({{0}} - {short_to_int256('{1}')} * {count_unit})"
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
