"""Replaces a lateral join, whose right side uses columns of its left side, with ordinary joins.

The columns of the left side are the *outer columns*. If only the topmost filters and projections
of the right side use them, those operators move up, into the join's condition or above the join::

    before: t WHERE EXISTS (SELECT * FROM s WHERE s.k = t.k AND s.x > 0)
    after:  t LEFT SEMI JOIN (SELECT * FROM s WHERE s.x > 0) s ON s.k = t.k

DataFusion gets such a simple case right, so no fault is recorded for it.

Any other subquery is computed at once for all distinct values of the outer columns, their *domain*.
A join with the domain is pushed down through the subquery until nothing below it is correlated.
Each operator on the way treats the domain's columns as further keys. See Neumann and Kemper,
"Unnesting Arbitrary Queries" (2015). DataFusion cannot plan this query::

    before: SELECT (SELECT max(x) FROM s WHERE s.k < t.k) FROM t
    after:  SELECT m FROM t LEFT JOIN (
                SELECT d.k, max(x) AS m FROM (SELECT DISTINCT k FROM t) d, s
                WHERE s.k < d.k GROUP BY d.k
            ) r ON t.k IS NOT DISTINCT FROM r.k

If the subquery equates each outer column with a value of its own, as in ``s.k = t.k``, those values
take the place of the domain, which is then not computed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from laminar.errors import QueryError
from laminar.io.nested import is_text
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
    joined = _Domain(left, right, catalog).join(join.kind, right, join.condition)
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

    domain = _Domain(left, right, catalog)
    if isinstance(right, Aggregate) and not right.keys:
        return domain.join_total(left, domain.outer_columns, right)
    catalog.faults.add(Fault.SUBQUERY)
    return domain.join("inner", right, ex.TRUE)


def _pull_up_correlation(rows: Relation, outer_columns: set[Column]) -> _PulledUp | None:
    """Separate the uses of outer columns from ``rows``; None if an operator prevents that."""
    if rows.outer_references.isdisjoint(outer_columns):
        return _copy_uncorrelated(rows, [])
    if isinstance(rows, Filter) and rows.input.outer_references.isdisjoint(outer_columns):
        parts = ex.conjuncts(rows.condition)
        local = [part for part in parts if part.columns.isdisjoint(outer_columns)]
        correlated = [part for part in parts if part not in local]
        return _copy_uncorrelated(rel.filtered(rows.input, local), correlated)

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


class _Decorrelated(NamedTuple):
    """The rows of a correlated relation for all values of the domain."""

    rows: Relation
    keys: Sequence[Column]
    """The added columns that say which value a row belongs to; one for each outer column."""


class _Domain:
    """The values of those columns of ``left`` that the correlated relation ``right`` uses."""

    def __init__(self, left: Relation, right: Relation, catalog: Catalog) -> None:
        self.outer_columns = [column for column in left.columns if column in right.outer_references]
        self._left = left
        self._catalog = catalog
        self._distinct_values: Relation | None = None
        """The domain as a relation; None until some part of the subquery needs it."""

    def join(self, kind: rel.JoinKind, right: Relation, condition: Expr) -> Relation:
        """Join the left side with the decorrelated form of ``right``."""
        right_rows, right_keys = self._push_down(right)
        keys_match = self._match_keys(self.outer_columns, right_keys)
        return Join(kind, self._left, right_rows, ex.all_of([keys_match, condition]))

    def join_total(self, left: Relation, left_keys: Sequence[Column], total: Aggregate) -> Relation:
        """Append the results of ``total``, a correlated aggregation without keys, to ``left``.

        Such an aggregation has a row even for no input. DataFusion can lose that row, so that
        ``0 IN (SELECT count(*) ...)`` is never true::

            before: SELECT (SELECT count(*) FROM s WHERE s.k = t.k) FROM t
            after:  SELECT coalesce(n, 0)
                    FROM t LEFT JOIN (SELECT k, count(*) AS n FROM s GROUP BY k) r ON t.k = r.k
        """
        input_rows, keys = self._push_down(total.input)
        calls = []
        items = list(rel.passthrough_items(left.columns))
        for output, call in self._replace_outer_columns(total, keys).calls:
            group_result = output.renamed()
            calls.append((group_result, call))
            items.append((output, call.or_empty(group_result)))
        groups = Aggregate(input_rows, tuple(calls), tuple(keys))
        joined = Join("left", left, groups, self._match_keys(left_keys, keys))
        return Project(joined, tuple(items))

    def _match_keys(self, left_keys: Iterable[Column], right_keys: Iterable[Column]) -> Expr:
        """Return the join condition. Null is a value of the domain, but satisfies no equality."""
        if self._distinct_values is not None:
            return ex.null_safe_equal(left_keys, right_keys)
        pairs = zip(left_keys, right_keys, strict=True)
        return ex.all_of(ex.infix("=", left_key, right_key) for left_key, right_key in pairs)

    def _read_domain(self) -> Project:
        """Return the domain as a relation, with new columns for each reader."""
        self._catalog.faults.add(Fault.SUBQUERY)
        if self._distinct_values is None:
            self._distinct_values = Aggregate(self._left, keys=tuple(self.outer_columns))
        return rel.renamed(self._distinct_values)

    def _is_correlated(self, rows: Relation) -> bool:
        return not rows.outer_references.isdisjoint(self.outer_columns)

    def _uses_outer_columns(self, value: Expr) -> bool:
        return not value.columns.isdisjoint(self.outer_columns)

    def _replace_outer_columns(self, operator: rel.R, keys: Sequence[Column]) -> rel.R:
        key_by_outer_column = dict(zip(self.outer_columns, keys, strict=True))
        return operator.mapped(lambda value: value.replaced(key_by_outer_column))

    def _push_down(self, rows: Relation) -> _Decorrelated:
        """Push the join with the domain through ``rows``."""
        if not self._is_correlated(rows):
            domain = self._read_domain()
            if rows is rel.ONE_ROW:
                return _Decorrelated(domain, domain.columns)
            return _Decorrelated(Join("inner", domain, rows), domain.columns)
        if isinstance(rows, Filter):
            without_domain = self._substitute_equal_values(rows)
            if without_domain is not None:
                return without_domain

        if not isinstance(rows, Project | Filter):
            self._catalog.faults.add(Fault.SUBQUERY)
        if isinstance(rows, Join):
            return self._push_through_join(rows)
        if isinstance(rows, Union):
            return self._push_through_union(rows)
        if isinstance(rows, Aggregate) and not rows.keys:
            domain = self._read_domain()
            return _Decorrelated(self.join_total(domain, domain.columns, rows), domain.columns)

        input_rows, keys = self._push_down(rows.inputs[0])
        operator = self._replace_outer_columns(rows, keys).with_inputs(input_rows)
        if isinstance(operator, Project):
            output_keys = [key.renamed() for key in keys]
            key_items = tuple(zip(output_keys, keys, strict=True))
            return _Decorrelated(replace(operator, items=operator.items + key_items), output_keys)
        return _Decorrelated(_apply_per_key(operator, keys), keys)

    def _substitute_equal_values(self, rows: Filter) -> _Decorrelated | None:
        """Take the keys from conditions like ``s.k = t.k``; None if an outer column has none."""
        if self._is_correlated(rows.input):
            return None
        substitutes: dict[Expr, Expr] = {}
        other_conditions = []
        for condition in ex.conjuncts(rows.condition):
            if not self._add_substitute(condition, substitutes):
                other_conditions.append(condition)
        if len(substitutes) < len(self.outer_columns):
            return None

        equates_only_columns = all(isinstance(value, Column) for value in substitutes.values())
        if not equates_only_columns or any(map(self._uses_outer_columns, other_conditions)):
            self._catalog.faults.add(Fault.SUBQUERY)

        conditions = [condition.replaced(substitutes) for condition in other_conditions]
        for value in substitutes.values():
            conditions.append(ex.postfix("IS NOT NULL", value))  # as the equality implied
        keys = []
        items = list(rel.passthrough_items(rows.columns))
        for outer_column in self.outer_columns:
            key = outer_column.renamed()
            keys.append(key)
            items.append((key, substitutes[outer_column]))
        return _Decorrelated(Project(rel.filtered(rows.input, conditions), tuple(items)), keys)

    def _add_substitute(self, condition: Expr, substitutes: dict[Expr, Expr]) -> bool:
        """Record the value that ``condition`` equates with a new outer column; False if none."""
        if condition.op != "=":
            return False
        left, right = condition.args
        for outer, inner in ((left, right), (right, left)):
            if outer not in substitutes and self._can_substitute(outer, inner):
                substitutes[outer] = inner
                return True
        return False

    def _can_substitute(self, outer: Expr, inner: Expr) -> bool:
        if outer not in self.outer_columns or self._uses_outer_columns(inner):
            return False
        types = {self._catalog.type_of(outer), self._catalog.type_of(inner)}
        types_are_alike = len(types) == 1 or all(map(is_text, types))
        return types_are_alike and not inner.has("RANDOM")

    def _push_through_join(self, join: Join) -> _Decorrelated:
        """Push the domain into each side that is correlated, or whose unmatched rows are kept."""
        if not self._is_correlated(join.right) and join.kind not in ("right", "full"):
            left, keys = self._push_down(join.left)
            joined = self._replace_outer_columns(join, keys).with_inputs(left, join.right)
            return _Decorrelated(joined, keys)
        if not self._is_correlated(join.left) and join.kind in ("inner", "right"):
            right, keys = self._push_down(join.right)
            joined = self._replace_outer_columns(join, keys).with_inputs(join.left, right)
            return _Decorrelated(joined, keys)

        left, left_keys = self._push_down(join.left)
        right, right_keys = self._push_down(join.right)
        keys_match = ex.null_safe_equal(left_keys, right_keys)
        condition = self._replace_outer_columns(join, left_keys).condition
        joined = Join(join.kind, left, right, ex.all_of([keys_match, condition]))
        if join.kind == "full":
            pairs = zip(left_keys, right_keys, strict=True)
            rows, keys = rel.append_columns(joined, [ex.call("coalesce", *pair) for pair in pairs])
            return _Decorrelated(rows, keys)
        if join.kind == "right":
            return _Decorrelated(joined, right_keys)
        return _Decorrelated(joined, left_keys)

    def _push_through_union(self, union: Union) -> _Decorrelated:
        if union.work_table is not None:
            raise QueryError(
                "invalid query: a recursive CTE cannot use the columns of an enclosing query: "
                "make them columns of the CTE, and join with it"
            )
        branches = []
        for branch in union.branches:
            rows, branch_keys = self._push_down(branch)
            branches.append(rel.selected(rows, [*branch.columns, *branch_keys]))
        keys = [column.renamed() for column in self.outer_columns]
        return _Decorrelated(Union(tuple(branches), (*union.columns, *keys)), keys)


def _apply_per_key(operator: Relation, keys: Sequence[Column]) -> Relation:
    """Make ``operator`` treat the rows of each value of ``keys`` as a separate input."""
    if isinstance(operator, Window):
        calls = []
        for output, call in operator.calls:
            calls.append((output, replace(call, partition=(*keys, *call.partition))))
        return replace(operator, calls=tuple(calls))
    if isinstance(operator, Aggregate):
        if () in operator.sets:
            raise QueryError(
                "invalid query: a correlated subquery cannot have an empty grouping set: "
                "compute the total in another subquery"
            )
        grouping_sets = tuple((*keys, *grouping_set) for grouping_set in operator.sets)
        return replace(operator, keys=(*keys, *operator.keys), sets=grouping_sets)
    if isinstance(operator, Sort):
        return _limit_per_key(operator, keys)
    return operator


def _limit_per_key(sort: Sort, keys: Sequence[Column]) -> Relation:
    """Replace ``LIMIT`` and ``OFFSET`` with bounds on ``row_number() OVER (PARTITION BY keys)``."""
    if not sort.drops_rows:
        return sort.input
    numbered_rows, row_number = rel.append_row_number(sort.input, keys, sort.keys)
    bounds = [ex.infix(">", row_number, ex.number(sort.offset))]
    if sort.limit is not None:
        bounds.append(ex.infix("<=", row_number, ex.number(sort.offset + sort.limit)))
    return rel.filtered(numbered_rows, bounds)
