"""Represents doubles as 256-bit integers, whose sums are exact in any order.

A row that leaves a sliding frame then leaves no rounding error in :mod:`.sums` or :mod:`.moments`.

A double is multiplied by a power of two, the *scale*, and cast to :data:`INT256`. That works only
for a limited range of magnitudes. Any other value fails the query with ``EXTREME_VALUE``, and the
query restarts with ``expects_extreme_values``, which avoids fixed point for short frames.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.equality.canonical import float_literal
from laminar.query.engine_errors import EXTREME_VALUE

INT256: Final = "Decimal256(76, 0)"

_HALF_UNIT: Final = 2**126
"""A :data:`INT256` is cut here into two parts, each of which fits 38 digits."""


class MagnitudeRange(NamedTuple):
    """The absolute values, apart from 0, that a fixed-point format accepts."""

    smallest: float
    largest: float


def double(value: float) -> Expr:
    """Return a constant of type DOUBLE."""
    return float_literal(repr(value), pa.float64())


def int256(value: int) -> str:
    """Return the SQL of a constant of type :data:`INT256`."""
    return f"arrow_cast('{value:d}', '{INT256}')"


def short_to_int256(value: str) -> str:
    """Return the SQL that converts a whole double of up to 38 digits."""
    return f"arrow_cast(arrow_cast({value}, 'Decimal128(38, 0)'), '{INT256}')"


def to_int256(value: str) -> str:
    """Return the SQL that converts a whole double, in half the time of DataFusion's cast."""
    unit = double(float(_HALF_UNIT)).key
    high = f"trunc({value} / {unit})"
    # Spelled differently, or DataFusion would compute it early, and carry it through the sort.
    high_again = f"trunc({value} * {double(1 / _HALF_UNIT).key})"
    low = f"{value} - {high_again} * {unit}"
    return f"{short_to_int256(high)} * {int256(_HALF_UNIT)} + {short_to_int256(low)}"


def is_finite(value: Expr) -> Expr:
    """Return the condition that the double ``value`` is neither infinite nor NaN."""
    # In DataFusion, a NaN without a sign is greater than infinity.
    return ex.infix("<", ex.call("abs", value), double(math.inf))


def scale_up(value: Expr, scale: float, magnitudes: MagnitudeRange) -> Expr:
    """Return the double ``value * scale``, or 0 for NaN and infinity.

    A value outside ``magnitudes`` fails the query with ``EXTREME_VALUE``.
    """
    magnitude = ex.call("abs", value)
    is_nonzero = ex.infix(">", magnitude, double(0))
    is_too_small = ex.all_of([is_nonzero, ex.infix("<", magnitude, double(magnitudes.smallest))])
    is_too_large = ex.infix(">", magnitude, double(magnitudes.largest))
    is_extreme = ex.infix("OR", is_too_small, is_too_large)
    return ex.case(
        *(ex.negated(is_finite(value)), double(0)),
        *(is_extreme, fail_if(is_extreme, EXTREME_VALUE, value)),
        ex.infix("*", value, double(scale)),
    )
