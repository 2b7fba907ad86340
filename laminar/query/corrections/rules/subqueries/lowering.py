"""Subqueries as joins. Only scalar subqueries without correlation remain; each runs as a stage."""

from __future__ import annotations

from dataclasses import replace

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, Subquery
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Call,
    Filter,
    Join,
    Project,
    Relation,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import failing, unknown
from laminar.query.corrections.rules.subqueries.decorrelation import decorrelated, lateral


def without_subqueries(rows: Relation, catalog: Catalog) -> Relation:
    """The operator, whose inputs and subqueries are corrected already."""
    if isinstance(rows, Join):
        return _join(rows, catalog)
    if not isinstance(rows, Project | Filter) or len(rows.below) == 1:
        return rows
    lowering = _Lowering(rows.input, catalog)
    if isinstance(rows, Project):
        return rows.mapped(lowering.value).over(lowering.rows)
    conditions = ex.conjuncts(rows.condition)
    # The other conditions come first: they have the keys of joins that are written with commas.
    lowering.rows = rel.filtered(rows.input, (it for it in conditions if not it.has("SUBQUERY")))
    for condition in conditions:
        if condition.has("SUBQUERY"):
            lowering.require(condition)
    return rel.selected(lowering.rows, rows.columns)


def _join(join: Join, catalog: Catalog) -> Relation:
    if not join.right.free.isdisjoint(join.left.columns):
        catalog.faults.add(Fault.SUBQUERY)
    conditions = ex.conjuncts(join.condition)
    plain = [one for one in conditions if not one.has("SUBQUERY")]
    if len(plain) == len(conditions):
        return decorrelated(join, catalog)
    if join.kind == "inner":
        rows = decorrelated(replace(join, condition=ex.all_of(plain)), catalog)
        rest = ex.all_of(one for one in conditions if one not in plain)
        return without_subqueries(Filter(rows, rest), catalog)
    left, right = _Lowering(join.left, catalog), _Lowering(join.right, catalog)

    def on_one_side(node: Expr) -> Expr:
        if not isinstance(node, Subquery):
            return node
        if node.columns.isdisjoint(right.rows.columns):
            return left.value(node)
        if node.columns.isdisjoint(left.rows.columns):
            return right.value(node)
        raise QueryError(
            f"invalid query: a subquery in the condition of a {join.kind} join cannot use both "
            "sides: move the condition into a LATERAL subquery"
        )

    condition = join.condition.mapped(on_one_side)
    joined = decorrelated(Join(join.kind, left.rows, right.rows, condition), catalog)
    return rel.selected(joined, join.columns)


def _has_one_row(rows: Relation) -> bool:
    while isinstance(rows, Project) and not rows.unnests:
        rows = rows.input
    return rows is rel.ONE_ROW or (isinstance(rows, Aggregate) and not rows.keys)


class _Lowering:
    """Joins ``rows`` with what the subqueries of its expressions need."""

    def __init__(self, rows: Relation, catalog: Catalog) -> None:
        self.rows, self._catalog = rows, catalog
        self._done: dict[Expr, Expr] = {}

    def require(self, condition: Expr) -> None:
        """Keep the rows that meet the condition."""
        is_negated = condition.op == "NOT"
        test = condition.args[0] if is_negated else condition
        if isinstance(test, Subquery) and test.kind == "exists":
            self._keep("anti" if is_negated else "semi", test.relation, ex.TRUE)
        elif isinstance(test, Subquery) and test.kind == "any" and test.comparison == "=":
            operands = [self._operand(self.value(arg)) for arg in test.args]
            rows = rel.renamed(test.relation)
            if is_negated:
                self._catalog.faults.add(Fault.SUBQUERY)
            matches = ex.compared_rows("=", operands, rows.columns)
            self._keep("anti" if is_negated else "semi", rows, matches)
            if is_negated:
                is_known = ex.negated(self._is_unknown(test.relation, operands, "="))
                self.rows = Filter(self.rows, is_known)
        else:
            value = self.value(condition)
            self.rows = Filter(self.rows, value)

    def value(self, value: Expr) -> Expr:
        """The expression with columns in place of its subqueries."""
        return value.mapped(self._lowered)

    def _keep(self, kind: rel.JoinKind, other: Relation, condition: Expr) -> None:
        self.rows = decorrelated(Join(kind, self.rows, other, condition), self._catalog)

    def _lowered(self, node: Expr) -> Expr:
        if not isinstance(node, Subquery):
            return node
        if node not in self._done:
            if node.kind == "scalar":
                self._done[node] = self._scalar(node.relation)
            else:
                self._catalog.faults.add(Fault.SUBQUERY)
                is_any = node.kind == "any"
                self._done[node] = self._any(node) if is_any else self._exists(node.relation)
        return self._done[node]

    def _operand(self, value: Expr) -> Column:
        """A column, since the value is used several times."""
        if not isinstance(value, Column):
            self._catalog.faults.add(Fault.SUBQUERY)
        self.rows, [column] = rel.extended(self.rows, [value])
        return column

    def _scalar(self, rows: Relation) -> Expr:
        if _has_one_row(rows):
            return self._of_one_row(rows)
        self._catalog.faults.add(Fault.SUBQUERY)
        if not rows.free:  # DataFusion would deny that a subquery without rows is null
            return Subquery("scalar", rel.renamed(rows, [unknown(rows.columns[0])]))
        count, first = Call("count").named(), Call("first_value", rows.columns).named()
        self.rows = lateral(self.rows, rel.aggregated(rows, [count, first]), self._catalog)
        many = ex.infix(">", count[0], ex.number(1))
        return failing(many, "a scalar subquery has more than one row: aggregate it", first[0])

    def _of_one_row(self, rows: Relation) -> Expr:
        if not rows.free:
            return Subquery("scalar", rows)
        own = rel.renamed(rows)
        self.rows = lateral(self.rows, own, self._catalog)
        return own.columns[0]

    def _total(self, rows: Relation, call: Call) -> Expr:
        return self._of_one_row(rel.aggregated(rows, [call.named()]))

    def _exists(self, rows: Relation) -> Expr:
        count = self._total(rows if rows.free else rel.Sort(rows, limit=1), Call("count"))
        return ex.infix(">", count, ex.number(0))

    def _any(self, test: Subquery) -> Expr:
        operands, op = [self._operand(arg) for arg in test.args], test.comparison
        rows = rel.renamed(test.relation)
        if op == "=" or len(operands) > 1:
            found = self._exists(Filter(rows, ex.compared_rows(op, operands, rows.columns)))
        else:
            extremes = {"<": ["max"], ">": ["min"]}[op[0]] if op != "<>" else ["min", "max"]
            bounds = (self._total(rows, Call(name, rows.columns)) for name in extremes)
            found = ex.infix("OR", *(ex.infix(op, operands[0], bound) for bound in bounds))
        is_unknown = self._is_unknown(test.relation, operands, op)
        return ex.case(found, ex.TRUE, ex.negated(is_unknown), ex.FALSE)

    def _is_unknown(self, relation: Relation, operands: list[Column], op: str) -> Expr:
        """Whether the comparison with some row is null. It never is null itself."""
        rows = rel.renamed(relation)
        if len(operands) > 1:
            compared = ex.compared_rows(op, operands, rows.columns)
            return self._exists(Filter(rows, ex.postfix("IS NULL", compared)))
        has_null = self._total(rows, Call("bool_or", (ex.postfix("IS NULL", rows.columns[0]),)))
        either = ex.infix("OR", has_null, ex.postfix("IS NULL", operands[0]))
        return ex.all_of([ex.postfix("IS NOT NULL", has_null), either])
