"""Protects *totals*: aggregations without keys, which return a row even for an empty input."""

from __future__ import annotations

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


def guard_totals(root: Relation, catalog: Catalog) -> Relation:
    """Keep all conditions from being pushed below a total, or below an empty grouping set.

    DataFusion pushes down a condition that has no columns, or whose columns turn out to be
    constants. If this condition is false, the query returns a count of 0 instead of no row::

        before: SELECT count(*) FROM t HAVING (SELECT max(k) FROM s) > 99
        after:  SELECT * FROM (SELECT count(*) FROM t LIMIT 1) WHERE (SELECT max(k) FROM s) > 99
    """
    below_conditions: set[Relation] = set()
    for relation in reversed(list(rel.walk(root))):
        if relation in below_conditions or isinstance(relation, Filter | Join):
            below_conditions.update(relation.inputs)

    # An aggregation is identified by its columns, which it keeps when its input is rebuilt.
    affected_outputs = {rows.columns for rows in below_conditions if _has_total(rows)}

    def add_barrier(rows: Relation) -> Relation:
        if not isinstance(rows, Aggregate) or rows.columns not in affected_outputs:
            return rows
        catalog.faults.add(Fault.TOTAL)
        if not rows.keys:
            return Sort(rows, limit=1)
        # A limit would gather all groups in one task. A join works too, because DataFusion pushes
        # a condition without columns to the join's left side.
        hidden = rel.renamed(behind_join(rows), map(unknown, rows.columns))
        return Project(hidden, tuple(zip(rows.columns, hidden.columns, strict=True)))

    return rel.transformed(root, add_barrier)


def _has_total(rows: Relation) -> bool:
    """Whether ``rows`` is a total, or an aggregation with an empty grouping set."""
    return isinstance(rows, Aggregate) and (not rows.keys or () in rows.sets)
