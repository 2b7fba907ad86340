"""Corrects the result of a search in a list that is null or has nulls."""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_list, is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import Filter, Join, Project, Relation
from laminar.query.corrections.faults import Fault


def correct_failed_searches(rows: Relation, catalog: Catalog) -> Relation:
    """Correct the searches of an operator. A condition treats null as false, so it needs less."""

    def in_value(value: Expr) -> Expr:
        if not value.has("ANYOP", *ex.MEMBERSHIP_FUNCTIONS):
            return value
        conditions = range(0, len(value.args) - 1, 2) if value.op == "CASE" else ()
        operands = (
            in_condition(operand) if position in conditions else in_value(operand)
            for position, operand in enumerate(value.args)
        )
        return _correct_search(value.with_args(operands), catalog)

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
        after:  (x <= ANY(items) OR (<items has a null> AND NULL))
                AND (x IS NOT NULL OR <items is not empty>)

        before: array_has([1, NULL], x)
        after:  coalesce(array_has([1, NULL], x), CASE WHEN x IS NOT NULL THEN FALSE END)
    """
    operands = ex.value_and_list(node)
    if operands is None or node.op in ("ALLOP", *catalog.user_functions):
        return node
    value, items = operands
    list_type: Any = catalog.type_of(items)
    if not is_list(list_type) or not (node.op == "ANYOP" or items.is_constant):
        return node
    has_null = _has_null(items, list_type.value_type)
    has_value = ex.postfix("IS NOT NULL", value)
    has_items = ex.negated(ex.call("array_empty", items))
    may_be_wrong = ex.infix("OR", has_null, ex.negated(has_items))  # null if the list is null
    if items.is_constant and not catalog.value_of(may_be_wrong):
        return node
    catalog.faults.add(Fault.LIST_NULLS)
    if node.op != "ANYOP":
        return ex.call("coalesce", node, ex.case(has_value, ex.FALSE))
    is_found = ex.infix("OR", node, ex.infix("AND", has_null, ex.NULL))
    return ex.infix("AND", is_found, ex.infix("OR", has_value, has_items))


def correct_list_search(node: Expr, catalog: Catalog) -> Expr:
    """Give null for a null list, and ignore null items, as DuckDB does.

    DataFusion gives true or false for a null list if no row of the batch has an item to search::

        before: array_has_all(a, b)
        after:  CASE WHEN a IS NOT NULL AND b IS NOT NULL
                THEN array_has_all(a, array_compact(b)) END
    """
    if node.op not in ex.LIST_SEARCHES:
        return node
    catalog.type_of(node)  # raises for invalid operands
    catalog.faults.add(Fault.LIST_NULLS)
    operands = list(node.args)
    wanted = 0 if node.op == "<@" else 1
    if is_list(catalog.type_of(operands[wanted])):
        operands[wanted] = ex.call("array_compact", operands[wanted])
    return ex.unless_null(node.args, node.with_args(operands))


def _has_null(items: Expr, item_type: pa.DataType) -> Expr:
    if is_number(item_type) or is_text(item_type):  # faster, but wrong for some other types
        return ex.postfix("IS NOT NULL", ex.call("array_position", items, ex.NULL))
    lengths = (ex.call("array_length", rows) for rows in (ex.call("array_compact", items), items))
    return ex.infix("<", *lengths)
