"""Keeps an expression that can fail away from the rows that an inner query has filtered out.

DataFusion moves both conditions and projections below such a filter.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import TRUE, Column, Expr
from laminar.query.corrections.algebra.pruning import pruned
from laminar.query.corrections.algebra.relations import Filter, Join, Project, Relation, Sort, Union
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fenced, lineage, unknown, unsimplified
from laminar.query.corrections.rules.optimizer.fallibility import can_fail


@dataclass(slots=True)
class _Uses:
    """How the conditions above a relation use its columns."""

    tested: set[Column] = field(default_factory=set)
    """All columns of the conditions."""
    risky: set[Column] = field(default_factory=set)
    """The columns that are operands of an expression that can fail."""

    def add_condition(self, value: Expr, catalog: Catalog) -> None:
        self.tested |= value.columns
        for node in value.walk():
            if can_fail(node, catalog):
                self.risky |= node.columns


def with_guarded_filters(root: Relation, catalog: Catalog) -> Relation:
    """Put a barrier above each filter, join or limit that a fallible condition could pass.

    DataFusion merges the conditions of ``SELECT * FROM (SELECT * FROM t WHERE qty <> 0) WHERE
    total / qty > 3``, and evaluates both for every row. The inner query therefore selects ``qty``
    and ``total`` behind a barrier. Conditions on other columns still move down to the scan.
    """
    relations = list(rel.walk(root))
    guards = {rows for parent in relations for rows in parent.inputs if _is_guard(rows, parent)}
    above_guards: set[Relation] = set()
    for rows in relations:
        if any(below in guards or below in above_guards for below in rows.inputs):
            above_guards.add(rows)
    uses: dict[Relation, _Uses] = defaultdict(_Uses)
    risky_inputs: dict[Relation, set[Column]] = {}
    for rows in reversed(relations):
        if rows not in above_guards:
            continue
        own = uses[rows]
        if rows in guards:
            own = _Uses(own.tested - own.risky)
        passed = _passed_down(rows, own, catalog)
        risky_inputs[rows] = passed.risky
        for below in rows.inputs:
            uses[below].tested |= passed.tested.intersection(below.columns)
            uses[below].risky |= passed.risky.intersection(below.columns)

    def guarded(original: Relation, rows: Relation) -> Relation:
        if isinstance(rows, Filter | Join) and (risky := risky_inputs.get(original)):
            rows = rows.mapped(lambda condition: _without_inference(condition, risky, catalog))
        if original not in guards or not uses[original].risky:
            return rows
        catalog.faults.add(Fault.GUARD)
        return _with_barrier(rows, uses[original].risky)

    return rel.rebuilt(root, guarded)


def with_guarded_projections(root: Relation, catalog: Catalog) -> Relation:
    """Put a fence below each fallible projection that could pass a filter or a limit.

    DataFusion computes ``SELECT qty, (price + tax) / qty FROM t WHERE qty <> 0`` before its filter,
    because that narrows the rows and keeps the column of the condition.
    """
    watched: dict[Relation, set[Expr]] = defaultdict(set)

    def guarded(original: Relation, rows: Relation) -> Relation:
        if not isinstance(rows, Project | Filter | Sort | Union):
            return rows
        tested = _tested_by(rows).union(*(watched[below] for below in original.inputs))
        if isinstance(rows, Project) and tested and _may_move_and_fail(rows, tested, catalog):
            catalog.faults.add(Fault.GUARD)
            used = set[Column]().union(*(value.columns for value in rows.expressions if value.args))
            operands = [column for column in rows.input.columns if column in used]
            return rows.over(fenced(rows.input, operands))
        watched[original] = tested
        return rows

    return rel.rebuilt(pruned(root), guarded)


def _tested_by(rows: Relation) -> set[Expr]:
    """What a projection must keep to pass ``rows``; ``TRUE`` stands for nothing at all."""
    if isinstance(rows, Sort) and rows.drops_rows:
        return {TRUE}
    if not isinstance(rows, Filter):
        return set()
    if isinstance(rows.input, Join) and rows.input.kind == "inner":  # it becomes part of the join
        return set()
    if not rows.condition.columns:
        return {TRUE}
    return {node for node in lineage(rows.condition) if isinstance(node, Column)}


def _may_move_and_fail(rows: Project, tested: set[Expr], catalog: Catalog) -> bool:
    nodes = (node for value in rows.expressions for node in value.walk())
    if not any(can_fail(node, catalog) for node in nodes):
        return False
    kept = (value for value in rows.expressions if isinstance(value, Column))
    return TRUE in tested or any(not tested.isdisjoint(lineage(column)) for column in kept)


def _is_guard(rows: Relation, parent: Relation) -> bool:
    """The joins and the filter of one ``SELECT`` may run in any order, so only the last counts."""
    if isinstance(rows, Sort):
        return rows.drops_rows
    return isinstance(rows, Filter | Join) and not isinstance(parent, Filter | Join)


def _passed_down(rows: Relation, uses: _Uses, catalog: Catalog) -> _Uses:
    """The uses of the inputs of ``rows``, once DataFusion has pushed all conditions through it."""
    if isinstance(rows, Sort) and rows.drops_rows:
        return _Uses()
    passed = _Uses(set(uses.tested), set(uses.risky))
    definitions: list[tuple[Column, Expr]] = []
    if isinstance(rows, Filter | Join):
        passed.add_condition(rows.condition, catalog)
    elif isinstance(rows, Project):
        definitions += rows.items
    elif isinstance(rows, Union):
        for branch in rows.branches:
            definitions += zip(rows.columns, branch.columns, strict=True)
    for column, value in definitions:
        if column in uses.tested:
            passed.add_condition(value, catalog)
        if column in uses.risky:
            passed.risky |= value.columns
    return passed


def _without_inference(condition: Expr, risky: set[Column], catalog: Catalog) -> Expr:
    """From ``a = b AND 10 / a > 1``, DataFusion derives ``10 / b > 1`` for the other table."""

    def hidden(node: Expr) -> Expr:
        is_key = node.op == "=" and all(isinstance(operand, Column) for operand in node.args)
        if not is_key or risky.isdisjoint(node.args):
            return node
        catalog.faults.add(Fault.GUARD)
        return node.over([unsimplified(node.args[0]), node.args[1]])

    return condition.mapped(hidden)


def _with_barrier(rows: Relation, columns: set[Column]) -> Relation:
    values = [unknown(column) if column in columns else column for column in rows.columns]
    # DataFusion computes a repeated part of a condition in a projection, which could pass too.
    operands = [column for column in rows.columns if column in columns]
    hidden = rel.renamed(rows if isinstance(rows, Join) else fenced(rows, operands), values)
    return Project(hidden, tuple(zip(rows.columns, hidden.columns, strict=True)))
