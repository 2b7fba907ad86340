"""Aggregates that cannot share one aggregation get their own, and the results are joined.

DataFusion holds distinct values in the state of an aggregate, which no exchange can divide, and
several functions ignore DISTINCT. It also sorts the input of an aggregation in only one order.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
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

_COLLECTING: Final = ("array_agg", "string_agg")
_KEEPING_DISTINCT: Final = (*_COLLECTING, "min", "max", "bool_and", "bool_or", "bit_and", "bit_or")
"""The state of these is no larger than their result."""
_REGROUPED: Final = ("count", "sum", "avg")
"""DataFusion itself groups by their argument, if they are alone."""


def with_separate_aggregates(rows: Relation, catalog: Catalog) -> Relation:
    """A rule for each operator."""
    if not isinstance(rows, Aggregate):
        return rows
    by_values: dict[tuple[tuple[Column, ...], Expr], Calls] = defaultdict(tuple)
    by_order: dict[object, Calls] = defaultdict(tuple)
    plain: Calls = ()
    for out, call in rows.calls:
        if call.distinct and call.name not in _KEEPING_DISTINCT:
            values = (*call.args, *(key.value for key in call.order))
            columns = tuple(dict.fromkeys(it for it in values if isinstance(it, Column)))
            once = replace(call, distinct=False, condition=ex.TRUE)
            by_values[columns, call.condition] += ((out, once),)
        elif call.order and call.name in (*_COLLECTING, "nth_value"):
            by_order[call.order, call.distinct] += ((out, call),)
        else:
            plain += ((out, call),)
    first, *ordered = list(by_order.values()) or [()]
    plain += first
    if not by_values and not ordered:
        return rows
    (columns, condition), calls = next(iter(by_values.items()), (((), ex.FALSE), ()))
    is_alone = len(calls) == len(rows.calls) and not rows.sets and condition == ex.TRUE and columns
    if not (is_alone and all(call.name in _REGROUPED for _, call in calls)):
        catalog.faults.add(Fault.DISTINCT_AGGREGATE)
    if is_alone:
        values_once = Aggregate(rows.input, (), tuple(dict.fromkeys((*rows.keys, *columns))))
        return replace(rows, input=values_once, calls=calls)
    others = [(own, _of_values(rows, *key, own)) for key, own in by_values.items()]
    others += [(own, replace(rows, calls=_markers(rows) + own)) for own in ordered]
    return _joined(rows, plain, others)


def _joined(rows: Aggregate, plain: Calls, others: list[tuple[Calls, Aggregate]]) -> Relation:
    """Each of ``others`` has the keys, the markers, and the results of its calls."""
    markers = _markers(rows)
    joined: Relation = replace(rows, calls=plain + markers or (Call("count").named(),))
    keys = [*rows.keys, *(out for out, _ in markers)]
    results: dict[Column, Expr] = {}
    for calls, aggregate in others:
        other = rel.renamed(replace(aggregate, sets=tuple(dict.fromkeys(aggregate.sets))))
        joined = Join("left", joined, other, ex.same(keys, other.columns[: len(keys)]))
        found = zip(calls, other.columns[len(keys) :], strict=True)
        results |= {out: call.or_empty(column) for (out, call), column in found}
    return Project(joined, tuple((out, results.get(out, out)) for out in rows.columns))


def _markers(rows: Aggregate) -> Calls:
    """Calls that tell the grouping sets apart."""
    return tuple(Call("grouping", (key,)).named() for key in rows.keys if rows.sets)


def _of_values(
    rows: Aggregate, columns: tuple[Column, ...], condition: Expr, calls: Calls
) -> Aggregate:
    # A key is null in the sets that omit it, so the values need columns of their own.
    copies: dict[Expr, Column] = {it: rel.column_for(it) for it in columns or (ex.TRUE,)}
    items = tuple((copy, value) for value, copy in copies.items())
    source = Project(rel.filtered(rows.input, [condition]), rel.kept(rows.keys) + items)
    values, markers = tuple(copies.values()), _markers(rows)
    sets = tuple((*keys, *values) for keys in dict.fromkeys(rows.sets))
    once = Aggregate(source, markers, (*rows.keys, *values), sets)
    own = tuple((out.renamed(), it.mapped(lambda arg: copies.get(arg, arg))) for out, it in calls)
    return Aggregate(once, own, (*rows.keys, *(out for out, _ in markers)))
