"""Replaces a lateral join, whose right side uses columns of its left side, with ordinary joins.

The columns of the left side are the *outer columns*. If only the topmost filters and projections
of the right side use them, those operators move up, into the join's condition or above the join::

    before: t WHERE EXISTS (SELECT * FROM s WHERE s.k = t.k AND s.x > 0)
    after:  t LEFT SEMI JOIN (SELECT * FROM s WHERE s.x > 0) s ON s.k = t.k

DataFusion gets such a simple case right, so no fault is recorded for it. All other cases are
passed to :mod:`.domain`.
"""

from __future__ import annotations

from typing import NamedTuple

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, Filter, Join, Project, Relation
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.subqueries.domain import Domain


class _PulledUp(NamedTuple):
    """A relation, taken apart into uncorrelated rows and the expressions that apply to them."""

    rows: Relation
    conditions: list[Expr]
    """The conditions that a join with ``rows`` must apply."""
    definitions: dict[Expr, Expr]
    """An expression for each column of the original relation."""


def decorrelate(join: Join, catalog: Catalog) -> Relation:
    """Return a relation with the rows and columns of ``join``, but without a lateral join."""
    left, right = join.inputs
    if right.outer_references.isdisjoint(left.columns):
        return join
    if join.kind in ("right", "full"):
        raise QueryError(f"invalid query: a {join.kind} join cannot be LATERAL: use LEFT JOIN")
    if join.kind == "inner":
        pairs = join_laterally(left, right, catalog)
        return rel.selected(rel.filtered(pairs, [join.condition]), join.columns)

    pulled_up = _pull_up_correlation(right, set(left.columns))
    if pulled_up is not None and join.kind in ("semi", "anti"):
        conditions = [*pulled_up.conditions, join.condition.replaced(pulled_up.definitions)]
        return Join(join.kind, left, pulled_up.rows, ex.all_of(conditions))

    catalog.faults.add(Fault.SUBQUERY)
    joined = Domain(left, right, catalog).join(join.kind, right, join.condition)
    return rel.selected(joined, join.columns)


def join_laterally(left: Relation, right: Relation, catalog: Catalog) -> Relation:
    """Return ``left CROSS JOIN LATERAL right``, decorrelated and possibly with extra columns."""
    if right is rel.ONE_ROW:
        return left
    if right.outer_references.isdisjoint(left.columns):
        return Join("inner", left, right)
    if isinstance(right, Project):
        joined = join_laterally(left, right.input, catalog)
        return Project(joined, rel.passthrough_items(left.columns) + right.items)
    if isinstance(right, Filter):
        return right.with_inputs(join_laterally(left, right.input, catalog))

    domain = Domain(left, right, catalog)
    if isinstance(right, Aggregate) and not right.keys:
        return domain.join_total(left, domain.outer_columns, right)
    catalog.faults.add(Fault.SUBQUERY)
    return domain.join("inner", right, ex.TRUE)


def _pull_up_correlation(rows: Relation, outer_columns: set[Column]) -> _PulledUp | None:
    """Separate the uses of outer columns from ``rows``; None if an operator prevents that."""
    if rows.outer_references.isdisjoint(outer_columns):
        return _copy_uncorrelated(rows, [])
    if isinstance(rows, Filter) and rows.input.outer_references.isdisjoint(outer_columns):
        local_conditions = []
        correlated_conditions = []
        for condition in ex.conjuncts(rows.condition):
            if condition.columns.isdisjoint(outer_columns):
                local_conditions.append(condition)
            else:
                correlated_conditions.append(condition)
        return _copy_uncorrelated(rel.filtered(rows.input, local_conditions), correlated_conditions)

    if not isinstance(rows, Project | Filter):
        return None
    if any(expression.has("RANDOM", "unnest", "unnest_outer") for expression in rows.expressions):
        return None
    below = _pull_up_correlation(rows.input, outer_columns)
    if below is None:
        return None
    if isinstance(rows, Filter):
        condition = rows.condition.replaced(below.definitions)
        return below._replace(conditions=[*below.conditions, condition])
    definitions: dict[Expr, Expr] = {}
    for output, value in rows.items:
        definitions[output] = value.replaced(below.definitions)
    return below._replace(definitions=definitions)


def _copy_uncorrelated(rows: Relation, conditions: list[Expr]) -> _PulledUp:
    """Give ``rows`` new columns, because the other side of the join may read the same relation."""
    copy = rel.renamed(rows)
    definitions: dict[Expr, Expr] = dict(zip(rows.columns, copy.columns, strict=True))
    copied_conditions = [condition.replaced(definitions) for condition in conditions]
    return _PulledUp(copy, copied_conditions, definitions)
