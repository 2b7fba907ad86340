"""Separates the aggregates that cannot share one aggregation, and still computes their input once.

DataFusion has three problems with such aggregates:

- It holds distinct values in the state of an aggregate, which no exchange can divide.
- Several functions ignore ``DISTINCT``. For the values 1, 1 and 2,
  ``SELECT regr_count(DISTINCT a, a), count(*)`` counts 3 distinct values instead of 2.
- It sorts the input of an aggregation in only one order, so it fails for
  ``string_agg(s, '' ORDER BY a), string_agg(s, '' ORDER BY b)``.

The first of these plans that applies is used:

1. If all calls read the same distinct values, the input is deduplicated first.
2. Most other cases become one pass over tagged rows; see :mod:`.distinct_values`.
3. Otherwise the input is stored, each kind of aggregate reads it, and the results are joined.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import IDEMPOTENT, SUMS, Call, Calls, Key
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, Join, Relation
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.aggregates.distinct_values import (
    DistinctInput,
    aggregate_in_one_pass,
    grouping_set_markers,
)
from laminar.query.corrections.rules.windows.moments import MOMENT_PREFIXES

_COLLECTING: Final = ("array_agg", "string_agg")
_NEEDING_SORTED_INPUT: Final = (*_COLLECTING, "nth_value")
_KEEPING_DISTINCT: Final = (*_COLLECTING, *IDEMPOTENT)
"""Aggregates that keep their ``DISTINCT``, because their state is no larger than their result."""
_DEDUPLICATED_BY_DATAFUSION: Final = ("count", "sum", "avg")
"""Aggregates by whose distinct argument DataFusion groups by itself, if there are no others."""
_SMALL_STATE_PREFIXES: Final = ("count", *SUMS, *IDEMPOTENT, *MOMENT_PREFIXES)
"""Plain aggregates that can join the one pass, where each distinct value has a state of each."""


class _CallGroups(NamedTuple):
    """The calls of an aggregation, grouped by the input that they need."""

    distinct: dict[DistinctInput, Calls]
    """The ``DISTINCT`` calls, with ``DISTINCT`` and ``FILTER`` removed."""
    plain: Calls
    """The calls that need no order, and the calls that need the first order."""
    further_orders: list[Calls]
    """The calls of each other order."""

    @property
    def all_distinct(self) -> Calls:
        return tuple(chain.from_iterable(self.distinct.values()))


def split_aggregates(rows: Relation, catalog: Catalog) -> Relation:
    """Replace an aggregation that has ``DISTINCT`` calls, or calls with different orders."""
    if not isinstance(rows, Aggregate):
        return rows
    groups = _group_calls(rows.calls)
    if not groups.distinct and not groups.further_orders:
        return rows

    if len(groups.distinct) == 1 and not groups.plain and not rows.sets:
        [distinct_input] = groups.distinct
        if distinct_input.columns and distinct_input.condition == ex.TRUE:
            return _deduplicate_first(rows, distinct_input, groups.all_distinct, catalog)

    catalog.faults.add(Fault.DISTINCT_AGGREGATE)
    # If there are further orders, the plain calls include the first order, whose state is large.
    if not rows.sets and all(_has_small_state(call, catalog) for _, call in groups.plain):
        one_pass = aggregate_in_one_pass(rows, groups.distinct, groups.plain, catalog)
        results = _call_results(groups.all_distinct + groups.plain, one_pass)
        return rel.projected(one_pass, rows.columns, results)
    return _aggregate_separately(rows, groups, catalog)


def _group_calls(calls: Calls) -> _CallGroups:
    distinct: dict[DistinctInput, Calls] = defaultdict(tuple)
    by_order: dict[tuple[tuple[Key, ...], bool], Calls] = defaultdict(tuple)
    plain: Calls = ()
    for output, call in calls:
        if call.distinct and call.name not in _KEEPING_DISTINCT:
            bare_call = replace(call, distinct=False, condition=ex.TRUE)
            distinct[_distinct_input(call)] += ((output, bare_call),)
        elif call.order and call.name in _NEEDING_SORTED_INPUT:
            by_order[call.order, call.distinct] += ((output, call),)
        else:
            plain += ((output, call),)
    ordered = list(by_order.values())
    if ordered:
        plain += ordered[0]
    return _CallGroups(distinct, plain, further_orders=ordered[1:])


def _distinct_input(call: Call) -> DistinctInput:
    sort_values = [key.value for key in call.order]
    columns = [value for value in (*call.args, *sort_values) if isinstance(value, Column)]
    return DistinctInput(tuple(dict.fromkeys(columns)), call.condition)


def _has_small_state(call: Call, catalog: Catalog) -> bool:
    return call.name.startswith(_SMALL_STATE_PREFIXES) and call.name not in catalog.user_functions


def _deduplicate_first(
    aggregate: Aggregate, distinct_input: DistinctInput, calls: Calls, catalog: Catalog
) -> Aggregate:
    """Compute ``calls`` over the distinct rows of the input.

    ::

        before: SELECT k, median(DISTINCT a) FROM t GROUP BY k
        after:  SELECT k, median(a) FROM (SELECT DISTINCT k, a FROM t) GROUP BY k
    """
    for _, call in calls:
        if call.name not in _DEDUPLICATED_BY_DATAFUSION or len(call.args) != 1:
            catalog.faults.add(Fault.DISTINCT_AGGREGATE)
    keys = tuple(dict.fromkeys((*aggregate.keys, *distinct_input.columns)))
    return replace(aggregate, input=Aggregate(aggregate.input, keys=keys), calls=calls)


def _aggregate_separately(aggregate: Aggregate, groups: _CallGroups, catalog: Catalog) -> Relation:
    """Store the input, aggregate it once for each kind of call, and join the results.

    ::

        before: SELECT k, array_agg(s ORDER BY a), array_agg(s ORDER BY b) FROM t GROUP BY k
        after:  SELECT x.k, by_a, by_b
                FROM (SELECT k, array_agg(s ORDER BY a) AS by_a FROM stored GROUP BY k) x
                LEFT JOIN (SELECT k, array_agg(s ORDER BY b) AS by_b FROM stored GROUP BY k) y
                ON x.k IS NOT DISTINCT FROM y.k
    """
    aggregate = _store_input(aggregate)
    # The columns of a part are the keys, the markers, and the results of its calls.
    parts: list[tuple[Calls, Aggregate]] = []
    for calls in groups.further_orders:
        parts.append((calls, replace(aggregate, calls=grouping_set_markers(aggregate) + calls)))
    if groups.distinct:
        one_pass = aggregate_in_one_pass(aggregate, groups.distinct, (), catalog)
        parts.append((groups.all_distinct, one_pass))

    markers = grouping_set_markers(aggregate)
    left_calls = groups.plain + markers
    if not left_calls:
        left_calls = (Call("count").with_result_column(),)
    joined: Relation = replace(aggregate, calls=left_calls)
    left_keys = list(aggregate.keys) + [column for column, _ in markers]

    results: dict[Column, Expr] = {}
    for calls, part in parts:
        unique_sets = tuple(dict.fromkeys(part.sets))  # a repeated set would match twice
        right = rel.renamed(replace(part, sets=unique_sets))
        right_keys = right.columns[: len(left_keys)]
        joined = Join("left", joined, right, ex.null_safe_equal(left_keys, right_keys))
        results |= _call_results(calls, right)
    return rel.projected(joined, aggregate.columns, results)


def _store_input(aggregate: Aggregate) -> Aggregate:
    """Return ``aggregate`` over a stored copy of the input columns that it uses."""
    used_columns = ex.columns_in(aggregate.expressions)
    stored_columns = [column for column in aggregate.input.columns if column in used_columns]
    return aggregate.with_inputs(rel.Stored(aggregate.input, rel.passthrough_items(stored_columns)))


def _call_results(calls: Calls, computed: Relation) -> dict[Column, Expr]:
    """Map the output of each call to its value, given that ``computed`` ends with these calls."""
    result_columns = computed.columns[-len(calls) :]
    results = {}
    for (output, call), column in zip(calls, result_columns, strict=True):
        results[output] = call.or_empty(column)
    return results
