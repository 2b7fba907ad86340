"""Corrects ``min`` and ``max`` of floats and intervals, for :mod:`.calls`."""

from __future__ import annotations

from dataclasses import replace

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.calls import Call, Compute, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.equality.canonical import canonical, float_literal


def correct_min_max(call: Call, is_grouped: bool, compute: Compute, catalog: Catalog) -> Expr:
    """Return an expression for the correct result of a ``min`` or ``max`` with one argument.

    ``is_grouped`` is true in an aggregation with keys, and false in a window.

    DataFusion takes a NaN with a sign bit for the least value::

        before: max(x)
        after:  max(canonical(x))
    """
    [value] = call.args
    data_type = catalog.type_of(value)
    if pat.is_interval(data_type):
        catalog.faults.add(Fault.INTERVALS)
        return _min_max_of_intervals(call, compute, catalog)
    if data_type == pa.float16():
        widened_call = replace(call, args=(ex.cast(value, "Float32"),))
        return ex.cast(correct_min_max(widened_call, is_grouped, compute, catalog), "Float16")
    if pat.is_floating(data_type):
        catalog.faults.add(Fault.FLOATS)
        if is_grouped:
            return _min_max_of_grouped_floats(call, data_type, compute)
        return compute(replace(call, args=(canonical(value, catalog),)))
    return compute(call)


def _min_max_of_intervals(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """Choose an interval by its length.

    DataFusion compares the months first, so the maximum of 1 month and 40 days is 1 month::

        before: max(x)
        after:  first_value(x ORDER BY x DESC NULLS LAST)  -- a later rule makes the key canonical

        before: max(x) OVER w
        after:  (max(struct(canonical(x), x)) OVER w)['c1']
    """
    [interval] = call.args
    if call.frame is None:
        order = (Key(interval, descending=call.name == "max"),)
        return compute(replace(call, name="first_value", order=order, distinct=False))
    length_and_interval = ex.call("struct", canonical(interval, catalog), interval)
    candidate = ex.case(ex.postfix("IS NOT NULL", interval), length_and_interval)
    best = compute(replace(call, args=(candidate,)))
    return ex.call("get_field", best, ex.string("c1"))


def _min_max_of_grouped_floats(call: Call, data_type: pa.DataType, compute: Compute) -> Expr:
    """Find NaN and infinity with a second aggregate, of a rank for each class of value.

    With ``GROUP BY``, DataFusion starts from a finite number, and takes NaN for neither less nor
    greater. The maximum of -inf alone is -1.8e308, and that of NaN and 1 can be 1::

        before: max(x)
        after:  CASE max(CASE WHEN isnan(x) THEN 2 WHEN x = '-inf' THEN 0 ELSE 1 END)
                WHEN 2 THEN 'NaN' WHEN 0 THEN '-inf' ELSE max(nanvl(x, '-inf')) END
    """
    [value] = call.args
    nan_rank = ex.number(2)
    if call.name == "max":
        infinity = float_literal("-inf", data_type)
        infinity_rank = ex.number(0)
        ordinary_rank = ex.number(1)
    else:
        infinity = float_literal("inf", data_type)
        infinity_rank = ex.number(1)
        ordinary_rank = ex.number(0)

    is_infinity = ex.infix("=", value, infinity)
    rank = ex.case(
        *(ex.call("isnan", value), nan_rank),
        *(is_infinity, infinity_rank),
        *(ex.negated(is_infinity), ordinary_rank),  # ELSE would give nulls a rank
    )
    best_rank = compute(replace(call, args=(rank,)))
    best_ordinary = compute(replace(call, args=(ex.call("nanvl", value, infinity),)))
    return ex.case(
        *(ex.infix("=", best_rank, nan_rank), float_literal("NaN", data_type)),
        *(ex.infix("=", best_rank, infinity_rank), infinity),
        best_ordinary,
    )
