"""Keeps conditions and projections above the operators that they must not pass.

A *guard* is a filter, join or limit that removes rows before a *fallible* expression sees them.
DataFusion moves both conditions and projections below a guard, so that a valid query fails.
It also moves conditions below a *total*: an aggregation without keys, which always has a row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import TRUE, Column, Expr
from laminar.query.corrections.algebra.pruning import prune_columns
from laminar.query.corrections.algebra.relations import Filter, Join, Project, Relation, Sort, Union
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import (
    behind_fence,
    behind_join,
    unknown,
    unsimplified,
)
from laminar.query.corrections.rules.optimizer.fallibility import can_fail


@dataclass(slots=True)
class _ConditionUses:
    """How the conditions that DataFusion could push down to a relation use its columns."""

    tested: set[Column] = field(default_factory=set)
    """All columns of the conditions."""
    risky: set[Column] = field(default_factory=set)
    """The columns that are operands of a fallible expression."""

    def add_condition(self, condition: Expr, catalog: Catalog) -> None:
        self.tested |= condition.columns
        for node in condition.walk():
            if can_fail(node, catalog):
                self.risky |= node.columns


def guard_filters(root: Relation, catalog: Catalog) -> Relation:
    """Put a barrier above each guard that a fallible condition could pass.

    DataFusion merges these two conditions and evaluates both for every row, so the query fails
    with a division by zero::

        before: SELECT * FROM (SELECT id, total, qty FROM t WHERE qty <> 0) WHERE total / qty > 3
        after:  SELECT * FROM (SELECT id, unknown(total) AS total, unknown(qty) AS qty
                               FROM behind_fence(t WHERE qty <> 0)) WHERE total / qty > 3

    Conditions on other columns, such as ``id``, still move down to the scan.
    """
    bottom_up = list(rel.walk(root))
    guards, above_guards = _find_guards(bottom_up)

    # Follow the conditions down, as DataFusion would push them.
    uses: dict[Relation, _ConditionUses] = defaultdict(_ConditionUses)
    risky_inputs: dict[Relation, set[Column]] = {}
    for rows in reversed(bottom_up):
        if rows not in above_guards:
            continue
        output_uses = uses[rows]
        if rows in guards:  # its barrier will stop the conditions on risky columns
            output_uses = _ConditionUses(tested=output_uses.tested - output_uses.risky)
        input_uses = _push_uses_through(rows, output_uses, catalog)
        risky_inputs[rows] = input_uses.risky
        for child in rows.inputs:
            uses[child].tested |= input_uses.tested.intersection(child.columns)
            uses[child].risky |= input_uses.risky.intersection(child.columns)

    def add_barriers(original: Relation, rows: Relation) -> Relation:
        if isinstance(rows, Filter | Join) and risky_inputs.get(original):
            rows = _hide_equalities(rows, risky_inputs[original], catalog)
        if original not in guards or not uses[original].risky:
            return rows
        catalog.faults.add(Fault.GUARD)
        return _hide_columns(rows, uses[original].risky)

    return rel.rebuilt(root, add_barriers)


def _find_guards(bottom_up: Sequence[Relation]) -> tuple[set[Relation], set[Relation]]:
    """Return the guards, and the relations that have a guard anywhere below them."""
    guards = set()
    for parent in bottom_up:
        for child in parent.inputs:
            if _is_guard(child, parent):
                guards.add(child)
    above_guards: set[Relation] = set()
    for parent in bottom_up:
        if any(child in guards or child in above_guards for child in parent.inputs):
            above_guards.add(parent)
    return guards, above_guards


def _is_guard(rows: Relation, parent: Relation) -> bool:
    if isinstance(rows, Sort):
        return rows.drops_rows
    # The joins and the filter of one SELECT may run in any order, so only the topmost counts.
    return isinstance(rows, Filter | Join) and not isinstance(parent, Filter | Join)


def _push_uses_through(rows: Relation, uses: _ConditionUses, catalog: Catalog) -> _ConditionUses:
    """Translate the ``uses`` of an operator's output into uses of its inputs."""
    if isinstance(rows, Sort) and rows.drops_rows:
        return _ConditionUses()
    input_uses = _ConditionUses(set(uses.tested), set(uses.risky))
    if isinstance(rows, Filter | Join):
        input_uses.add_condition(rows.condition, catalog)
    definitions = rows.items if isinstance(rows, Project | Union) else ()
    for column, definition in definitions:
        if column in uses.tested:  # the definition becomes part of the pushed condition
            input_uses.add_condition(definition, catalog)
        if column in uses.risky:
            input_uses.risky |= definition.columns
    return input_uses


def _hide_equalities(rows: Filter | Join, risky: set[Column], catalog: Catalog) -> Relation:
    """Replace ``a = b`` with ``unsimplified(a) = b`` if either column is risky.

    From ``a = b AND 10 / a > 1``, DataFusion would derive ``10 / b > 1`` for the other table.
    """

    def hide_equality(node: Expr) -> Expr:
        if node.op != "=" or risky.isdisjoint(node.args):
            return node
        left, right = node.args
        if not (isinstance(left, Column) and isinstance(right, Column)):
            return node
        catalog.faults.add(Fault.GUARD)
        return node.with_args([unsimplified(left), right])

    return rows.mapped(lambda condition: condition.mapped(hide_equality))


