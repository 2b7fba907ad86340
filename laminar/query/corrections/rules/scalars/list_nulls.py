"""Corrects the result of a search in a list that has nulls."""

from __future__ import annotations

from laminar.io.nested import is_list
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault


def correct_failed_search(node: Expr, catalog: Catalog) -> Expr:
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
