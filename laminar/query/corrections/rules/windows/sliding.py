"""Chooses how to compute an aggregate over a sliding frame, such as ``ROWS 1 PRECEDING``.

DataFusion subtracts each row that leaves the frame. That does not undo a NaN, an infinity, or the
rounding after a large value: the sum of 1 and 2 is 0 once 1e20 has passed through the frame.

Sums of floats, and moments, use the first of these methods that applies:

1. Fixed point (:mod:`.sums`, :mod:`.moments`), unless the call has ``DISTINCT``, or the query has
   restarted because of an extreme value.
2. For a short frame, a list of its values: ``sum(x) OVER w`` becomes
   ``array_sum(array_agg(x) OVER w)``.
3. DataFusion's own aggregate, kept away from NaN and infinity. Rounding errors remain.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import SUMS, Call, Compute
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import canonical
from laminar.query.corrections.rules.windows import moments
from laminar.query.corrections.rules.windows.sums import exact_sliding_sum

_LISTED_ROWS_MAX: Final = 100
"""The longest frame for which adding all values again for each row is affordable."""
_BOOLEAN_EQUIVALENTS: Final = {"bool_and": "min", "bool_or": "max"}


def correct_sliding_aggregate(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """Return the result of ``call``, from calls for which DataFusion subtracts rows correctly.

    Apart from floats, DataFusion fails for ``bool_and`` and ``bool_or``, which cannot subtract at
    all. Its ``bit_xor`` is 0 instead of null once the last value has left the frame::

        before: bool_and(b) OVER w, bit_xor(n) OVER w
        after:  min(b) OVER w, CASE WHEN count(n) OVER w > 0 THEN bit_xor(n) OVER w END
    """
    if call.name in _BOOLEAN_EQUIVALENTS:
        catalog.faults.add(Fault.WINDOW)
        return compute(replace(call, name=_BOOLEAN_EQUIVALENTS[call.name]))
    if call.name == "bit_xor":
        catalog.faults.add(Fault.WINDOW)
        value_count = compute(replace(call, name="count"))
        return ex.case(ex.infix(">", value_count, ex.number(0)), compute(call))

    floats = [argument for argument in call.args if pat.is_floating(catalog.type_of(argument))]
    is_float_sum = call.name in SUMS and bool(floats)
    is_moment = call.name.startswith(moments.MOMENT_PREFIXES) and call.name != "regr_count"
    if not (is_float_sum or is_moment):
        return compute(call)
    result_column, _ = call.with_result_column()
    catalog.type_of(result_column)  # raises for the wrong number of arguments
    catalog.faults.add(Fault.FLOATS)

    frame_rows = _frame_rows_max(call.frame or "")
    if not call.distinct and not catalog.expects_extreme_values:
        if is_float_sum:
            return exact_sliding_sum(call, frame_rows, compute)
        return moments.statistic(call.name, moments.moments_from_sums(call, compute))
    if frame_rows <= _LISTED_ROWS_MAX:
        if is_float_sum:
            list_function = "array_sum" if call.name == "sum" else "array_avg"
            return ex.call(list_function, compute(replace(call, name="array_agg")))
        if not call.distinct:
            return moments.statistic(call.name, moments.moments_from_lists(call, compute))
    if floats:
        return _aggregate_finite_values(call, floats, compute, catalog)
    return compute(call)


def _frame_rows_max(frame: str) -> float:
    """Return an upper bound on the rows of a frame beside the current row; it may be infinite."""
    if not frame.startswith("ROWS"):
        return math.inf
    row_count = 0
    for bound in frame.split()[2::3]:  # 2 and CURRENT in ROWS BETWEEN 2 PRECEDING AND CURRENT ROW
        if bound.isdecimal():
            row_count += int(bound)
        elif bound != "CURRENT":
            return math.inf
    return row_count


def _aggregate_finite_values(
    call: Call, floats: Sequence[Expr], compute: Compute, catalog: Catalog
) -> Expr:
    """Give the aggregate 0 for NaN and infinity, and find those values with ``min`` and ``max``.

    ``floats`` are the floating-point arguments of ``call``.
    """
    is_complete = ex.all_of(ex.postfix("IS NOT NULL", argument) for argument in call.args)
    finite_substitutes = {}
    non_finite_branches = []
    for value in floats:
        is_non_finite = ex.call("isnan", ex.infix("-", value, unsimplified(value)))
        finite_substitutes[value] = ex.case(is_non_finite, ex.number(0), value)
        non_finite_branches += [ex.all_of([is_complete, is_non_finite]), value]
    non_finite_value = canonical(ex.case(*non_finite_branches), catalog)

    # non_finite_result is null for a frame of finite values. Otherwise a sum is an infinity or
    # NaN, and a moment is always NaN.
    highest = compute(replace(call, name="max", args=(non_finite_value,), distinct=False))
    if call.name in SUMS:
        lowest = compute(replace(call, name="min", args=(non_finite_value,), distinct=False))
        non_finite_result = ex.infix("+", lowest, unsimplified(highest))
    else:
        non_finite_result = ex.infix("-", highest, unsimplified(highest))

    finite_arguments = tuple(finite_substitutes.get(argument, argument) for argument in call.args)
    finite_result = compute(replace(call, args=finite_arguments))
    result = ex.call("coalesce", non_finite_result, finite_result)
    return ex.case(ex.postfix("IS NOT NULL", finite_result), result)