def _hide_columns(guard: Relation, risky: set[Column]) -> Relation:
    """Return ``guard`` behind a projection that no condition on a ``risky`` column can pass."""
    rows = guard
    if not isinstance(guard, Join):
        # DataFusion computes a repeated part of a condition in a projection, which could pass too.
        rows = behind_fence(guard, [column for column in guard.columns if column in risky])
    values = [unknown(column) if column in risky else column for column in guard.columns]
    hidden = rel.renamed(rows, values)
    return Project(hidden, tuple(zip(guard.columns, hidden.columns, strict=True)))


def guard_projections(root: Relation, catalog: Catalog) -> Relation:
    """Put a fence below each fallible projection that could pass a filter or a limit.

    DataFusion computes a projection before a filter if it narrows the rows and keeps the columns
    of the condition. So this query fails with a division by zero::

        before: SELECT qty, (price + tax) / qty FROM t WHERE qty <> 0
        after:  SELECT qty, (price + tax) / qty FROM behind_fence(t WHERE qty <> 0)
    """
    # For each relation, the columns of the guards that a projection above it could reach.
    reachable_guard_columns: dict[Relation, set[Expr]] = defaultdict(set)

    def add_fence(original: Relation, rows: Relation) -> Relation:
        if not isinstance(rows, Project | Filter | Sort | Union):
            return rows
        guard_columns = _guard_columns(rows)
        for child in original.inputs:
            guard_columns |= reachable_guard_columns[child]
        if isinstance(rows, Project) and _may_move_and_fail(rows, guard_columns, catalog):
            catalog.faults.add(Fault.GUARD)
            return rows.with_inputs(behind_fence(rows.input, _operand_columns(rows)))
        reachable_guard_columns[original] = guard_columns
        return rows

    return rel.rebuilt(prune_columns(root), add_fence)


def _guard_columns(rows: Relation) -> set[Expr]:
    """Return the columns that a projection must keep to pass ``rows``, with their lineage.

    The result is empty if ``rows`` is no such guard, and ``{TRUE}`` if any projection can pass.
    """
    if isinstance(rows, Sort) and rows.drops_rows:
        return {TRUE}
    if not isinstance(rows, Filter):
        return set()
    if isinstance(rows.input, Join) and rows.input.kind == "inner":
        return set()  # the filter becomes part of the join
    if not rows.condition.columns:
        return {TRUE}
    return set(ex.lineage_columns(rows.condition))


def _may_move_and_fail(projection: Project, guard_columns: set[Expr], catalog: Catalog) -> bool:
    if not guard_columns or not any(can_fail(node, catalog) for node in projection.nodes()):
        return False
    if TRUE in guard_columns:
        return True
    kept_columns = [value for value in projection.expressions if isinstance(value, Column)]
    return any(not guard_columns.isdisjoint(ex.lineage(column)) for column in kept_columns)


def _operand_columns(projection: Project) -> list[Column]:
    """Return the input columns from which ``projection`` computes something."""
    operands = ex.columns_in(value for value in projection.expressions if value.args)
    return [column for column in projection.input.columns if column in operands]


def guard_totals(root: Relation, catalog: Catalog) -> Relation:
    """Keep all conditions from being pushed below a total, or below an empty grouping set.

    DataFusion pushes down a condition that has no columns, or whose columns turn out to be
    constants. If this condition is false, the query returns a count of 0 instead of no row::

        before: SELECT count(*) FROM t HAVING (SELECT max(k) FROM s) > 99
        after:  SELECT * FROM (SELECT count(*) FROM t LIMIT 1) WHERE (SELECT max(k) FROM s) > 99
    """
    below_conditions: set[Relation] = set()
    for relation in reversed(list(rel.walk(root))):
        if relation in below_conditions or isinstance(relation, Filter | Join):
            below_conditions.update(relation.inputs)

    # An aggregation is identified by its columns, which it keeps when its input is rebuilt.
    aggregations = [rows for rows in below_conditions if isinstance(rows, rel.Aggregate)]
    affected_outputs = {rows.columns for rows in aggregations if not rows.keys or () in rows.sets}

    def add_barrier(rows: Relation) -> Relation:
        if not isinstance(rows, rel.Aggregate) or rows.columns not in affected_outputs:
            return rows
        catalog.faults.add(Fault.TOTAL)
        if not rows.keys:
            return Sort(rows, limit=1)
        # A limit would gather all groups in one task. A join works too, because DataFusion pushes
        # a condition without columns to the join's left side.
        hidden = rel.renamed(behind_join(rows), map(unknown, rows.columns))
        return Project(hidden, tuple(zip(rows.columns, hidden.columns, strict=True)))

    return rel.transformed(root, add_barrier)
