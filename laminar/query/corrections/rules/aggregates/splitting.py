"""Aggregates that cannot share one aggregation. Their input is still computed once.

DataFusion holds distinct values in the state of an aggregate, which no exchange can divide, and
several functions ignore DISTINCT. It also sorts the input of an aggregation in only one order.
Most cases become one pass (:mod:`.distinct_values`). In the others the input is stored, each kind
of aggregate reads it, and the results are joined.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from itertools import chain
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Call,
    Calls,
    Join,
    Project,
    Relation,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.aggregates.distinct_values import Values, in_one_pass, set_markers
from laminar.query.corrections.rules.windows.moments import MOMENTS

_COLLECTING: Final = ("array_agg", "string_agg")
_KEEPING_DISTINCT: Final = (*_COLLECTING, *rel.IDEMPOTENT)
"""The state of these is no larger than their result."""
_REGROUPED: Final = ("count", "sum", "avg")
"""DataFusion itself groups by their argument, if they are alone."""
_SMALL_STATE: Final = ("count", *rel.SUMS, *rel.IDEMPOTENT, *MOMENTS)
"""In one pass, each distinct value has an empty state of every other aggregate."""


def with_separate_aggregates(rows: Relation, catalog: Catalog) -> Relation:
    """A rule for each operator."""
    if not isinstance(rows, Aggregate):
        return rows
    distinct, plain, ordered = _classified(rows.calls)
    if not distinct and not ordered:
        return rows
    calls = tuple(chain.from_iterable(distinct.values()))
    if len(distinct) == 1 and not (plain or rows.sets):
        [(columns, condition)] = distinct
        if columns and condition == ex.TRUE:
            if not all(call.name in _REGROUPED and len(call.args) == 1 for _, call in calls):
                catalog.faults.add(Fault.DISTINCT_AGGREGATE)
            values_once = Aggregate(rows.input, (), tuple(dict.fromkeys((*rows.keys, *columns))))
            return replace(rows, input=values_once, calls=calls)
    catalog.faults.add(Fault.DISTINCT_AGGREGATE)
    if not rows.sets and all(_has_small_state(call, catalog) for _, call in plain):
        computed = in_one_pass(rows, distinct, plain, catalog)
        return _with_results(rows, computed, _results(calls + plain, computed))
    needed = {column for value in rows.expressions for column in value.columns}
    stored = [column for column in rows.input.columns if column in needed]
    rows = rows.over(rel.Stored(rows.input, rel.kept(stored)))
    others = [(own, replace(rows, calls=set_markers(rows) + own)) for own in ordered]
    if distinct:
        others.append((calls, in_one_pass(rows, distinct, (), catalog)))
    return _joined(rows, plain, others)


def _classified(calls: Calls) -> tuple[dict[Values, Calls], Calls, list[Calls]]:
    """The distinct calls by their values, the plain calls, and those of each further order."""
    distinct: dict[Values, Calls] = defaultdict(tuple)
    by_order: dict[object, Calls] = defaultdict(tuple)
    plain: Calls = ()
    for result, call in calls:
        if call.distinct and call.name not in _KEEPING_DISTINCT:
            values = (*call.args, *(key.value for key in call.order))
            columns = tuple(dict.fromkeys(value for value in values if isinstance(value, Column)))
            once = replace(call, distinct=False, condition=ex.TRUE)
            distinct[Values(columns, call.condition)] += ((result, once),)
        elif call.order and call.name in (*_COLLECTING, "nth_value"):
            by_order[call.order, call.distinct] += ((result, call),)
        else:
            plain += ((result, call),)
    first, *ordered = list(by_order.values()) or [()]
    return distinct, plain + first, ordered


def _has_small_state(call: Call, catalog: Catalog) -> bool:
    return call.name.startswith(_SMALL_STATE) and call.name not in catalog.user_functions


def _joined(rows: Aggregate, plain: Calls, others: list[tuple[Calls, Aggregate]]) -> Relation:
    """Each of ``others`` has the keys, the markers, and the results of its calls."""
    markers = set_markers(rows)
    joined: Relation = replace(rows, calls=plain + markers or (Call("count").named(),))
    keys = [*rows.keys, *(marker for marker, _ in markers)]
    results: dict[Column, Expr] = {}
    for calls, aggregate in others:
        other = rel.renamed(replace(aggregate, sets=tuple(dict.fromkeys(aggregate.sets))))
        joined = Join("left", joined, other, ex.same(keys, other.columns[: len(keys)]))
        results |= _results(calls, other)
    return _with_results(rows, joined, results)


def _results(calls: Calls, computed: Relation) -> dict[Column, Expr]:
    """The value of each call, from the last columns of ``computed``."""
    pairs = zip(calls, computed.columns[-len(calls) :], strict=True)
    return {result: call.or_empty(column) for (result, call), column in pairs}


def _with_results(rows: Aggregate, computed: Relation, results: dict[Column, Expr]) -> Project:
    return Project(
        computed, tuple((column, results.get(column, column)) for column in rows.columns)
    )
