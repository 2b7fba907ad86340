"""Joins with a relation that uses the other side's columns, as joins without correlation.

The relation is computed once for each distinct value of those columns, their *domain*, and is
joined on them: see Neumann and Kemper, "Unnesting Arbitrary Queries" (2015). Where the relation
compares each of them with a value of its own, that value takes the place of the domain.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TypeAlias

import pyarrow as pa

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    Union,
    Window,
)
from laminar.query.corrections.faults import Fault

Pushed: TypeAlias = tuple[Relation, Sequence[Column]]
"""A relation without correlation, and its further columns for the domain."""


def decorrelated(join: Join, catalog: Catalog) -> Relation:
    """``join``, with the same columns."""
    left, right = join.left, join.right
    if right.free.isdisjoint(left.columns):
        return join
    if join.kind in ("right", "full"):
        raise QueryError(f"invalid query: a {join.kind} join cannot be LATERAL: use LEFT JOIN")
    if join.kind == "inner":
        return rel.selected(
            rel.filtered(lateral(left, right, catalog), [join.condition]), join.columns
        )
    if pulled := _pulled_up(right, set(left.columns)):
        rows, conditions, values = pulled
        if join.kind != "left":
            return Join(
                join.kind, left, rows, ex.all_of([*conditions, join.condition.replaced(values)])
            )
    catalog.faults.add(Fault.SUBQUERY)
    return rel.selected(
        _Domain(left, right, catalog).joined(join.kind, right, join.condition), join.columns
    )


def lateral(left: Relation, right: Relation, catalog: Catalog) -> Relation:
    """Each row of ``left`` with the rows of ``right`` for it. There may be further columns."""
    if right is rel.ONE_ROW:
        return left
    if right.free.isdisjoint(left.columns):
        return Join("inner", left, right)
    if isinstance(right, Project):
        return Project(lateral(left, right.input, catalog), rel.kept(left.columns) + right.items)
    if isinstance(right, Filter):
        return right.over(lateral(left, right.input, catalog))
    domain = _Domain(left, right, catalog)
    if isinstance(right, Aggregate) and not right.keys:
        return domain.with_aggregate(left, domain.columns, right)
    catalog.faults.add(Fault.SUBQUERY)
    return domain.joined("inner", right, ex.TRUE)


def _pulled_up(
    rows: Relation, outer: set[Column]
) -> tuple[Relation, list[Expr], dict[Expr, Expr]] | None:
    """The rows below the correlated conditions, these, and the values of the columns."""
    if rows.free.isdisjoint(outer):
        copy = rel.renamed(rows)  # the other side may read them too
        return copy, [], dict(zip(rows.columns, copy.columns, strict=True))
    if isinstance(rows, Filter) and rows.input.free.isdisjoint(outer):
        conditions = ex.conjuncts(rows.condition)
        own = [one for one in conditions if one.columns.isdisjoint(outer)]
        copy = rel.renamed(rel.filtered(rows.input, own))
        values: dict[Expr, Expr] = dict(zip(rows.columns, copy.columns, strict=True))
        return copy, [one.replaced(values) for one in conditions if one not in own], values
    if not isinstance(rows, Project | Filter):
        return None
    if any(one.has("RANDOM", "unnest", "unnest_outer") for one in rows.expressions):
        return None
    if (below := _pulled_up(rows.input, outer)) is None:
        return None
    found, conditions, values = below
    if isinstance(rows, Filter):
        return found, [*conditions, rows.condition.replaced(values)], values
    return found, conditions, {out: value.replaced(values) for out, value in rows.items}


class _Domain:
    def __init__(self, left: Relation, right: Relation, catalog: Catalog) -> None:
        self.columns = [column for column in left.columns if column in right.free]
        self._left, self._catalog = left, catalog
        self._rows: Relation | None = None

    def joined(self, kind: rel.JoinKind, right: Relation, condition: Expr) -> Relation:
        rows, keys = self._pushed(right)
        return Join(kind, self._left, rows, ex.all_of([self._match(self.columns, keys), condition]))

    def with_aggregate(self, left: Relation, keys: Sequence[Column], total: Aggregate) -> Relation:
        """An aggregation without keys has a row for each row of ``left``, also without a match."""
        rows, own = self._pushed(total.input)
        calls = tuple((out.renamed(), call) for out, call in self._inside(total, own).calls)
        joined = Join("left", left, Aggregate(rows, calls, tuple(own)), self._match(keys, own))
        pairs = zip(total.columns, calls, strict=True)
        results = tuple((out, call.or_empty(found)) for out, (found, call) in pairs)
        return Project(joined, rel.kept(left.columns) + results)

    def _match(self, left: Iterable[Column], right: Iterable[Column]) -> Expr:
        if self._rows is not None:
            return ex.same(left, right)
        return ex.all_of(ex.infix("=", *pair) for pair in zip(left, right, strict=True))

    def _values(self) -> Project:
        self._catalog.faults.add(Fault.SUBQUERY)
        self._rows = self._rows or Aggregate(self._left, (), tuple(self.columns))
        return rel.renamed(self._rows)

    def _inside(self, operator: rel.R, keys: Sequence[Column]) -> rel.R:
        others = dict(zip(self.columns, keys, strict=True))
        return operator.mapped(lambda value: value.replaced(others))

    def _pushed(self, rows: Relation) -> Pushed:
        if rows.free.isdisjoint(self.columns):
            values = self._values()
            return values if rows is rel.ONE_ROW else Join("inner", values, rows), values.columns
        if isinstance(rows, Filter) and (equated := self._equated(rows)):
            return equated
        if not isinstance(rows, Project | Filter):
            self._catalog.faults.add(Fault.SUBQUERY)
        if isinstance(rows, Join):
            return self._join(rows)
        if isinstance(rows, Union):
            return self._union(rows)
        if isinstance(rows, Aggregate) and not rows.keys:
            values = self._values()
            return self.with_aggregate(values, values.columns, rows), values.columns
        below, keys = self._pushed(rows.inputs[0])
        own = self._inside(rows, keys).over(below)
        if isinstance(own, Project):
            fresh = [key.renamed() for key in keys]
            return replace(own, items=(*own.items, *zip(fresh, keys, strict=True))), fresh
        return _per_value(own, keys), keys

    def _equated(self, rows: Filter) -> Pushed | None:
        if not rows.input.free.isdisjoint(self.columns):
            return None
        found: dict[Expr, Expr] = {}
        rest = []
        for condition in ex.conjuncts(rows.condition):
            pairs = [condition.args, condition.args[::-1]] if condition.op == "=" else []
            if pair := next(
                (it for it in pairs if it[0] not in found and self._stands_for(*it)), None
            ):
                found[pair[0]] = pair[1]
            else:
                rest.append(condition)
        if len(found) < len(self.columns):
            return None
        if any(not one.columns.isdisjoint(self.columns) for one in rest):
            self._catalog.faults.add(Fault.SUBQUERY)
        if not all(isinstance(value, Column) for value in found.values()):
            self._catalog.faults.add(Fault.SUBQUERY)
        present = [ex.postfix("IS NOT NULL", value) for value in found.values()]
        below = rel.filtered(rows.input, [*(one.replaced(found) for one in rest), *present])
        items = tuple((column.renamed(), found[column]) for column in self.columns)
        return Project(below, rel.kept(rows.columns) + items), [column for column, _ in items]

    def _stands_for(self, outer: Expr, inner: Expr) -> bool:
        if outer not in self.columns or not inner.columns.isdisjoint(self.columns):
            return False
        kinds = {self._catalog.type_of(outer), self._catalog.type_of(inner)}
        is_alike = len(kinds) == 1 or kinds <= {pa.string(), pa.string_view(), pa.large_string()}
        return is_alike and not inner.has("RANDOM")

    def _join(self, join: Join) -> Pushed:
        needs_left, needs_right = (not it.free.isdisjoint(self.columns) for it in join.inputs)
        if not needs_right and join.kind not in ("right", "full"):
            left, keys = self._pushed(join.left)
            return self._inside(join, keys).over(left, join.right), keys
        if not needs_left and join.kind in ("inner", "right"):
            right, keys = self._pushed(join.right)
            return self._inside(join, keys).over(join.left, right), keys
        (left, first), (right, second) = map(self._pushed, join.inputs)
        condition = ex.all_of([ex.same(first, second), self._inside(join, first).condition])
        joined = Join(join.kind, left, right, condition)
        if join.kind != "full":
            return joined, second if join.kind == "right" else first
        return rel.extended(
            joined, (ex.call("coalesce", *it) for it in zip(first, second, strict=True))
        )

    def _union(self, union: Union) -> Pushed:
        if union.work_table:
            raise QueryError(
                "invalid query: a recursive CTE cannot use the columns of an enclosing query: "
                "make them columns of the CTE, and join with it"
            )
        pushed = [(self._pushed(branch), branch.columns) for branch in union.branches]
        branches = [rel.selected(rows, [*columns, *keys]) for (rows, keys), columns in pushed]
        keys = [column.renamed() for column in self.columns]
        return Union(tuple(branches), (*union.columns, *keys)), keys


def _per_value(rows: Relation, keys: Sequence[Column]) -> Relation:
    """An operator whose input has the columns ``keys``, applied to each of their values."""
    if isinstance(rows, Window):
        calls = ((out, replace(it, partition=(*keys, *it.partition))) for out, it in rows.calls)
        return replace(rows, calls=tuple(calls))
    if isinstance(rows, Aggregate):
        if () in rows.sets:
            raise QueryError(
                "invalid query: a correlated subquery cannot have an empty grouping set: "
                "compute the total in another subquery"
            )
        return replace(rows, keys=(*keys, *rows.keys), sets=tuple((*keys, *it) for it in rows.sets))
    if not isinstance(rows, Sort):
        return rows
    if not rows.drops_rows:
        return rows.input
    numbered, number = rel.numbered(rows.input, keys, rows.keys)
    bounds = [ex.infix(">", number, ex.number(rows.offset))]
    if rows.limit is not None:
        bounds.append(ex.infix("<=", number, ex.number(rows.offset + rows.limit)))
    return rel.filtered(numbered, bounds)
