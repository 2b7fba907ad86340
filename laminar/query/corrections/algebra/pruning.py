"""Removes the columns that a query does not use.

Tables can have thousands of columns. Without this, every rule would visit them in every operator,
and DataFusion would plan them in every CTE.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from itertools import compress

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.expressions import Column
from laminar.query.corrections.algebra.relations import Join, Project, Relation, Source, Union


def pruned(root: Relation) -> Relation:
    """Computed columns stay, so that DataFusion reports an invalid one."""
    used_columns = _used_columns(root)

    def narrowed(original: Relation, rows: Relation) -> Relation:
        used = used_columns[original]
        if used.issuperset(rows.columns):
            return rows
        is_used = [column in used for column in rows.columns]
        if isinstance(rows, Source):
            return replace(rows, fields=tuple(compress(rows.fields, is_used)))
        if isinstance(rows, Project):
            return replace(rows, items=tuple(compress(rows.items, is_used)))
        if isinstance(rows, Union):
            branches = (
                rel.selected(branch, list(compress(before.columns, is_used)))
                for before, branch in zip(original.inputs, rows.inputs, strict=True)
            )
            return Union(tuple(branches), tuple(compress(rows.columns, is_used)))
        return rows

    return rel.rebuilt(root, narrowed)


def _used_columns(root: Relation) -> dict[Relation, set[Column]]:
    """For each relation, the columns that the operators above it use."""
    used_columns: dict[Relation, set[Column]] = defaultdict(set, {root: set(root.columns)})
    for relation in reversed(list(rel.walk(root))):
        used = used_columns[relation]
        if isinstance(relation, Union):
            if relation.work_table:
                used.update(relation.columns)
                used_columns[relation.work_table].update(relation.work_table.columns)
            is_used = [column in used for column in relation.columns]
            for branch in relation.branches:
                used_columns[branch].update(compress(branch.columns, is_used))
            continue
        needed, values = set(used), relation.expressions
        if isinstance(relation, Project):
            used.update(column for column, value in relation.items if value.op != "COLUMN")
            needed, values = set(), [value for column, value in relation.items if column in used]
        needed.update(*(value.columns for value in values))
        if isinstance(relation, Join):
            needed |= relation.right.free
        for below in relation.inputs:
            used_columns[below] |= needed
        for subquery in relation.below[len(relation.inputs) :]:
            used_columns[subquery].update(subquery.columns)
    return used_columns
