"""Replaces the subqueries in expressions with joins, and keeps SQL's three-valued logic.

DataFusion cannot plan many subqueries, such as ``IN`` in a select list, and is wrong about the
nulls and empty groups of others. The methods of :class:`_Lowering` have examples.

Only scalar subqueries without correlation remain; each of them runs as a stage.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, Subquery
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if, unknown
from laminar.query.corrections.rules.subqueries.decorrelation import decorrelate, join_laterally

_DECIDING_AGGREGATES: Final = {
    "<": ("max",),
    "<=": ("max",),
    ">": ("min",),
    ">=": ("min",),
    "<>": ("min", "max"),
}
"""The aggregates that decide ``ANY``: ``x < ANY (...)`` holds if ``x`` is below the maximum."""


def lower_subqueries(rows: Relation, catalog: Catalog) -> Relation:
    """Replace the subqueries of one operator, whose inputs and subqueries are lowered already."""
    if isinstance(rows, Join):
        return _lower_join(rows, catalog)
    has_subqueries = len(rows.below) > len(rows.inputs)
    if not has_subqueries or not isinstance(rows, Project | Filter):
        return rows

    if isinstance(rows, Project):
        lowering = _Lowering(rows.input, catalog)
        projection = rows.mapped(lowering.lower_expression)
        return projection.with_inputs(lowering.rows)

    plain_conditions, subquery_conditions = _split_conditions(rows.condition)
    # The plain conditions come first: they have the keys of joins that are written with commas.
    lowering = _Lowering(rel.filtered(rows.input, plain_conditions), catalog)
    for condition in subquery_conditions:
        lowering.filter_by(condition)
    return rel.selected(lowering.rows, rows.columns)


def _split_conditions(condition: Expr) -> tuple[list[Expr], list[Expr]]:
    """Return the conjuncts without a subquery, and the conjuncts with one."""
    parts = ex.conjuncts(condition)
    plain = [part for part in parts if not part.has("SUBQUERY")]
    return plain, [part for part in parts if part.has("SUBQUERY")]


def _lower_join(join: Join, catalog: Catalog) -> Relation:
    """Decorrelate a join, and replace the subqueries in its condition."""
    is_lateral = not join.right.outer_references.isdisjoint(join.left.columns)
    if is_lateral:
        catalog.faults.add(Fault.SUBQUERY)
    plain_conditions, subquery_conditions = _split_conditions(join.condition)
    if not subquery_conditions:
        return decorrelate(join, catalog)
    if join.kind == "inner":
        joined = decorrelate(replace(join, condition=ex.all_of(plain_conditions)), catalog)
        return lower_subqueries(Filter(joined, ex.all_of(subquery_conditions)), catalog)

    # The condition of any other join cannot become a filter, so an input computes the subquery.
    left = _Lowering(join.left, catalog)
    right = _Lowering(join.right, catalog)

    def lower_on_one_side(node: Expr) -> Expr:
        if not isinstance(node, Subquery):
            return node
        if node.columns.isdisjoint(right.rows.columns):
            return left.lower_expression(node)
        if node.columns.isdisjoint(left.rows.columns):
            return right.lower_expression(node)
        raise QueryError(
            f"invalid query: a subquery in the condition of a {join.kind} join cannot use both "
            "sides: move the condition into a LATERAL subquery"
        )

    condition = join.condition.mapped(lower_on_one_side)
    joined = decorrelate(Join(join.kind, left.rows, right.rows, condition), catalog)
    return rel.selected(joined, join.columns)


def _has_exactly_one_row(rows: Relation) -> bool:
    while isinstance(rows, Project) and not rows.unnests:
        rows = rows.input
    return rows is rel.ONE_ROW or (isinstance(rows, Aggregate) and not rows.keys)


class _Lowering:
    """Extends the input of an operator with the joins that the operator's subqueries need.

    Most methods replace ``self.rows``, so read that attribute only after calling them.
    """

    def __init__(self, rows: Relation, catalog: Catalog) -> None:
        self.rows = rows
        self._catalog = catalog
        self._value_by_subquery: dict[Expr, Expr] = {}

    def filter_by(self, condition: Expr) -> None:
        """Keep the rows that meet ``condition``, with a semi or anti join where possible."""
        is_negated = condition.op == "NOT"
        test = condition.args[0] if is_negated else condition
        if isinstance(test, Subquery) and test.kind == "exists":
            self._join("anti" if is_negated else "semi", test.relation, ex.TRUE)
        elif isinstance(test, Subquery) and test.kind == "any" and test.comparison == "=":
            self._filter_by_membership(test, is_negated)
        else:
            lowered_condition = self.lower_expression(condition)
            self.rows = Filter(self.rows, lowered_condition)

    def lower_expression(self, expression: Expr) -> Expr:
        """Return ``expression`` with columns of ``self.rows`` in place of its subqueries."""
        return expression.mapped(self._lower_node)

    def _filter_by_membership(self, test: Subquery, is_negated: bool) -> None:
        """Apply ``IN`` as a semi join, or ``NOT IN`` as an anti join and a test for nulls.

        DataFusion returns no row here if any ``x`` is null, even one that the correlated
        condition excludes::

            before: t WHERE k NOT IN (SELECT x FROM s WHERE s.v < t.v)
            after:  t LEFT ANTI JOIN s ON k = x AND s.v < t.v WHERE NOT <some comparison is null>
        """
        operands = [self._as_column(self.lower_expression(operand)) for operand in test.args]
        candidates = rel.renamed(test.relation)
        matches = ex.compared_rows("=", operands, candidates.columns)
        if not is_negated:
            self._join("semi", candidates, matches)
            return
        self._catalog.faults.add(Fault.SUBQUERY)
        self._join("anti", candidates, matches)
        has_null_comparison = self._has_null_comparison(test.relation, operands, "=")
        self.rows = Filter(self.rows, ex.negated(has_null_comparison))

    def _join(self, kind: rel.JoinKind, right: Relation, condition: Expr) -> None:
        self.rows = decorrelate(Join(kind, self.rows, right, condition), self._catalog)

    def _lower_node(self, node: Expr) -> Expr:
        if not isinstance(node, Subquery):
            return node
        if node in self._value_by_subquery:
            return self._value_by_subquery[node]
        if node.kind == "scalar":
            value = self._lower_scalar(node.relation)
        elif node.kind == "any":
            self._catalog.faults.add(Fault.SUBQUERY)
            value = self._lower_any(node)
        else:
            self._catalog.faults.add(Fault.SUBQUERY)
            value = self._lower_exists(node.relation)
        self._value_by_subquery[node] = value
        return value

    def _as_column(self, operand: Expr) -> Column:
        """Compute ``operand`` as a column, because the lowered form uses it several times."""
        if not isinstance(operand, Column):
            self._catalog.faults.add(Fault.SUBQUERY)
        self.rows, [column] = rel.append_columns(self.rows, [operand])
        return column

    def _lower_scalar(self, subquery: Relation) -> Expr:
        """Return the value of a scalar subquery, which is null if the subquery has no row.

        DataFusion takes the subquery for non-null if its column is, so this condition is false::

            before: (SELECT 5 FROM empty) IS NULL
            after:  (SELECT unknown(5) FROM empty) IS NULL

        DataFusion refuses a correlated subquery that could have several rows::

            before: (SELECT x FROM s WHERE s.k = t.k)
            after:  (SELECT fail_if(count(*) > 1, '...', first_value(x)) FROM s WHERE s.k = t.k)
        """
        if _has_exactly_one_row(subquery):
            return self._value_of_single_row(subquery)
        self._catalog.faults.add(Fault.SUBQUERY)
        if not subquery.outer_references:
            return Subquery("scalar", rel.renamed(subquery, [unknown(subquery.columns[0])]))
        calls = [
            Call("count").with_result_column(),
            Call("first_value", subquery.columns).with_result_column(),
        ]
        summary = rel.aggregated(subquery, calls)
        row_count, first_value = summary.columns
        self.rows = join_laterally(self.rows, summary, self._catalog)
        has_several_rows = ex.infix(">", row_count, ex.number(1))
        message = "a scalar subquery has more than one row: aggregate it"
        return fail_if(has_several_rows, message, first_value)

    def _value_of_single_row(self, subquery: Relation) -> Expr:
        if not subquery.outer_references:
            return Subquery("scalar", subquery)
        copy = rel.renamed(subquery)
        self.rows = join_laterally(self.rows, copy, self._catalog)
        return copy.columns[0]

    def _aggregate(self, subquery: Relation, call: Call) -> Expr:
        """Return the value of ``(SELECT call FROM subquery)``."""
        return self._value_of_single_row(rel.aggregated(subquery, [call.with_result_column()]))

    def _lower_exists(self, subquery: Relation) -> Expr:
        """Return the value of ``EXISTS``, as ``(SELECT count(*) FROM subquery) > 0``."""
        if not subquery.outer_references:
            subquery = Sort(subquery, limit=1)
        row_count = self._aggregate(subquery, Call("count"))
        return ex.infix(">", row_count, ex.number(0))

    def _lower_any(self, test: Subquery) -> Expr:
        """Return the value of ``IN`` or ``ANY``: true, false or null.

        Within ``OR``, DataFusion takes a null result for false, so that
        ``k NOT IN (SELECT x FROM s) OR v = 1`` keeps every row whose ``k`` is null::

            before: k IN (SELECT x FROM s)
            after:  CASE WHEN (SELECT count(*) FROM s WHERE k = x) > 0 THEN TRUE
                         WHEN NOT <some comparison is null> THEN FALSE END
        """
        operands = [self._as_column(operand) for operand in test.args]
        operator = test.comparison
        candidates = rel.renamed(test.relation)
        if operator == "=" or len(operands) > 1:
            matches = ex.compared_rows(operator, operands, candidates.columns)
            has_match = self._lower_exists(Filter(candidates, matches))
        else:
            comparisons = []
            for name in _DECIDING_AGGREGATES[operator]:
                bound = self._aggregate(candidates, Call(name, candidates.columns))
                comparisons.append(ex.infix(operator, operands[0], bound))
            has_match = ex.infix("OR", *comparisons)
        has_null_comparison = self._has_null_comparison(test.relation, operands, operator)
        return ex.case(has_match, ex.TRUE, ex.negated(has_null_comparison), ex.FALSE)

    def _has_null_comparison(
        self, subquery: Relation, operands: list[Column], operator: str
    ) -> Expr:
        """Return the condition that comparing ``operands`` with some row of ``subquery`` is null.

        The condition itself is never null.
        """
        candidates = rel.renamed(subquery)
        if len(operands) > 1:
            comparison = ex.compared_rows(operator, operands, candidates.columns)
            return self._lower_exists(Filter(candidates, ex.postfix("IS NULL", comparison)))
        candidate_is_null = ex.postfix("IS NULL", candidates.columns[0])
        has_null_candidate = self._aggregate(candidates, Call("bool_or", (candidate_is_null,)))
        has_candidates = ex.postfix("IS NOT NULL", has_null_candidate)  # null without rows
        either_is_null = ex.infix("OR", has_null_candidate, ex.postfix("IS NULL", operands[0]))
        return ex.all_of([has_candidates, either_is_null])
