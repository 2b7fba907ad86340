"""Replaces aggregate and window calls whose results are wrong with expressions of other calls.

A correction gets a ``compute`` function, which adds a call to the operator and returns the column
of its result. The correction returns an expression of such columns, which a projection above the
operator evaluates.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import (
    Call,
    Compute,
    Key,
    add_call,
    without_repetitions,
)
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, CallOperator, Relation
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.aggregates.percentiles import correct_percentile, fraction_of
from laminar.query.corrections.rules.equality.canonical import canonical, float_literal, has_floats
from laminar.query.corrections.rules.scalars.overflow import check_sum
from laminar.query.corrections.rules.times.arithmetic import is_duration_sum, sum_durations
from laminar.query.corrections.rules.windows.fixed_point import is_finite
from laminar.query.corrections.rules.windows.functions import (
    collect_filtered_values,
    correct_window_call,
)
from laminar.query.corrections.rules.windows.sliding import correct_sliding_aggregate


def correct_calls(rows: Relation, catalog: Catalog) -> Relation:
    """Correct each call of an aggregation or a window operator."""
    if not isinstance(rows, CallOperator):
        return rows
    column_by_call: dict[Call, Column] = {}
    compute = partial(add_call, column_by_call)
    is_grouped = isinstance(rows, Aggregate) and bool(rows.keys)
    results = {}
    for output, call in rows.calls:
        results[output] = _correct_call(call, is_grouped, compute, catalog)
    is_unchanged = all(results[output] == column_by_call.get(call) for output, call in rows.calls)
    if is_unchanged:
        return rows

    needed_calls = [(column, call) for call, column in column_by_call.items()]
    return rel.projected(rel.with_calls(rows, needed_calls), rows.columns, results)


def _correct_call(call: Call, is_grouped: bool, compute: Compute, catalog: Catalog) -> Expr:
    if call.name in catalog.user_functions:
        return compute(call)
    if call.frame is None:
        call = _drop_repeated_sort_keys(call, catalog)
    else:
        call = correct_window_call(call, catalog)
        is_plain_list = call.name == "array_agg" and len(call.args) == 1 and not call.distinct
        if is_plain_list and call.condition != ex.TRUE:
            return collect_filtered_values(call, compute, catalog)

    if call.name in ("min", "max") and len(call.args) == 1:
        return _correct_min_max(call, is_grouped, compute, catalog)
    if (fraction := fraction_of(call, catalog)) is not None:
        return correct_percentile(call, fraction, compute, catalog)
    if is_duration_sum(call, catalog):
        return sum_durations(call, compute, catalog)
    if call.name == "sum" and len(call.args) == 1:
        checked_sum = check_sum(call, compute, catalog)
        if checked_sum is not None:
            return checked_sum
    if call.name == "approx_distinct":
        return _correct_approx_distinct(call, compute, catalog)
    if call.name == "corr" and is_grouped:
        return _correct_grouped_correlation(call, compute, catalog)
    if call.frame and "BETWEEN UNBOUNDED PRECEDING" not in call.frame:
        return correct_sliding_aggregate(call, compute, catalog)
    return compute(call)


def _drop_repeated_sort_keys(call: Call, catalog: Catalog) -> Call:
    """Keep only the first sort key on each value.

    DataFusion omits the repeated key from the aggregate's state, and then fails the query::

        before: array_agg(a ORDER BY a, a)
        after:  array_agg(a ORDER BY a)
    """
    order = without_repetitions(call.order)
    if order == call.order:
        return call
    catalog.faults.add(Fault.AGGREGATE)
    return replace(call, order=order)


def _correct_approx_distinct(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """Count floats by their text.

    DataFusion has no hash for floats here, and fails the query::

        before: approx_distinct(x)
        after:  approx_distinct(CAST(canonical(x) AS TEXT))
    """
    if not any(pat.is_floating(catalog.type_of(argument)) for argument in call.args):
        return compute(call)
    catalog.faults.add(Fault.FLOATS)
    texts = tuple(ex.cast(canonical(argument, catalog), "Utf8") for argument in call.args)
    return compute(replace(call, args=texts))


def _correct_grouped_correlation(call: Call, compute: Compute, catalog: Catalog) -> Expr:
    """Compute ``corr`` from aggregates that are numerically stable.

    With ``GROUP BY``, DataFusion subtracts sums of squares, which cancel. The correlation of
    1e9 + 1, 1e9 + 2 and 1e9 + 3 with themselves is null instead of 1::

        before: corr(y, x)
        after:  covar_pop(y, x) / nullif(stddev_pop(y) * stddev_pop(x), 0)

    DataFusion updates ``covar_pop`` and ``regr_*`` group by group, and the others in one pass over
    a batch, so there is only one of the former. Merged deviations of a constant can be slightly
    above 0, which a comparison of ``min`` and ``max`` corrects.
    """
    catalog.faults.add(Fault.AGGREGATE)
    covariance = compute(replace(call, name="covar_pop"))
    are_known = (ex.postfix("IS NOT NULL", argument) for argument in call.args)
    is_counted = ex.all_of([call.condition, *are_known])
    factors = []
    for argument in call.args:
        of_pairs = Call("stddev_pop", (ex.cast(argument, "Float64"),), condition=is_counted)
        lowest, highest = (compute(replace(of_pairs, name=name)) for name in ("min", "max"))
        # A factor, unlike a CASE, keeps the NaN of the other argument.
        factors += [compute(of_pairs), ex.cast(ex.infix("<>", lowest, highest), "Float64")]
    ratio = ex.infix("/", covariance, ex.call("nullif", ex.infix("*", *factors), ex.number(0)))
    # Rounding can exceed 1. In DataFusion, NaN is greater than any number.
    magnitude = ex.call("abs", ratio)
    is_above_one = ex.all_of([ex.infix(">", magnitude, ex.number(1)), is_finite(ratio)])
    return ex.case(is_above_one, ex.call("signum", ratio), ratio)


# --- min and max ---


def _correct_min_max(call: Call, is_grouped: bool, compute: Compute, catalog: Catalog) -> Expr:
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
        return ex.cast(_correct_min_max(widened_call, is_grouped, compute, catalog), "Float16")
    if has_floats(data_type):
        catalog.faults.add(Fault.FLOATS)
        if is_grouped and pat.is_floating(data_type):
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
    best = compute(replace(call, args=(ex.unless_null([interval], length_and_interval),)))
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
