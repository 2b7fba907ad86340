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
    INT256,
    MagnitudeRange,
    double,
    scale_up,
)

_SCALE: Final = 2.0**140
_MAGNITUDES: Final = MagnitudeRange(1e-26, 1e21)
"""Between these magnitudes, a double times :data:`_SCALE` is an integer of at most 210 bits."""
_TO_INT256: Final = f"arrow_cast({{0}}, '{INT256}')"

_WIDE_RADIX: Final = 2**32
_PACKED_RADIX: Final = 2**10
_PACKED_ROWS_MAX: Final = 1000
"""The longest frame for :func:`_packed_sum`, whose counters must stay below their radix."""
_PACKED_INFINITY_UNIT: Final = 2.0**231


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

        bits 0 to 9      the number of values
        bits 10 to 230   the signed sum of the finite values
        from bit 231     the two counters of infinities
    """
    value = ex.cast(call.args[0], "Float64")
    scale = _SCALE * _PACKED_RADIX
    infinity_unit = double(_PACKED_INFINITY_UNIT)
    infinity_field = ex.infix("*", _infinity_increment(value, _PACKED_RADIX), infinity_unit)
    summand = ex.infix("+", scale_up(value, scale, _MAGNITUDES), infinity_field)
    convert_and_count = f"{_TO_INT256} + arrow_cast(1, '{INT256}')"
    packed = compute(replace(call, name="sum", args=(summand,), conversion=convert_and_count))

    remainder = ex.infix("%", packed, ex.cast(ex.number(_PACKED_RADIX), INT256))
    # The remainder of a negative sum is negative; the mask turns it into the count too.
    value_count = ex.infix("&", ex.cast(remainder, "Int64"), ex.number(_PACKED_RADIX - 1))
    upper_fields = ex.cast(ex.infix("-", packed, ex.cast(value_count, INT256)), "Float64")
    finite_result = ex.infix("/", upper_fields, double(scale))
    if call.name != "sum":
        finite_result = ex.infix("/", finite_result, value_count)
    infinity_counters = ex.call("round", ex.infix("/", upper_fields, infinity_unit))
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
