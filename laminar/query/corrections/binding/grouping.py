"""Binds ``GROUP BY``, and builds the aggregation of a ``SELECT``.

Every form of the clause is expanded to a list of grouping sets::

    GROUP BY a, b               (a, b)
    GROUP BY a, ROLLUP (b, c)   (a, b, c), (a, b), (a)
    GROUP BY CUBE (a, b)        (a, b), (a), (b), ()
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import chain, combinations, product
from typing import Final, TypeAlias

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Relation
from laminar.query.corrections.binding.scopes import Scope
from laminar.query.corrections.binding.select_list import bind_key
from laminar.query.corrections.binding.syntax import Node, refuse, variant
from laminar.query.corrections.faults import Fault, UncheckedError

GroupingSet: TypeAlias = list[Expr]

_GROUPING_SETS_MAX: Final = 4096
_UNSUPPORTED_MODIFIER: Final = "this modifier of GROUP BY is not supported: use GROUPING SETS"


def bind_group_by(group_by: Node, scope: Scope) -> list[GroupingSet] | None:
    """Return the grouping sets of a ``SELECT``, or None if it has no ``GROUP BY``."""
    kind, body = variant(group_by)
    if kind == "All":
        if body:  # its modifiers
            refuse(group_by, _UNSUPPORTED_MODIFIER)
        return [_keys_of_group_by_all(scope)]

    elements, modifiers = body
    if modifiers:
        if modifiers not in (["Rollup"], ["Cube"]):
            refuse(group_by, _UNSUPPORTED_MODIFIER)
        return _expand_modifier(modifiers[0], elements, scope)
    if not elements:
        return None
    grouping_sets = _expand_elements(elements, scope)
    _flag_empty_grouping(grouping_sets, scope)
    return grouping_sets


def _keys_of_group_by_all(scope: Scope) -> GroupingSet:
    """Return the select items that contain neither an aggregate nor a window function."""
    results = set((scope.calls or {}).values())
    return [item.value for item in scope.select_items if results.isdisjoint(item.value.columns)]


def _expand_modifier(modifier: str, key_nodes: Sequence[Node], scope: Scope) -> list[GroupingSet]:
    """Expand ``WITH ROLLUP`` or ``WITH CUBE``.

    DataFusion ignores the modifier. If ``t`` has three rows, DataFusion omits the total (NULL, 3)::

        before: SELECT k, count(*) FROM t GROUP BY k WITH ROLLUP
        after:  SELECT k, count(*) FROM t GROUP BY GROUPING SETS ((k), ())
    """
    scope.catalog.faults.add(Fault.SYNTAX)
    units = [[node] for node in key_nodes]
    return _expand_element({modifier: units}, scope)


def _flag_empty_grouping(grouping_sets: Sequence[GroupingSet], scope: Scope) -> None:
    """Record a fault if ``GROUP BY`` has no key at all.

    DataFusion's serialization loses an aggregation without keys and calls. The deserialized plan,
    which is what a worker runs, returns no row instead of one::

        before: SELECT 1 FROM t GROUP BY GROUPING SETS (())
        after:  SELECT 1 FROM (SELECT count(*) FROM t)
    """
    if not any(grouping_sets):
        scope.catalog.faults.add(Fault.SYNTAX)


def _expand_elements(elements: Sequence[Node], scope: Scope) -> list[GroupingSet]:
    """Expand a list such as ``a, ROLLUP (b, c)`` to the cross product of its elements' sets."""
    sets_by_element = [_expand_element(element, scope) for element in elements]
    grouping_sets: list[GroupingSet] = [[]]
    for element_sets in sets_by_element:
        _check_set_count(len(grouping_sets) * len(element_sets))
        grouping_sets = [left + right for left, right in product(grouping_sets, element_sets)]
    return grouping_sets


def _expand_element(element: Node, scope: Scope) -> list[GroupingSet]:
    kind, body = variant(element)
    if kind == "GroupingSets":
        grouping_sets = []
        for elements in body:
            grouping_sets += _expand_elements(elements, scope)
        return grouping_sets
    if kind in ("Rollup", "Cube"):
        # The keys of a unit, such as (b, c) in ROLLUP (a, (b, c)), are kept or dropped together.
        units = [_bind_keys(unit, scope) for unit in body]
        return _rollup(units) if kind == "Rollup" else _cube(units)
    return [_bind_keys(body if kind == "Tuple" else [element], scope)]


def _bind_keys(key_nodes: Sequence[Node], scope: Scope) -> GroupingSet:
    return [bind_key(node, scope) for node in key_nodes]


def _rollup(units: Sequence[GroupingSet]) -> list[GroupingSet]:
    """Return a grouping set for each prefix of ``units``, the longest first."""
    return [_concatenate(units[:size]) for size in range(len(units), -1, -1)]


def _cube(units: Sequence[GroupingSet]) -> list[GroupingSet]:
    """Return a grouping set for each subset of ``units``, the largest first."""
    _check_set_count(2 ** len(units))
    grouping_sets = []
    for size in range(len(units), -1, -1):
        for subset in combinations(units, size):
            grouping_sets.append(_concatenate(subset))
    return grouping_sets


def _concatenate(key_lists: Iterable[GroupingSet]) -> list[Expr]:
    return list(chain.from_iterable(key_lists))


def _check_set_count(count: int) -> None:
    if count > _GROUPING_SETS_MAX:
        raise UncheckedError("too many grouping sets")


def distinct_keys(grouping_sets: Iterable[GroupingSet]) -> list[Expr]:
    """Return each key of the grouping sets once, in the order of first appearance."""
    return list(dict.fromkeys(_concatenate(grouping_sets)))


def build_aggregation(
    rows: Relation, grouping_sets: Sequence[GroupingSet], calls: Mapping[Call, Column]
) -> tuple[Relation, dict[Expr, Expr]]:
    """Group ``rows``, and compute the aggregates among ``calls``.

    Returns the aggregation, and a map from the expression of each key to the column that holds it.
    """
    keys = distinct_keys(grouping_sets)
    rows, key_columns = rel.append_columns(rows, keys)
    column_by_key: dict[Expr, Expr] = dict(zip(keys, key_columns, strict=True))

    def to_key_column(value: Expr) -> Expr:
        return column_by_key.get(value, value)

    aggregates = []
    for call, column in calls.items():
        if call.frame is not None:
            continue
        if call.name == "grouping":  # its arguments must be the columns of grouping keys
            aggregates.append((column, call.mapped(to_key_column)))
        else:
            aggregates.append((column, call))
    if not keys and not aggregates:
        # Otherwise the SQL would not aggregate.
        aggregates.append(Call("count").with_result_column())

    aggregation = rel.aggregated(rows, aggregates, key_columns)
    if len(grouping_sets) == 1:
        return aggregation, column_by_key
    if not keys:  # GROUPING SETS ((), ()) returns the total once for each set
        row_per_set = rel.union([rel.renamed(rel.ONE_ROW, [ex.TRUE]) for _ in grouping_sets])
        return rel.Join("inner", aggregation, row_per_set), column_by_key
    column_sets = []
    for grouping_set in grouping_sets:
        members = set(map(to_key_column, grouping_set))
        column_sets.append(tuple(column for column in key_columns if column in members))
    return replace(aggregation, sets=tuple(column_sets)), column_by_key
