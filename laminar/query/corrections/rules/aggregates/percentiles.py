"""Gives ``percentile_cont`` and ``median`` the precision of a double.

DataFusion truncates the position between two values to millionths of their gap. Of 0 and 1e9, the
percentile 0.333333333 is 333333000. A rounding error also costs 0.57 a whole millionth::

    before: percentile_cont(x, 0.57), percentile_cont(x, 1.0 / 3)
    after:  percentile_cont(x, 0.5700000000000005), <interpolate in array_sort(array_agg(x))>
"""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal
from typing import Final

import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import Call, Compute
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.equality.canonical import canonical
from laminar.query.corrections.rules.windows.fixed_point import double, is_finite
from laminar.query.corrections.rules.windows.sliding import LISTED_ROWS_MAX, frame_rows_max

_STEPS: Final = 10**6
_EXCESS: Final = 1 + 2**-50
"""Outweighs the rounding of a position, and adds less than a step to one of a billion values."""
_NOT_FINITE: Final = (
    "a percentile cannot be interpolated next to nan, infinity or a value near 1e308: "
    "filter out such values"
)


def fraction_of(call: Call, catalog: Catalog) -> Decimal | None:
    """The fraction of a valid percentile, in ascending order; None for any other call."""
    if call.name in catalog.user_functions:
        return None
    if call.name == "median":
        return Decimal("0.5") if len(call.args) == 1 else None
    is_percentile = call.name in ("percentile_cont", "quantile_cont")
    if not is_percentile or len(call.args) + call.within_group != 2:
        return None
    fraction = catalog.value_of(call.args[-1]) if call.args[-1].is_constant else None
    if not isinstance(fraction, int | float | Decimal) or not 0 <= fraction <= 1:
        return None
    exact = Decimal(str(fraction))
    return 1 - exact if call.within_group and call.order[0].descending else exact


def needs_list(call: Call, catalog: Catalog) -> bool:
    """Whether ``call`` is a percentile whose position can lie between DataFusion's steps."""
    return (fraction_of(call, catalog) or 0) * _STEPS % 1 != 0


def correct_percentile(call: Call, fraction: Decimal, compute: Compute, catalog: Catalog) -> Expr:
    """Return the result of ``call``. Raises ``QueryError`` if that needs lists of long frames."""
    value = call.order[0].value if call.within_group else call.args[0]
    is_float = pat.is_floating(catalog.type_of(value))
    is_binary = fraction * 64 % 1 == 0  # its positions are exact, and whole steps
    if is_binary and not is_float:
        return compute(call)
    catalog.faults.add(Fault.AGGREGATE)
    result_type = catalog.type_name(catalog.type_of(call.with_result_column()[0]))
    value = ex.cast(value, "Float64")
    call = replace(call, order=() if call.within_group else call.order, within_group=False)
    if fraction * _STEPS % 1 != 0:
        values = replace(call, name="array_agg", args=(canonical(value, catalog),), distinct=False)
        return ex.cast(_interpolate(values, call.distinct, fraction, compute), result_type)

    raised = double(float(fraction) * (1 if is_binary else _EXCESS))
    result = compute(replace(call, args=(value,) if call.name == "median" else (value, raised)))
    if not is_float:
        return result
    worst = compute(replace(call, name="max", args=(_severity(value),), distinct=False))
    is_wrong = ex.infix(
        ">", *(ex.infix("%", it, ex.number(3)) for it in (_severity(result), worst))
    )
    if not is_binary:  # at a whole position, the excess lets a following NaN into the result
        gaps = ex.infix("-", compute(replace(call, name="count", args=(value,))), ex.number(1))
        steps = ex.infix("*", gaps, ex.number(int(fraction * _STEPS)))
        is_whole = ex.infix("=", ex.infix("%", steps, ex.number(_STEPS)), ex.number(0))
        is_wrong = ex.infix("OR", is_wrong, ex.all_of([is_whole, ex.call("isnan", result)]))
    return ex.cast(fail_if(is_wrong, _NOT_FINITE, result), result_type)


def _severity(value: Expr) -> Expr:
    """Build 0 for a number, 1 for infinity, and 2 for NaN, modulo 3.

    Minus infinity has the highest code, because DataFusion interpolates from it to a false NaN.
    """
    return ex.case(
        *(is_finite(value), ex.number(0)),
        *(ex.call("isnan", value), ex.number(2)),
        *(ex.infix(">", value, double(0)), ex.number(1)),
        *(ex.infix("<", value, double(0)), ex.number(4)),
    )


def _interpolate(values: Call, is_distinct: bool, fraction: Decimal, compute: Compute) -> Expr:
    if values.frame is not None and frame_rows_max(values.frame) > LISTED_ROWS_MAX:
        raise QueryError(
            f"invalid query: the percentile {fraction} is exact only for a whole partition, or a "
            f"ROWS frame of up to {LISTED_ROWS_MAX} rows: round the fraction to six decimals"
        )
    items = ex.call("array_compact", compute(values))
    items = ex.call("array_distinct", items) if is_distinct else items
    gaps = ex.infix("-", ex.signed(ex.call("cardinality", items)), ex.number(1))
    position = ex.infix("*", gaps, double(float(fraction)))

    def item_at(rounding: str) -> Expr:
        index = ex.infix("+", ex.signed(ex.call(rounding, position)), ex.number(1))
        return ex.call("array_element", ex.call("array_sort", items), index)

    low, high = item_at("floor"), item_at("ceil")
    weight = ex.infix("-", position, ex.call("floor", position))
    rest = ex.infix("-", double(1), weight)
    between = ex.infix("+", ex.infix("*", low, rest), ex.infix("*", high, weight))
    return ex.case(ex.infix("=", low, high), low, between)
