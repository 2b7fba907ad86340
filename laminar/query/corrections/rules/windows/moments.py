"""Variances, covariances and regressions over a sliding frame.

DataFusion subtracts rows from rounded moments. So the standard deviation of three equal values can
be NaN, and one outlier spoils all later frames. Here each statistic is a formula of the co-moments
of its frame, the sums of ``(x - mean x) * (y - mean y)``, which no earlier row affects.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import Call, Compute
from laminar.query.corrections.rules.barriers import failing
from laminar.query.corrections.rules.windows.fixed_point import INTEGER, double, is_finite, scaled
from laminar.query.engine import EXTREME_VALUE

MOMENTS: Final = ("var", "stddev", "covar", "corr", "regr_")
"""The prefixes of these functions."""

_ONE: Final = 2.0**68
_SIZES: Final = (1e-11, 1e13)
"""Between these magnitudes, a value keeps nine digits, and a sum of products fits 256 bits."""
_PRODUCT_MAX: Final = 2.0**250
_COUNT_BITS: Final = 32


class Moments(NamedTuple):
    """Of the rows of a frame in which no argument is null. Arguments are given by position."""

    rows: Expr
    mean: Callable[[int], Expr]
    comoment: Callable[[int, int], Expr]


def statistic(name: str, moments: Moments) -> Expr:
    """The function ``name``. Its first argument is y, and its last one x."""
    rows, mean, comoment = moments
    if name.startswith(("var", "stddev", "covar")):
        divisor = rows if "_pop" in name else ex.infix("-", rows, ex.number(1))
        variance = _ratio(comoment(0, -1), divisor)
        return ex.call("sqrt", variance) if name.startswith("stddev") else variance

    def slope() -> Expr:
        return _ratio(comoment(0, 1), comoment(1, 1))

    def correlation() -> Expr:
        spreads = (ex.call("sqrt", comoment(side, side)) for side in (0, 1))
        return _ratio(comoment(0, 1), ex.infix("*", *spreads))

    formulas: dict[str, Callable[[], Expr]] = {
        "corr": correlation,
        "regr_r2": lambda: ex.call("power", correlation(), ex.number(2)),
        "regr_slope": slope,
        "regr_intercept": lambda: ex.infix("-", mean(0), ex.infix("*", slope(), mean(1))),
        "regr_avgy": lambda: mean(0),
        "regr_avgx": lambda: mean(1),
        "regr_syy": lambda: comoment(0, 0),
        "regr_sxy": lambda: comoment(0, 1),
        "regr_sxx": lambda: comoment(1, 1),
    }
    return formulas[name]()


def summed_moments(call: Call, compute: Compute) -> Moments:
    """From sums of integers, for which subtraction is exact. NaN or infinity gives NaN."""
    values = _complete_values(call)
    integers = [ex.cast(scaled(value, _ONE, _SIZES), INTEGER) for value in values]

    def total(value: Expr) -> Expr:
        return compute(replace(call, name="sum", args=(value,)))

    are_finite = ex.all_of(map(is_finite, values))
    odd = ex.number(2**_COUNT_BITS + 1)
    counts = total(ex.case(are_finite, ex.number(1), ex.negated(are_finite), odd))
    rows = ex.infix("%", counts, ex.number(2**_COUNT_BITS))

    def per_row(integer: Expr, one: float) -> Expr:
        finite = ex.infix("/", ex.cast(integer, "Float64"), double(one), rows)
        return ex.case(ex.infix(">", counts, rows), double(math.nan), finite)

    def comoment(first: int, second: int) -> Expr:
        products = total(ex.infix("*", integers[first], integers[second]))
        terms = [
            (ex.cast(rows, INTEGER), products),
            (total(integers[first]), total(integers[second])),
        ]
        difference = ex.infix("-", *(_checked_product(*factors) for factors in terms))
        return per_row(difference, _ONE * _ONE)

    return Moments(rows, lambda side: per_row(total(integers[side]), _ONE), comoment)


def listed_moments(call: Call, compute: Compute) -> Moments:
    """From a list of each frame's values, less its first. This is slow, but takes any magnitude."""
    lists = [
        ex.call("array_compact", compute(replace(call, name="array_agg", args=(value,))))
        for value in _complete_values(call)
    ]
    rows = ex.call("nullif", ex.signed(ex.call("cardinality", lists[0])), ex.number(0))

    def shifted(values: Expr) -> Expr:
        first = ex.call("array_element", values, ex.number(1))
        size = ex.call("coalesce", rows, ex.number(0))
        return ex.call("array_subtract", values, ex.call("array_repeat", first, size))

    def comoment(first: int, second: int) -> Expr:
        sides = shifted(lists[first]), shifted(lists[second])
        sums = ex.infix("*", *(ex.call("array_sum", side) for side in sides))
        return ex.infix("-", ex.call("inner_product", *sides), ex.infix("/", sums, rows))

    return Moments(rows, lambda side: ex.call("array_avg", lists[side]), comoment)


def _complete_values(call: Call) -> list[Expr]:
    values = [ex.cast(value, "Float64") for value in call.args]
    is_complete = ex.all_of(ex.postfix("IS NOT NULL", value) for value in call.args)
    return [ex.case(is_complete, value) for value in values] if values[1:] else values


def _checked_product(first: Expr, second: Expr) -> Expr:
    estimate = ex.infix("*", ex.cast(first, "Float64"), ex.cast(second, "Float64"))
    overflows = ex.infix(">", ex.call("abs", estimate), double(_PRODUCT_MAX))
    return failing(overflows, EXTREME_VALUE, ex.infix("*", first, second))


def _ratio(dividend: Expr, divisor: Expr) -> Expr:
    return ex.infix("/", dividend, ex.call("nullif", divisor, ex.number(0)))
