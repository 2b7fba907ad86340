"""Passes the order of a view, CTE or subquery on to the limit or the result above it.

DataFusion drops an inner ``ORDER BY``, so ``SELECT name FROM (… ORDER BY amount) LIMIT 3`` would
give any three rows. It becomes ``SELECT name FROM (…) ORDER BY amount LIMIT 3``.
"""

from __future__ import annotations

from dataclasses import replace

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column
from laminar.query.corrections.algebra.relations import Filter, Key, Project, Relation, Sort, Window
from laminar.query.corrections.faults import Fault


def with_inherited_orders(root: Relation, catalog: Catalog, *, is_ordered: bool) -> Relation:
    """``is_ordered`` tells whether the query has an ``ORDER BY`` of its own."""
    is_limited = isinstance(root, Sort)
    if not (is_ordered or is_limited) and _path_to_sort(root)[1]:
        root = Sort(root)
    inherited: dict[Relation, tuple[Key, ...]] = {}
    passing: set[Relation] = set()
    for relation in rel.walk(root):
        if isinstance(relation, Sort) and not relation.keys:
            path, keys = _path_to_sort(relation.input)
            if keys:
                inherited |= dict.fromkeys([relation, *path], keys)
                passing.update(path)
    if not inherited:
        return root
    catalog.faults.add(Fault.INNER_ORDER)

    def with_keys(original: Relation, rows: Relation) -> Relation:
        keys = inherited.get(original)
        if keys and isinstance(rows, Project):
            columns = [key.value for key in keys if isinstance(key.value, Column)]
            missing = [column for column in columns if column not in rows.columns]
            return replace(rows, items=rows.items + rel.kept(missing))
        if keys and isinstance(rows, Sort):
            ordered = replace(rows, keys=keys)
            return ordered if original in passing else rel.selected(ordered, original.columns)
        return rows

    return rel.rebuilt(root, with_keys)


def _path_to_sort(rows: Relation) -> tuple[list[Relation], tuple[Key, ...]]:
    """The operators down to a sort that each keep its order, and its keys; none without a sort."""
    path: list[Relation] = []
    while isinstance(rows, Project | Filter | Window | Sort):
        if isinstance(rows, Sort) and rows.keys:
            return path, rows.keys
        path.append(rows)
        rows = rows.input
    return [], ()
