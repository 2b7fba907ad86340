"""Finds the columns that DataFusion may wrongly take for constant, sorted or unique.

Such a false property arises at one operator, and spreads upwards to every column that is computed
from the affected one. :mod:`.keys` hides these unsafe columns where they are keys.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import (
    Aggregate,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    Union,
    Window,
)
from laminar.query.plan.windows import RANKS

_MANY_TO_ONE: Final = ("CAST", "arrow_cast", "/", "*")
"""Operators ``f`` for which DataFusion concludes from ``f(x) = 1`` that ``x`` is constant."""


class FalseProperties(NamedTuple):
    """The columns of a relation, by what DataFusion may take them for."""

    constant: frozenset[Column]
    """Columns that may pass for constant."""
    sorted: frozenset[Column]
    """Columns that may pass for sorted, including all of ``constant``."""
    unique: frozenset[Column]
    """The keys of an aggregation, and row numbers."""
    unique_before_join: frozenset[Column]
    """The ``unique`` columns that a join may have repeated since. DataFusion takes groups by such
    a column and further keys for unique by that column alone."""


class PropertyAnalysis:
    """Computes and caches the :class:`FalseProperties` of the relations of the query ``root``."""

    def __init__(self, root: Relation) -> None:
        self._pinned_columns = _columns_pinned_by_conditions(root)
        self._properties: dict[Relation, FalseProperties] = {}

    def false_properties_of(self, rows: Relation) -> FalseProperties:
        """Return the unsafe columns in the output of ``rows``."""
        for relation in rel.walk(rows):
            if relation not in self._properties:
                self._properties[relation] = self._derive(relation)
        return self._properties[rows]

    def _derive(self, rows: Relation) -> FalseProperties:
        """Combine the false properties that ``rows`` inherits with the ones that it adds."""
        inputs = [self._properties[child] for child in rows.inputs]
        constant = _inherit(rows, [properties.constant for properties in inputs])
        ordered = _inherit(rows, [properties.sorted for properties in inputs])
        unique = _inherit(rows, [properties.unique for properties in inputs])
        unique_before_join = _inherit(
            rows, [properties.unique_before_join for properties in inputs]
        )

        pinned = self._pinned_columns.intersection(rows.columns)
        constant = constant.union(_unsafe_constants(rows), pinned)
        ordered = ordered.union(constant, _unsafe_sort_keys(rows))
        if isinstance(rows, Aggregate):
            unique = frozenset(rows.keys)
            unique_before_join = frozenset()
        elif isinstance(rows, Join) and rows.kind not in ("semi", "anti"):
            unique_before_join = unique
        return FalseProperties(
            constant, ordered, unique | unique_row_numbers(rows), unique_before_join
        )


def unique_row_numbers(rows: Relation) -> set[Column]:
    """Return the columns that ``rows`` computes as ``row_number()`` without ``PARTITION BY``."""
    calls = rows.calls if isinstance(rows, Window) else ()
    return {output for output, call in calls if call.name == "row_number" and not call.partition}


def _columns_pinned_by_conditions(root: Relation) -> set[Column]:
    """Return the columns that may pass for constant through a condition, wherever it is pushed."""
    conditions = []
    for rows in rel.walk(root):
        if isinstance(rows, Filter | Join):
            conditions += ex.conjuncts(rows.condition)

    pinned: set[Column] = set()
    for condition in conditions:
        for node in ex.lineage(condition):
            if node.op in _MANY_TO_ONE and len(node.columns) == 1:
                pinned |= ex.lineage_columns(node)
    for condition in conditions:
        if _equates_columns(condition) and not pinned.isdisjoint(condition.args):
            pinned |= condition.columns
    return pinned


def _equates_columns(condition: Expr) -> bool:
    return condition.op == "=" and all(isinstance(operand, Column) for operand in condition.args)


def _unsafe_constants(rows: Relation) -> tuple[Column, ...]:
    """Return the columns for which ``rows`` makes DataFusion's knowledge of constants unsafe.

    DataFusion keeps a column constant although an outer join or a grouping set adds nulls to it.
    DataFusion also omits a sort by a literal from below a join, and then rejects its own plan.
    """
    if isinstance(rows, Aggregate) and rows.sets:
        return rows.keys
    if not isinstance(rows, Join):
        return ()
    columns = tuple(column for column in rows.columns if ex.definition_of(column).is_constant)
    if rows.kind in ("right", "full"):
        columns += rows.left.columns
    if rows.kind in ("left", "full"):
        columns += rows.right.columns
    return columns


def _unsafe_sort_keys(rows: Relation) -> tuple[Column, ...]:
    """Return the columns by which DataFusion cannot safely sort the output of ``rows``."""
    if isinstance(rows, Window):
        # A running minimum passes for sorted, although its nulls are not.
        return tuple(output for output, call in rows.calls if call.name not in RANKS)
    if isinstance(rows, Union):
        # A later sort is pushed into each branch, without the keys that are constant there.
        return rows.columns
    if isinstance(rows, Sort) and (rows.offset or (rows.keys and rows.limit is not None)):
        # A later sort is pushed below the offset, together with the limit. It is also pushed below
        # a limit's merge, which ignores that sort's further keys.
        return rows.columns
    return ()


def _inherit(rows: Relation, unsafe_by_input: list[frozenset[Column]]) -> frozenset[Column]:
    """Return the columns that ``rows`` passes on, or computes, from unsafe input columns."""
    unsafe = frozenset[Column]().union(*unsafe_by_input)
    if isinstance(rows, Project | Union):
        return frozenset(output for output, value in rows.items if _visibly_uses(value, unsafe))
    return unsafe.intersection(rows.columns)


def _visibly_uses(value: Expr, columns: frozenset[Column]) -> bool:
    """Whether ``value`` uses one of ``columns`` outside an ``unknown`` barrier."""
    if value in columns:
        return True
    if value.op == "UNKNOWN":
        return False
    return any(_visibly_uses(operand, columns) for operand in value.args)
