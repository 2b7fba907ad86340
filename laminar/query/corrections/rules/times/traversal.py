"""Applies an expression rule wherever values meet, and keeps the types of columns up to date.

Values also meet outside expressions. The rule gets those places as nodes, whose operands it may
convert: ``UNION`` for a column of a union, a comparison for ``IN (SELECT …)``, and ``lead`` or
``lag`` for a value and its default.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TypeAlias

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Change
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, Subquery
from laminar.query.corrections.algebra.relations import CallOperator, Project, Relation, Union
from laminar.query.corrections.faults import Fault

NodeRule: TypeAlias = Callable[[Expr, Catalog], Expr]


def apply(rule: NodeRule, rows: Relation, catalog: Catalog) -> Relation:
    """Apply ``rule`` to one operator, and record a fault if it changes anything."""

    def correct(node: Expr) -> Expr:
        if not node.args or node.op in catalog.user_functions:
            return node
        if isinstance(node, Subquery):
            return _correct_subquery(node, correct)
        corrected = rule(node, catalog)
        if corrected != node:
            catalog.faults.add(Fault.TIME)
        return corrected

    if isinstance(rows, Union):
        return _correct_union(rows, correct, catalog)
    result = rows.mapped(lambda value: value.mapped(correct))
    if isinstance(result, CallOperator):
        return _correct_calls(result, correct, catalog)
    update_types(rows, result, catalog)
    return result


def update_types(old: Relation, new: Relation, catalog: Catalog) -> None:
    """Tell the catalog about the items of a projection that a rule has changed."""
    if isinstance(new, Project):
        for (column, value), old_value in zip(new.items, old.expressions, strict=True):
            if value != old_value:
                catalog.redefine(column, value)


def _correct_subquery(node: Subquery, correct: Change) -> Expr:
    columns = node.relation.columns
    pairs = zip(node.args, columns, strict=True)
    operands, values = zip(*(correct(ex.infix("=", *pair)).args for pair in pairs), strict=True)
    relation = node.relation if values == columns else rel.renamed(node.relation, values)
    return Subquery(node.kind, relation, operands, node.comparison)


def _correct_union(union: Union, correct: Change, catalog: Catalog) -> Relation:
    branches = rel.converted_branches(union.branches, correct)
    if branches is union.branches:
        return union
    if union.work_table is None:
        for index, output in enumerate(union.outputs):
            columns = [branch.columns[index] for branch in branches]
            catalog.redefine(output, ex.call("UNION", *columns))
    return union.with_inputs(*branches)


def _correct_calls(rows: CallOperator, correct: Change, catalog: Catalog) -> Relation:
    calls = [(column, _correct_default(call, correct)) for column, call in rows.calls]
    if Fault.TIME not in catalog.faults:
        return rows
    for column, call in calls:  # the binder's origin has the arguments as the user wrote them
        types = map(catalog.type_of, call.args)
        if any(pat.is_temporal(data_type) or pat.is_nested(data_type) for data_type in types):
            catalog.redefine(column, call.with_result_column()[0].origin)
    return rel.selected(rel.with_calls(rows, calls), rows.columns)


def _correct_default(call: Call, correct: Change) -> Call:
    if call.name not in ("lead", "lag") or len(call.args) != 3:
        return call
    return replace(call, args=correct(ex.call(call.name, *call.args)).args)
