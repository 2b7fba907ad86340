"""Represents doubles as 256-bit integers, whose sums are exact in any order.

A row that leaves a sliding frame then leaves no rounding error in a sum or in :mod:`.moments`.

A double is multiplied by a power of two, the *scale*, and cast to an integer. That works only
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
from laminar.query.engine_errors import EXTREME_VALUE, UNPACKED_VALUE
from laminar.query.int256 import INT256, LOW_BITS, LOW_FIELD, TO_DOUBLE, TO_INT256

_SCALE: Final = 2.0**140
_MAGNITUDES: Final = (1e-26, 1e21)
"""Between these magnitudes, a double times :data:`_SCALE` is an integer of at most 210 bits."""

_WIDE_RADIX: Final = 2**32
_PACKED_RADIX: Final = 2**10
_PACKED_ROWS_MAX: Final = 1000
"""The longest frame whose packed sum has room for counters, which must stay below their radix."""
_LONG_FRAME_MAGNITUDES: Final = (_MAGNITUDES[0], 2.0**49)
"""The values of which a packed sum can hold ``2**31``."""
_PACKED_COUNT_UNIT: Final = 2**LOW_BITS
_PACKED_INFINITY_UNIT: Final = float(_PACKED_COUNT_UNIT * _PACKED_RADIX)


def double(value: float) -> Expr:
    """Return a constant of type DOUBLE."""
    return float_literal(repr(value), pa.float64())


def is_finite(value: Expr) -> Expr:
    """Return the condition that the double ``value`` is neither infinite nor NaN."""
    # In DataFusion, a NaN without a sign is greater than infinity.
    return ex.infix("<", ex.call("abs", value), double(math.inf))


def scale_up(value: Expr, scale: float, magnitudes: tuple[float, float]) -> Expr:
    """Return the double ``value * scale``, or 0 for NaN and infinity.

    An absolute value outside ``magnitudes``, apart from 0, fails the query with ``EXTREME_VALUE``.
    """
    scaled = _checked_product(value, scale, magnitudes, EXTREME_VALUE)
    return ex.case(ex.negated(is_finite(value)), double(0), scaled)


def _checked_product(
    value: Expr, scale: float, magnitudes: tuple[float, float], failure: str
) -> Expr:
    smallest, largest = magnitudes
    magnitude = ex.call("abs", value)
    is_nonzero = ex.infix(">", magnitude, double(0))
    is_too_small = ex.all_of([is_nonzero, ex.infix("<", magnitude, double(smallest))])
    is_extreme = ex.infix("OR", is_too_small, ex.infix(">", magnitude, double(largest)))
    product = ex.infix("*", value, double(scale))
    return ex.case(is_extreme, fail_if(is_extreme, failure, value), product)


# --- Sums and averages ---


def exact_sliding_sum(
    call: Call, frame_rows: float, compute: Compute, *, is_cautious: bool
) -> Expr:
    """Return the sum or average ``call``, over at most ``frame_rows`` rows and the current one.

    Finite values are added in fixed point, and infinities are counted, so a row that leaves the
    frame leaves no trace::

        before: sum(x) OVER w
        after:  CAST(sum(CAST(x * scale AS DECIMAL(76, 0))) OVER w AS DOUBLE) / scale
                + CASE WHEN positive_infinities > 0 THEN 'inf' ELSE 0 END
                + CASE WHEN negative_infinities > 0 THEN '-inf' ELSE 0 END

    A NaN counts as both infinities, whose sum is NaN again. The two counters are the digits of one
    integer: ``positive_infinities + radix * negative_infinities``.

    Each window function costs as much as the original call, so a single one sums all fields. In a
    long frame, that leaves no room for the counters, nor for the largest values. Either restarts
    the query, and the plan that ``is_cautious`` has a second function.
    """
    value = ex.cast(call.args[0], "Float64")
    if frame_rows <= _PACKED_ROWS_MAX:
        increment = _infinity_increment(value, _PACKED_RADIX)
        infinity_field = ex.infix("*", increment, double(_PACKED_INFINITY_UNIT))
        summand = ex.infix("+", scale_up(value, _SCALE, _MAGNITUDES), infinity_field)
        total, upper_fields = _packed_sum(call, summand, compute)
        count = ex.infix("%", upper_fields, double(_PACKED_RADIX))
        counters = ex.call("floor", ex.infix("/", upper_fields, double(_PACKED_RADIX)))
        finite_result = total if call.name == "sum" else ex.infix("/", total, count)
        return _add_infinities(finite_result, counters, _PACKED_RADIX)
    if not is_cautious:
        summand = _checked_product(value, _SCALE, _LONG_FRAME_MAGNITUDES, UNPACKED_VALUE)
        total, count = _packed_sum(call, summand, compute)
        return total if call.name == "sum" else ex.infix("/", total, count)
    integer = ex.call(TO_INT256, scale_up(value, _SCALE, _MAGNITUDES))
    scaled_result = ex.cast(compute(replace(call, args=(integer,))), "Float64")
    counters = compute(replace(call, name="sum", args=(_infinity_increment(value, _WIDE_RADIX),)))
    return _add_infinities(ex.infix("/", scaled_result, double(_SCALE)), counters, _WIDE_RADIX)


def _packed_sum(call: Call, summand: Expr, compute: Compute) -> tuple[Expr, Expr]:
    """Return the frame's sum of the finite values, and the upper fields of the summed integer.

    ::

        bits 0 to 220     the signed sum of the finite values
        from bit 221      the number of values
        from bit 231      in a short frame, the two counters of infinities

    The upper fields are read from the integer as a double, because dividing it is slow.
    """
    conversion = f"({TO_INT256}({{0}}) + arrow_cast('{_PACKED_COUNT_UNIT:d}', '{INT256}'))"
    if call.partition:  # the window would convert each partition with a call of its own
        call = replace(call, args=(Expr("FORMULA", conversion, [summand]),))
    else:
        call = replace(call, args=(summand,), conversion=conversion)
    packed = compute(replace(call, name="sum"))
    total = ex.infix("/", ex.call(LOW_FIELD, packed), double(_SCALE))
    count_units = ex.infix("/", ex.call(TO_DOUBLE, packed), double(float(_PACKED_COUNT_UNIT)))
    return total, ex.call("round", count_units)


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
