"""Aggregates over a sliding frame.

DataFusion subtracts each row that leaves the frame. That does not undo a NaN, an infinity, or the
rounding after a large value: the sum of 1 and 2 is 0 once 1e20 has passed through.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import SUMS, Call, Compute
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.windows import moments
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import canonical
from laminar.query.corrections.rules.windows.fixed_point import INTEGER, double, scaled

_LISTED_ROWS_MAX: Final = 100
"""The longest frame for which adding all values again for each row is affordable."""

_ONE: Final = 2.0**140
_SIZES: Final = (1e-26, 1e21)
"""Between these magnitudes, a double times :data:`_ONE` is an integer of at most 210 bits."""

_PACKED_ROWS_MAX: Final = 1000
_PACKED_COUNT_END: Final = 2**10
_PACKED_INFINITY: Final = 2.0**231
_COUNT_END: Final = 2**32


def sliding_result(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """The value of ``call``, from calls for which subtraction is right."""
    if call.name in ("bool_and", "bool_or"):  # they cannot subtract at all
        catalog.faults.add(Fault.WINDOW)
        return compute(replace(call, name="min" if call.name == "bool_and" else "max"))
    if call.name == "bit_xor":
        catalog.faults.add(Fault.WINDOW)
        has_values = ex.infix(">", compute(replace(call, name="count")), ex.number(0))
        return ex.case(has_values, compute(call))
    floats = [value for value in call.args if pat.is_floating(catalog.type_of(value))]
    is_sum = call.name in SUMS and bool(floats)
    if not (is_sum or call.name.startswith(moments.MOMENTS)) or call.name == "regr_count":
        return compute(call)
    catalog.type_of(call.named()[0])  # refuses the wrong number of arguments
    catalog.faults.add(Fault.FLOATS)
    rows = _frame_rows(call.frame or "")
    if not (call.distinct or catalog.expects_extreme_values):
        if is_sum:
            return (_packed_sum if rows <= _PACKED_ROWS_MAX else _long_sum)(call, compute)
        return moments.statistic(call.name, moments.summed_moments(call, compute))
    if rows > _LISTED_ROWS_MAX or (call.distinct and not is_sum):
        return _of_finite_values(call, floats, compute, catalog) if floats else compute(call)
    if is_sum:
        values = compute(replace(call, name="array_agg"))
        return ex.call("array_sum" if call.name == "sum" else "array_avg", values)
    return moments.statistic(call.name, moments.listed_moments(call, compute))


def _frame_rows(frame: str) -> float:
    """At least the number of rows beside the current one."""
    offsets = frame.split()[2::3]  # as in ROWS BETWEEN 2 PRECEDING AND CURRENT ROW
    counts = [offset for offset in offsets if offset != "CURRENT"]
    if not frame.startswith("ROWS") or not all(map(str.isdecimal, counts)):
        return math.inf
    return sum(map(int, counts))


def _long_sum(call: Call, compute: Compute) -> Expr:
    """A sum or average in fixed point, for which subtraction is exact. Infinities are counted."""
    value = ex.cast(call.args[0], "Float64")
    in_fixed_point = (scaled(value, _ONE, _SIZES),)
    total = compute(
        replace(call, args=in_fixed_point, conversion=f"arrow_cast({{0}}, '{INTEGER}')")
    )
    counts = compute(replace(call, name="sum", args=(_infinities(value, _COUNT_END),)))
    finite = ex.infix("/", ex.cast(total, "Float64"), double(_ONE))
    return _with_infinities(finite, counts, _COUNT_END)


def _packed_sum(call: Call, compute: Compute) -> Expr:
    """Like :func:`_long_sum` with one window function, since each costs as much as the original.

    From its lowest bits, the integer has the number of values, their sum, and the infinities.
    """
    value, end = ex.cast(call.args[0], "Float64"), _PACKED_COUNT_END
    infinities = ex.infix("*", _infinities(value, end), double(_PACKED_INFINITY))
    packed = ex.infix("+", scaled(value, _ONE * end, _SIZES), infinities)
    counted = f"arrow_cast({{0}}, '{INTEGER}') + arrow_cast(1, '{INTEGER}')"
    total = compute(replace(call, name="sum", args=(packed,), conversion=counted))

    remainder = ex.cast(ex.infix("%", total, ex.cast(ex.number(end), INTEGER)), "Int64")
    count = ex.infix("&", remainder, ex.number(end - 1))  # also of a negative total
    rest = ex.cast(ex.infix("-", total, ex.cast(count, INTEGER)), "Float64")
    finite = ex.infix("/", rest, double(_ONE * end))
    if call.name != "sum":
        finite = ex.infix("/", finite, count)
    counts = ex.call("round", ex.infix("/", rest, double(_PACKED_INFINITY)))
    return _with_infinities(finite, counts, end)


def _infinities(value: Expr, count_end: int) -> Expr:
    """Two counters in one integer: of positive and of negative infinities. NaN counts as both."""
    return ex.case(
        *(ex.call("isnan", value), ex.number(1 + count_end)),
        *(ex.infix("=", value, double(math.inf)), ex.number(1)),
        *(ex.infix("=", value, double(-math.inf)), ex.number(count_end)),
        ex.number(0),
    )


def _with_infinities(finite: Expr, counts: Expr, count_end: int) -> Expr:
    has_positive = ex.infix(">=", ex.infix("%", counts, ex.number(count_end)), ex.number(1))
    has_negative = ex.infix(">=", counts, ex.number(count_end))
    positive = ex.case(has_positive, double(math.inf), double(0))
    negative = ex.case(has_negative, double(-math.inf), double(0))
    return ex.infix("+", finite, positive, negative)


def _of_finite_values(
    call: Call, floats: Sequence[Expr], compute: Compute, catalog: Catalog
) -> Expr:
    """The aggregate gets 0 for NaN and infinity; a minimum and a maximum find those in a frame."""
    is_odd = {
        value: ex.call("isnan", ex.infix("-", value, unsimplified(value))) for value in floats
    }
    finite = [
        ex.case(is_odd[value], ex.number(0), value) if value in is_odd else value
        for value in call.args
    ]
    is_complete = ex.all_of(ex.postfix("IS NOT NULL", value) for value in call.args)
    branches: list[Expr] = []
    for value in floats:
        branches += [ex.all_of([is_complete, is_odd[value]]), value]
    odd = canonical(ex.case(*branches), catalog)
    high = compute(replace(call, name="max", args=(odd,), distinct=False))
    if call.name in SUMS:
        low = compute(replace(call, name="min", args=(odd,), distinct=False))
        spoiled = ex.infix("+", low, unsimplified(high))
    else:
        spoiled = ex.infix("-", high, unsimplified(high))
    result = compute(replace(call, args=tuple(finite)))
    return ex.case(ex.postfix("IS NOT NULL", result), ex.call("coalesce", spoiled, result))
