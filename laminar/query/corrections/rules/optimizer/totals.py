"""Aggregations without keys."""

from __future__ import annotations

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import behind_join, unknown


def with_own_statistics(rows: Relation, catalog: Catalog) -> Relation:
    """With ``FILTER``, it would get the results that statistics give for an aggregation below."""
    if not isinstance(rows, Aggregate) or rows.keys:
        return rows
    below = (it for it in rel.walk(rows.input) if isinstance(it, Aggregate) and not it.keys)
    if all(call.condition == ex.TRUE for _, call in rows.calls) or not any(below):
        return rows
    catalog.faults.add(Fault.AGGREGATE)
    return rows.over(behind_join(rows.input))


def with_guarded_totals(root: Relation, catalog: Catalog) -> Relation:
    """A rule for the whole query. Each emits a row even for no input, so no condition may pass it.

    DataFusion pushes one below it that has no columns, or whose columns turn out to be constants.
    """
    filtered: set[Relation] = set()
    for relation in reversed(list(rel.walk(root))):
        if relation in filtered or isinstance(relation, Filter | Join):
            filtered.update(relation.inputs)
    totals = {
        it.columns
        for it in filtered
        if isinstance(it, Aggregate) and (not it.keys or () in it.sets)
    }

    def guarded(rows: Relation) -> Relation:
        if not isinstance(rows, Aggregate) or rows.columns not in totals:
            return rows
        catalog.faults.add(Fault.TOTAL)
        if not rows.keys:
            return Sort(rows, limit=1)
        # A limit would gather the groups. Such a condition goes to the left side of a join.
        hidden = rel.renamed(behind_join(rows), map(unknown, rows.columns))
        return Project(hidden, tuple(zip(rows.columns, hidden.columns, strict=True)))

    return rel.transformed(root, guarded)
