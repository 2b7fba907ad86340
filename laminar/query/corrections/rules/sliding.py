"""Aggregates over a sliding frame.

DataFusion subtracts each row that leaves the frame. That does not undo a NaN, an infinity, or the
rounding after a large value: the sum of 1 and 2 is 0 once 1e20 has passed through.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, TypeAlias

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import SUMS, Call
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import failing, unsimplified
from laminar.query.corrections.rules.equality import canonical, float_literal
from laminar.query.engine import EXTREME_VALUE

Compute: TypeAlias = Callable[[Call], Expr]
"""Adds a call to the operator, and gives its column."""

MOMENTS: Final = ("var", "stddev", "covar", "corr", "regr_")

_LISTED_ROWS_MAX: Final = 100
"""Up to here, the values of a frame can be added anew for each row."""
_EXACT_ROWS_MAX: Final = 1000

# The fields of the integer that :func:`_exact_sum` adds up, from its lowest bits.
_INTEGER: Final = "Decimal256(76, 0)"
_COUNT_END: Final = 2**10
_ONE: Final = 2.0**150
_POSITIVE_INFINITY: Final = 2.0**231
_NEGATIVE_INFINITY: Final = _POSITIVE_INFINITY * _COUNT_END
_SIZE_MIN: Final = 2.0**52 * _COUNT_END / _ONE
_SIZE_MAX: Final = _POSITIVE_INFINITY / (2 * _COUNT_END) / _ONE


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
    if not floats or not call.name.startswith((*SUMS, *MOMENTS)) or call.name == "regr_count":
        return compute(call)
    catalog.faults.add(Fault.FLOATS)
    if call.name in SUMS:
        rows = _frame_rows(call.frame or "")
        if rows <= _EXACT_ROWS_MAX and not (call.distinct or catalog.expects_extreme_values):
            return _exact_sum(call, compute)
        if rows <= _LISTED_ROWS_MAX:
            values = compute(replace(call, name="array_agg"))
            return ex.call("array_sum" if call.name == "sum" else "array_avg", values)
    return _of_finite_values(call, floats, compute, catalog)


def _frame_rows(frame: str) -> float:
    """At least the number of rows beside the current one."""
    offsets = frame.split()[2::3]  # as in ROWS BETWEEN 2 PRECEDING AND CURRENT ROW
    counts = [offset for offset in offsets if offset != "CURRENT"]
    if not frame.startswith("ROWS") or not all(map(str.isdecimal, counts)):
        return math.inf
    return sum(map(int, counts))


def _exact_sum(call: Call, compute: Compute) -> Expr:
    """A sum or average from one sum of 256-bit integers, for which subtraction is exact.

    Each window function costs as much as the original one, so one integer has four fields: the
    number of values, their sum in fixed point, and the numbers of positive and of negative
    infinities. A NaN counts as both.
    """
    scaled = _scaled(ex.cast(call.args[0], "Float64"))
    counted = f"arrow_cast({{0}}, '{_INTEGER}') + arrow_cast(1, '{_INTEGER}')"
    total = compute(replace(call, name="sum", args=(scaled,), conversion=counted))
    remainder = ex.cast(ex.infix("%", total, ex.cast(ex.number(_COUNT_END), _INTEGER)), "Int64")
    count = ex.infix("&", remainder, ex.number(_COUNT_END - 1))  # also of a negative total
    rest = ex.cast(ex.infix("-", total, ex.cast(count, _INTEGER)), "Float64")
    finite = ex.infix("/", rest, _double(_ONE))
    if call.name != "sum":
        finite = ex.infix("/", finite, count)
    infinities = ex.call("round", ex.infix("/", rest, _double(_POSITIVE_INFINITY)))
    has_positive = ex.infix(">=", ex.infix("%", infinities, _double(_COUNT_END)), _double(1))
    has_negative = ex.infix(">=", infinities, _double(_COUNT_END))
    positive = ex.case(has_positive, _double(math.inf), _double(0))
    negative = ex.case(has_negative, _double(-math.inf), _double(0))
    return ex.infix("+", finite, positive, negative)


def _scaled(value: Expr) -> Expr:
    """A finite value that the fixed point cannot hold makes the query start again without it."""
    size = ex.call("abs", value)
    is_tiny = [ex.infix(">", size, _double(0)), ex.infix("<", size, _double(_SIZE_MIN))]
    is_huge = [ex.infix(">", size, _double(_SIZE_MAX)), ex.infix("<", size, _double(math.inf))]
    is_extreme = ex.infix("OR", ex.all_of(is_tiny), ex.all_of(is_huge))
    return ex.case(
        *(ex.call("isnan", value), _double(_POSITIVE_INFINITY + _NEGATIVE_INFINITY)),
        *(ex.infix("=", value, _double(math.inf)), _double(_POSITIVE_INFINITY)),
        *(ex.infix("=", value, _double(-math.inf)), _double(_NEGATIVE_INFINITY)),
        *(is_extreme, failing(is_extreme, EXTREME_VALUE, value)),
        ex.infix("*", value, _double(_ONE)),
    )


def _double(value: float) -> Expr:
    return float_literal(repr(value), pa.float64())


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
