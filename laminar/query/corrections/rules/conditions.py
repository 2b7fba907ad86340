"""Follows conditions down a plan, to the relations into which DataFusion cannot push them."""

from __future__ import annotations

from collections import defaultdict

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, lineage
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    Window,
)
from laminar.query.corrections.rules.optimizer.fallibility import can_fail


def is_movable(condition: Expr, catalog: Catalog) -> bool:
    """Whether a condition may also be tested earlier, and on other rows."""
    if condition.has("RANDOM", "SUBQUERY"):
        return False
    return not any(can_fail(node, catalog) for node in condition.walk())


def depends_on_user_call(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` is computed from the result of a user's function."""
    return any(node.op in catalog.user_functions for node in lineage(value))


def common_keys(window: Window) -> set[Expr]:
    """Return the keys by which all calls of a window are partitioned."""
    return set.intersection(*(set(call.partition) for _, call in window.calls))


def conditions_above(root: Relation) -> dict[Relation, list[Expr]]:
    """Map each relation to conditions that a row must meet to affect the query's result."""
    return {rows: _agreed(readers) for rows, readers in conditions_by_reader(root).items()}


def conditions_by_reader(root: Relation) -> dict[Relation, list[list[Expr]]]:
    """For each relation and each of its readers, list conditions that the needed rows meet."""
    by_reader: dict[Relation, list[list[Expr]]] = defaultdict(list, {root: [[]]})
    for rows in reversed(list(rel.walk(root))):
        for position, child in enumerate(rows.below):
            passed = _passed_down(rows, position, _agreed(by_reader[rows]))
            by_reader[child].append([part for part in passed if part.columns <= set(child.columns)])
    return by_reader


def _agreed(readers: list[list[Expr]]) -> list[Expr]:
    return [part for part in readers[0] if all(part in others for others in readers)]


def _passed_down(rows: Relation, position: int, conditions: list[Expr]) -> list[Expr]:
    """Translate conditions on an operator's output into conditions on one of its children."""
    if position >= len(rows.inputs):  # a subquery
        return []
    if isinstance(rows, Filter) or (isinstance(rows, Join) and rows.kind == "inner"):
        return conditions + [part for part in ex.conjuncts(rows.condition) if part.columns]
    if isinstance(rows, Join) and position == 0 and rows.kind in ("left", "semi", "anti"):
        return conditions
    if isinstance(rows, Project):
        renames: dict[Expr, Expr] = {
            column: value for column, value in rows.items if value.op in ("COLUMN", "SIGNED")
        }
        return [part.replaced(renames) for part in conditions if part.columns <= renames.keys()]
    if isinstance(rows, Window):
        return [part for part in conditions if part.columns <= common_keys(rows)]
    if isinstance(rows, Aggregate) and not rows.sets:
        return [part for part in conditions if part.columns and part.columns <= set(rows.keys)]
    if isinstance(rows, Sort) and not rows.drops_rows:
        return conditions
    return []
