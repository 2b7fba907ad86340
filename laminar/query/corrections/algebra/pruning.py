"""Column pruning: removes the columns that a query does not use from its plan.

Tables can have thousands of columns. Without pruning, every rule would visit them in every
operator, and DataFusion would plan them in every CTE.

A pass from the root down finds the used columns, and a pass from the leaves up drops the others.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from itertools import compress

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.expressions import Column, columns_in
from laminar.query.corrections.algebra.relations import Join, Project, Relation, Source, Union


def prune_columns(root: Relation) -> Relation:
    """Drop the unused columns of a plan's sources, projections and unions.

    A computed column stays even if it is unused, so that DataFusion reports an invalid expression.
    """
    used_columns = _find_used_columns(root)

    def drop_unused_columns(original: Relation, rows: Relation) -> Relation:
        used = used_columns[original]
        if used.issuperset(rows.columns):
            return rows
        is_used = [column in used for column in rows.columns]
        if isinstance(rows, Source):
            return replace(rows, fields=tuple(compress(rows.fields, is_used)))
        if isinstance(rows, Project):
            return replace(rows, items=tuple(compress(rows.items, is_used)))
        if isinstance(rows, Union):
            branches = []
            for original_branch, branch in zip(original.inputs, rows.inputs, strict=True):
                # The branch is already pruned, so only the original has the union's positions.
                columns = list(compress(original_branch.columns, is_used))
                branches.append(rel.selected(branch, columns))
            return Union(tuple(branches), tuple(compress(rows.columns, is_used)))
        return rows

    return rel.rebuilt(root, drop_unused_columns)


def _find_used_columns(root: Relation) -> dict[Relation, set[Column]]:
    """Map each relation to the columns that the operators above it use."""
    used_columns: dict[Relation, set[Column]] = defaultdict(set)
    used_columns[root] = set(root.columns)
    parents_first = reversed(list(rel.walk(root)))
    for relation in parents_first:
        if isinstance(relation, Union):
            _mark_branch_columns(relation, used_columns)
            continue
        used = used_columns[relation]
        if isinstance(relation, Project):
            computed = [column for column, value in relation.items if value.op != "COLUMN"]
            used.update(computed)
        required = _required_input_columns(relation, used)
        for child in relation.inputs:
            used_columns[child] |= required
        subqueries = relation.below[len(relation.inputs) :]
        for subquery in subqueries:
            used_columns[subquery].update(subquery.columns)
    return used_columns


def _mark_branch_columns(union: Union, used_columns: dict[Relation, set[Column]]) -> None:
    """Mark the positions that are used in a union's output as used in each of its branches."""
    used = used_columns[union]
    if union.work_table is not None:  # the next iteration can read any column
        used.update(union.columns)
        used_columns[union.work_table].update(union.work_table.columns)
    is_used = [column in used for column in union.columns]
    for branch in union.branches:
        used_columns[branch].update(compress(branch.columns, is_used))


def _required_input_columns(relation: Relation, used: set[Column]) -> set[Column]:
    """Return the columns that an operator needs from its inputs to produce those in ``used``."""
    if isinstance(relation, Project):
        return columns_in(value for column, value in relation.items if column in used)
    required = used | columns_in(relation.expressions)
    if isinstance(relation, Join):
        # A lateral right side reads columns of the left side.
        required |= relation.right.outer_references
    return required
