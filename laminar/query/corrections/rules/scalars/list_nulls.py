"""Corrects the result of a search in a list that has nulls."""

from __future__ import annotations

from functools import partial

from laminar.io.nested import is_list
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import Filter, Join, Project, Relation
from laminar.query.corrections.faults import Fault


def correct_failed_searches(rows: Relation, catalog: Catalog) -> Relation:
    """Correct the searches of an operator. A condition treats null as false, so it needs less."""

    def in_value(value: Expr) -> Expr:
        return value.mapped(partial(_correct_search, catalog=catalog))

    def in_condition(condition: Expr) -> Expr:
        if condition.op in ("AND", "OR"):
            return condition.with_args(map(in_condition, condition.args))
        if condition.op == "ANYOP":
            return condition.with_args(map(in_value, condition.args))
        return in_value(condition)

    if not any(value.has("ANYOP", *ex.MEMBERSHIP_FUNCTIONS) for value in rows.expressions):
        return rows
    if isinstance(rows, Filter | Join):
        return rows.mapped(in_condition)
    return rows.mapped(in_value) if isinstance(rows, Project) else rows


def _correct_search(node: Expr, catalog: Catalog) -> Expr:
    """Without a match, make ``ANY`` null and ``array_has`` false. DataFusion can give the opposite.

    ::

        before: x <= ANY(items)
        after:  x <= ANY(items) OR (<items has a null> AND NULL)

        before: array_has([1, NULL], x)
        after:  coalesce(array_has([1, NULL], x), CASE WHEN x IS NOT NULL THEN FALSE END)
    """
    operands = ex.value_and_list(node)
    if operands is None or node.op in ("ALLOP", *catalog.user_functions):
        return node
    value, items = operands
    if not is_list(catalog.type_of(items)) or not (node.op == "ANYOP" or items.is_constant):
        return node
    lengths = (ex.call("array_length", rows) for rows in (ex.call("array_compact", items), items))
    has_null = ex.infix("<", *lengths)
    if items.is_constant and not catalog.value_of(has_null):
        return node
    catalog.faults.add(Fault.LIST_NULLS)
    if node.op == "ANYOP":
        return ex.infix("OR", node, ex.infix("AND", has_null, ex.NULL))
    return ex.call("coalesce", node, ex.case(ex.postfix("IS NOT NULL", value), ex.FALSE))
