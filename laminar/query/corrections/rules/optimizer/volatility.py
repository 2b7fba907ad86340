"""What can differ between two evaluations is evaluated once."""

from __future__ import annotations

from collections import Counter
from typing import Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.relations import (
    Call,
    Computing,
    Filter,
    Project,
    Relation,
    Sort,
    Source,
    Union,
)
from laminar.query.corrections.faults import Fault

_EXACT: Final = ("count", "min", "max", "grouping", "bool_and", "bool_or")
_EQUAL_FOR_TIES: Final = ("rank", "dense_rank", "percent_rank", "cume_dist")
_REPEATING: Final = ("IN", "coalesce", "nvl", "ifnull")


def with_random_columns(rows: Relation, catalog: Catalog) -> Relation:
    """DataFusion repeats the operands of some operators, and moves conditions to other rows."""
    if not isinstance(rows, Project | Filter):
        return rows
    nodes = [node for value in rows.expressions for node in value.walk()]
    calls = Counter(node for node in nodes if node.op == "RANDOM")
    calls.update(it for node in nodes if node.op in _REPEATING for it in node.walk() if it in calls)
    is_moved = isinstance(rows, Filter)
    values = [call for call, count in calls.items() if count > 1 or (is_moved and not call.args)]
    if not values:
        return rows
    catalog.faults.add(Fault.VOLATILE)
    below, columns = rel.extended(rows.input, values)
    others: dict[Expr, Expr] = dict(zip(values, columns, strict=True))
    return rel.selected(rows.mapped(lambda it: it.replaced(others)).over(below), rows.columns)


def shared_relations(root: Relation, catalog: Catalog) -> list[Relation]:
    """Stored relations, and volatile ones that are read twice, in the order in which they run."""
    relations = list(rel.walk(root))
    reads = Counter(below for relation in relations for below in relation.below)
    shared: list[Relation] = []
    volatile: set[Relation] = set()
    iterated: set[Relation] = set()  # these differ in each step of a recursion
    for relation in relations:
        ends_recursion = isinstance(relation, Union) and relation.work_table is not None
        is_work_table = isinstance(relation, Source) and relation.is_work_table
        if is_work_table or not (ends_recursion or iterated.isdisjoint(relation.below)):
            iterated.add(relation)
        if isinstance(relation, rel.Stored) and relation not in iterated:
            shared.append(relation)
        elif not volatile.isdisjoint(relation.below) or _is_volatile(relation, catalog):
            if reads[relation] > 1 and relation not in iterated:
                catalog.faults.add(Fault.SHARED)
                shared.append(relation)
            else:
                volatile.add(relation)
    return shared


def _is_volatile(rows: Relation, catalog: Catalog) -> bool:
    if any(value.has("RANDOM") for value in rows.expressions):
        return True
    if isinstance(rows, Computing):
        return not all(_is_repeatable(call, catalog) for _, call in rows.calls)
    return isinstance(rows, Sort) and rows.drops_rows


def _is_repeatable(call: Call, catalog: Catalog) -> bool:
    """Others depend on the order of ties, or of floating-point additions."""
    if call.frame and call.frame.startswith("ROWS"):
        return False
    if call.name in rel.SUMS:
        return not any(pat.is_floating(catalog.type_of(it)) for it in (*call.args, call.expression))
    return call.name in (*_EXACT, *_EQUAL_FOR_TIES)
