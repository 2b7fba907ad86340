"""Replaces aggregate and window calls whose results are wrong with expressions of other calls.

A correction gets a ``compute`` function, which adds a call to the operator and returns the column
of its result. The correction returns an expression of such columns, which a projection above the
operator evaluates.
"""

from __future__ import annotations

from dataclasses import replace

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Compute, without_repetitions
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, CallOperator, Relation
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.aggregates.min_max import correct_min_max
from laminar.query.corrections.rules.aggregates.percentiles import correct_percentile, fraction_of
from laminar.query.corrections.rules.equality.canonical import canonical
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

    def compute(call: Call) -> Expr:
        column, _ = call.with_result_column()
        return column_by_call.setdefault(call, column)

    is_grouped = isinstance(rows, Aggregate) and bool(rows.keys)
    results = {}
    for output, call in rows.calls:
        results[output] = _correct_call(call, is_grouped, compute, catalog)
    is_unchanged = all(results[output] == column_by_call.get(call) for output, call in rows.calls)
    if is_unchanged:
        return rows

    needed_calls = [(column, call) for call, column in column_by_call.items()]
    input_rows, calls = rel.with_arguments(rows.input, needed_calls)
    return rel.projected(replace(rows, input=input_rows, calls=calls), rows.columns, results)


def _correct_call(call: Call, is_grouped: bool, compute: Compute, catalog: Catalog) -> Expr:
    """Return an expression for the correct result of ``call``."""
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
        return correct_min_max(call, is_grouped, compute, catalog)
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
