"""Computes variances, covariances and regressions over a sliding frame, for :mod:`.sliding`.

DataFusion subtracts the rows that leave a frame from rounded moments, so one outlier spoils all
later frames. After 10.1 and 250.7, the standard deviation of three times 3.3 is NaN instead of 0.

Here each statistic is a formula of the frame's *co-moments*, the sums of
``(x - mean x) * (y - mean y)``, which no earlier row affects. With ``i`` for ``x`` in fixed
point, and ``n`` for the number of values in the frame::

    before: var_pop(x) OVER w
    after:  (n * sum(i * i) OVER w - sum(i) OVER w * sum(i) OVER w) / (scale * scale) / n / n
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import Call, Compute
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.windows.fixed_point import double, is_finite, scale_up
from laminar.query.engine_errors import EXTREME_VALUE
from laminar.query.int256 import INT256, TO_INT256

MOMENT_PREFIXES: Final = ("var", "stddev", "covar", "corr", "regr_")
"""The prefixes of the names of all aggregates that are based on moments."""

_SCALE: Final = 2.0**68
_MAGNITUDES: Final = (1e-11, 1e13)
"""Between these magnitudes, a value keeps nine digits, and a sum of products fits 256 bits."""
_PRODUCT_MAX: Final = 2.0**250
_COUNT_RADIX: Final = 2**32

# The positions of the arguments, as in regr_slope(y, x). In var(x), both are the only argument.
_Y: Final = 0
_X: Final = -1
_MEANS: Final = {"regr_avgy": _Y, "regr_avgx": _X}
_COMOMENTS: Final = {"regr_syy": (_Y, _Y), "regr_sxy": (_Y, _X), "regr_sxx": (_X, _X)}


class Moments(NamedTuple):
    """The moments of those rows of a frame in which no argument is null.

    ``mean`` and ``comoment`` take the positions of arguments. They are functions so that the query
    gets only the window aggregates that a statistic needs.
    """

    row_count: Expr
    mean: Callable[[int], Expr]
    comoment: Callable[[int, int], Expr]


def statistic(name: str, moments: Moments) -> Expr:
    """Return the formula for the aggregate function ``name``."""
    if name.startswith(("var", "covar")):
        return _covariance(moments, of_population="_pop" in name)
    if name.startswith("stddev"):
        return ex.call("sqrt", _covariance(moments, of_population="_pop" in name))
    if name == "corr":
        return _correlation(moments)
    if name == "regr_r2":
        return ex.call("power", _correlation(moments), ex.number(2))
    if name == "regr_slope":
        return _slope(moments)
    if name == "regr_intercept":
        return ex.infix("-", moments.mean(_Y), ex.infix("*", _slope(moments), moments.mean(_X)))
    if name in _MEANS:
        return moments.mean(_MEANS[name])
    return moments.comoment(*_COMOMENTS[name])


def _covariance(moments: Moments, *, of_population: bool) -> Expr:
    divisor = moments.row_count
    if not of_population:
        divisor = ex.infix("-", divisor, ex.number(1))
    return _divide_or_null(moments.comoment(_Y, _X), divisor)


def _slope(moments: Moments) -> Expr:
    return _divide_or_null(moments.comoment(_Y, _X), moments.comoment(_X, _X))


def _correlation(moments: Moments) -> Expr:
    comoment = moments.comoment(_Y, _X)
    y_spread = ex.call("sqrt", moments.comoment(_Y, _Y))
    x_spread = ex.call("sqrt", moments.comoment(_X, _X))
    return _divide_or_null(comoment, ex.infix("*", y_spread, x_spread))


def _divide_or_null(dividend: Expr, divisor: Expr) -> Expr:
    return ex.infix("/", dividend, ex.call("nullif", divisor, ex.number(0)))


def moments_from_sums(call: Call, compute: Compute) -> Moments:
    """Compute the moments from fixed-point sums, from which rows are subtracted exactly.

    The moments of a frame with a NaN or an infinity are NaN.
    """
    values = _arguments_of_complete_rows(call)
    integers = [ex.call(TO_INT256, scale_up(value, _SCALE, _MAGNITUDES)) for value in values]

    def frame_sum(value: Expr) -> Expr:
        return compute(replace(call, name="sum", args=(value,)))

    # One sum holds two counters: of all rows in its low bits, and of non-finite rows above them.
    are_finite = ex.all_of(map(is_finite, values))
    increment = ex.case(
        *(are_finite, ex.number(1)),
        *(ex.negated(are_finite), ex.number(_COUNT_RADIX + 1)),
    )
    counters = frame_sum(increment)
    row_count = ex.infix("%", counters, ex.number(_COUNT_RADIX))
    has_non_finite = ex.infix(">", counters, row_count)

    def divide_by_row_count(integer: Expr, scale: float) -> Expr:
        quotient = ex.infix("/", ex.cast(integer, "Float64"), double(scale), row_count)
        return ex.case(has_non_finite, double(math.nan), quotient)

    def mean(position: int) -> Expr:
        return divide_by_row_count(frame_sum(integers[position]), _SCALE)

    def comoment(first: int, second: int) -> Expr:
        sum_of_products = frame_sum(ex.infix("*", integers[first], integers[second]))
        difference = ex.infix(
            "-",
            _multiply_checked(ex.cast(row_count, INT256), sum_of_products),
            _multiply_checked(frame_sum(integers[first]), frame_sum(integers[second])),
        )
        return divide_by_row_count(difference, _SCALE * _SCALE)

    return Moments(row_count, mean, comoment)


def moments_from_lists(call: Call, compute: Compute) -> Moments:
    """Compute the moments from a list of each frame's values, relative to the first value.

    This is slow, but accepts values of any magnitude.
    """
    lists = []
    for value in _arguments_of_complete_rows(call):
        with_nulls = compute(replace(call, name="array_agg", args=(value,)))
        lists.append(ex.call("array_compact", with_nulls))
    row_count = ex.call("nullif", ex.signed(ex.call("cardinality", lists[0])), ex.number(0))

    def subtract_first_value(values: Expr) -> Expr:
        first_value = ex.call("array_element", values, ex.number(1))
        length = ex.call("coalesce", row_count, ex.number(0))
        return ex.call("array_subtract", values, ex.call("array_repeat", first_value, length))

    def mean(position: int) -> Expr:
        return ex.call("array_avg", lists[position])

    def comoment(first: int, second: int) -> Expr:
        left = subtract_first_value(lists[first])
        right = subtract_first_value(lists[second])
        sum_of_products = ex.call("inner_product", left, right)
        product_of_sums = ex.infix("*", ex.call("array_sum", left), ex.call("array_sum", right))
        return ex.infix("-", sum_of_products, ex.infix("/", product_of_sums, row_count))

    return Moments(row_count, mean, comoment)


def _arguments_of_complete_rows(call: Call) -> list[Expr]:
    """Return the arguments as doubles, which are all null in a row where any argument is null."""
    values = [ex.cast(argument, "Float64") for argument in call.args]
    if len(values) < 2:
        return values
    return [ex.unless_null(call.args, value) for value in values]


def _multiply_checked(left: Expr, right: Expr) -> Expr:
    """Multiply 256-bit integers. An overflow fails the query with ``EXTREME_VALUE``."""
    estimate = ex.infix("*", ex.cast(left, "Float64"), ex.cast(right, "Float64"))
    overflows = ex.infix(">", ex.call("abs", estimate), double(_PRODUCT_MAX))
    return fail_if(overflows, EXTREME_VALUE, ex.infix("*", left, right))
