"""Doubles as 256-bit integers, whose sums are exact in any order."""

from __future__ import annotations

import math
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.barriers import failing
from laminar.query.corrections.rules.equality.canonical import float_literal
from laminar.query.engine import EXTREME_VALUE

INTEGER: Final = "Decimal256(76, 0)"


def double(value: float) -> Expr:
    """A constant."""
    return float_literal(repr(value), pa.float64())


def is_finite(value: Expr) -> Expr:
    """NaN without a sign is greater than infinity."""
    return ex.infix("<", ex.call("abs", value), double(math.inf))


def scaled(value: Expr, one: float, sizes: tuple[float, float]) -> Expr:
    """``value`` times ``one``, or 0 for NaN and infinity.

    A magnitude outside ``sizes``, other than 0, makes the query start again without fixed point.
    """
    size, (least, most) = ex.call("abs", value), map(double, sizes)
    is_tiny = ex.all_of([ex.infix(">", size, double(0)), ex.infix("<", size, least)])
    is_extreme = ex.infix("OR", is_tiny, ex.infix(">", size, most))
    return ex.case(
        *(ex.negated(is_finite(value)), double(0)),
        *(is_extreme, failing(is_extreme, EXTREME_VALUE, value)),
        ex.infix("*", value, double(one)),
    )
