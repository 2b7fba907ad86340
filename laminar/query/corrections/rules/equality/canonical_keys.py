"""Makes sorts, groups and windows use the :mod:`.canonical` forms of their keys.

This affects floats and intervals, and also lists and structs that contain floats.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, CallOperator, Relation, Sort
from laminar.query.corrections.rules.equality.canonical import canonical, has_floats

_COMPARING_AGGREGATES: Final = ("median", "approx_distinct", "percentile_cont", "quantile_cont")
"""Aggregates that compare the values of their first argument even without ``DISTINCT``."""


def canonicalize_keys(rows: Relation, catalog: Catalog) -> Relation:
    """Sort, group and partition floats and intervals by value.

    DataFusion sorts a NaN with a sign bit first, and other NaNs last::

        before: ORDER BY x
        after:  ORDER BY canonical(x)

    DataFusion also makes two groups of the intervals ``1 day`` and ``24 hours``::

        before: SELECT x, count(*) FROM t GROUP BY x
        after:  SELECT first_value(x), count(*) FROM t GROUP BY canonical(x)
    """
    if isinstance(rows, Sort):
        return rel.resorted(rows, [canonical(key.value, catalog) for key in rows.keys])
    if not isinstance(rows, CallOperator):
        return rows
    canonical_calls = [(output, _canonicalize_call(call, catalog)) for output, call in rows.calls]
    corrected: Relation = rel.with_calls(rows, canonical_calls)
    if isinstance(corrected, Aggregate):
        corrected = _canonicalize_group_keys(corrected, catalog)
    return rel.selected(corrected, rows.columns)


def _canonicalize_call(call: Call, catalog: Catalog) -> Call:
    """Correct the ``PARTITION BY`` and ``ORDER BY`` of a call, and an argument that it compares."""
    arguments = list(call.args)
    compares_argument = call.distinct or call.name in _COMPARING_AGGREGATES
    if compares_argument and arguments and not arguments[0].is_constant:
        convert = canonical if call.name == "count" else _canonical_if_float
        arguments[0] = convert(arguments[0], catalog)

    partition = tuple(canonical(key, catalog) for key in call.partition)

    # Sort keys can also serve as values: of the aggregate, or of the bounds of the frame.
    is_distinct_aggregate = call.distinct and call.frame is None
    keys_are_values = call.within_group or call.has_range_offset or is_distinct_aggregate
    convert = _canonical_if_float if keys_are_values else canonical
    order = tuple(key._replace(value=convert(key.value, catalog)) for key in call.order)
    return replace(call, args=tuple(arguments), order=order, partition=partition)


def _canonical_if_float(value: Expr, catalog: Catalog) -> Expr:
    """Return the canonical form only for floats, whose values that form keeps."""
    if has_floats(catalog.type_of(value)):
        return canonical(value, catalog)
    return value


def _canonicalize_group_keys(aggregate: Aggregate, catalog: Catalog) -> Relation:
    canonical_values = [canonical(key, catalog) for key in aggregate.keys]
    regrouped, new_keys = rel.regrouped(aggregate, canonical_values)
    if all(key is new_key for key, new_key in new_keys.items()):
        return aggregate

    calls = list(regrouped.calls)
    results: dict[Column, Expr] = dict(new_keys)
    for key in aggregate.keys:
        if catalog.type_of(new_keys[key]) == catalog.type_of(key):
            continue
        # The result needs the original type, so any member represents the group. The CASE keeps
        # the key null in the grouping sets that omit it.
        member, member_call = Call("first_value", (key,)).with_result_column()
        calls.append((member, member_call))
        results[key] = ex.unless_null([new_keys[key]], member) if aggregate.sets else member
    return rel.projected(replace(regrouped, calls=tuple(calls)), aggregate.columns, results)
