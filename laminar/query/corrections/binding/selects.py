"""Binds one ``SELECT``, with the ``ORDER BY`` that follows it.

The expressions of all clauses are bound first, because an aggregate or window function can appear
as late as in ``ORDER BY``. The operators are then stacked in SQL's order of evaluation::

    FROM → WHERE → GROUP BY → HAVING → windows → QUALIFY → select list → DISTINCT → ORDER BY

The ``_flag_*`` functions rewrite nothing. They record a fault, so that the SQL which is generated
from the algebra runs instead of the user's.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Key, without_repetitions
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Relation
from laminar.query.corrections.binding.calls import sort_key
from laminar.query.corrections.binding.grouping import (
    GroupingSet,
    bind_group_by,
    build_aggregation,
    distinct_keys,
)
from laminar.query.corrections.binding.scalars import bind
from laminar.query.corrections.binding.scopes import (
    BoundRelation,
    Entry,
    Scope,
    disambiguate,
    find_unqualified,
)
from laminar.query.corrections.binding.select_list import bind_key, bind_select_item
from laminar.query.corrections.binding.sources import bind_from
from laminar.query.corrections.binding.syntax import (
    Node,
    name_of,
    names_of,
    nodes,
    refuse,
    strip_parentheses,
    variant,
)
from laminar.query.corrections.faults import Fault, UncheckedError


@dataclass(frozen=True, slots=True)
class _Clauses:
    """The bound expressions of the clauses that are evaluated after ``WHERE``."""

    items: list[Entry]
    grouping_sets: list[GroupingSet] | None
    """None without ``GROUP BY``."""
    having: list[Expr]
    qualify: list[Expr]
    distinct_kind: str
    """The parser's name for plain ``SELECT`` ("All"), ``DISTINCT`` or ``DISTINCT ON`` ("On")."""
    distinct_on: list[Expr]
    order: list[Key]
    calls: dict[Call, Column]
    """The aggregates and window functions of all clauses, with the columns of their results."""


def bind_select(select: Node, order_by: Sequence[Node], outer: Scope) -> BoundRelation:
    """Bind a ``SELECT`` to a projection of plain columns, over a sort if ``order_by`` has keys."""
    _check_qualified_counts(select)
    source, entries = bind_from(select["from"], outer)
    scope = outer.child(entries)
    rows = rel.filtered(source, _bind_condition(select["selection"], scope))
    clauses = _bind_clauses(select, order_by, scope)

    item_values = [item.value for item in clauses.items]
    sort_values = [key.value for key in clauses.order]
    values = [*item_values, *sort_values, *clauses.distinct_on]
    rows, columns = _compute_values(rows, values, clauses)
    _check_ungrouped_columns(rows, source, clauses)

    column_by_value = dict(zip(values, columns, strict=True))
    order = [key._replace(value=column_by_value[key.value]) for key in clauses.order]
    if clauses.distinct_kind == "Distinct":
        _check_distinct_order(sort_values, item_values)
        rows = rel.Aggregate(rows, keys=tuple(dict.fromkeys(columns)))
    elif clauses.distinct_kind == "On":
        partition = [column_by_value[value] for value in clauses.distinct_on]
        rows = _keep_first_rows(rows, partition, order)

    item_columns = columns[: len(item_values)]
    result = rel.renamed(_sort(rows, order), item_columns)
    return BoundRelation.from_names(result, [item.name for item in clauses.items])


def order_result(result: BoundRelation, order_by: Sequence[Node], outer: Scope) -> BoundRelation:
    """Apply ``ORDER BY`` to a set operation or other finished result, using only its columns."""
    scope = replace(outer.child(result.entries), select_items=result.entries)
    values = [bind_key(node["expr"], scope) for node in order_by]
    rows, columns = rel.append_columns(result.relation, values)
    keys = [sort_key(node, column) for node, column in zip(order_by, columns, strict=True)]
    rows = rel.selected(_sort(rows, keys), result.relation.columns)
    return BoundRelation(rows, result.entries)


# --- Binding the clauses ---


def _bind_clauses(select: Node, order_by: Sequence[Node], scope: Scope) -> _Clauses:
    """Bind the clauses after ``WHERE``. Each step widens the scope for the clauses that follow."""
    calls: dict[Call, Column] = {}
    windows = {name_of(name): window for name, window in select["named_window"]}
    scope = replace(scope, windows=windows, calls=calls)
    items = []
    for item_node in select["projection"]:
        items += bind_select_item(item_node, scope)
    if not items:
        raise UncheckedError("it selects no column; start it with SELECT *")

    scope = replace(scope, select_items=items)
    grouping_sets = bind_group_by(select["group_by"], scope)
    if grouping_sets is not None or select["having"] or _has_aggregate(calls):
        scope = replace(scope, group_keys=set(distinct_keys(grouping_sets or [])))

    scope = replace(scope, aliases_can_shadow=True)
    having = _bind_condition(select["having"], scope)
    qualify = _bind_condition(select["qualify"], scope)

    distinct_kind, distinct_on_nodes = variant(select["distinct"] or "All")
    column_contexts = _column_contexts_of_keys(distinct_kind, scope)
    order = []
    for key_node in order_by:
        value = _bind_sort_value(key_node["expr"], column_contexts, scope)
        order.append(sort_key(key_node, value))
    distinct_on = []
    if distinct_on_nodes:
        distinct_on = _bind_distinct_on(distinct_on_nodes, column_contexts, scope)
        _flag_repeated_sort_keys(order, scope)

    if having or qualify or order or distinct_on:
        _flag_shadowed_columns(scope)
    return _Clauses(items, grouping_sets, having, qualify, distinct_kind, distinct_on, order, calls)


def _has_aggregate(calls: Iterable[Call]) -> bool:
    return any(call.frame is None for call in calls)


def _bind_condition(node: Node | None, scope: Scope) -> list[Expr]:
    """Bind ``WHERE``, ``HAVING`` or ``QUALIFY`` to one condition, or to none if it is absent."""
    if not node:
        return []
    return [disambiguate(bind(node, scope), scope.group_keys)]


def _column_contexts_of_keys(distinct_kind: str, scope: Scope) -> Collection[Expr] | None:
    """Return the parts of a sort key in which a name means a column rather than an alias.

    These are the grouping keys or the computed select items: see :func:`.scopes.disambiguate`.
    """
    if distinct_kind == "On":
        return scope.group_keys
    if distinct_kind == "All" and scope.group_keys is not None:
        return scope.group_keys
    return {item.value for item in scope.select_items if not isinstance(item.value, Column)}


def _bind_sort_value(node: Node, column_contexts: Collection[Expr] | None, scope: Scope) -> Expr:
    """Bind a key of ``ORDER BY`` or ``DISTINCT ON``, where a bare name prefers the select list."""
    identifier = strip_parentheses(node).get("Identifier")
    if identifier:
        item_value = find_unqualified(scope.select_items, name_of(identifier))
        if item_value is not None:
            return item_value
    return disambiguate(bind_key(node, scope), column_contexts)


def _bind_distinct_on(
    key_nodes: Sequence[Node], column_contexts: Collection[Expr] | None, scope: Scope
) -> list[Expr]:
    """Bind the keys of ``DISTINCT ON``.

    DataFusion takes a position for a constant, which puts all rows in one group. If ``a`` is
    1, 2, 3, DataFusion returns one row instead of three::

        before: SELECT DISTINCT ON (1) a FROM t
        after:  SELECT a FROM t QUALIFY row_number() OVER (PARTITION BY a) = 1
    """
    values = [_bind_sort_value(node, column_contexts, scope) for node in key_nodes]
    if any("Value" in node for node in key_nodes):
        scope.catalog.faults.add(Fault.SYNTAX)
    return values


def _flag_repeated_sort_keys(order: Sequence[Key], scope: Scope) -> None:
    """Record a fault if the ``ORDER BY`` of a query with ``DISTINCT ON`` repeats a key.

    DataFusion panics instead of returning the first row for each ``k``::

        before: SELECT DISTINCT ON (k) k, a FROM t ORDER BY k, 1, a
        after:  SELECT k, a FROM t
                QUALIFY row_number() OVER (PARTITION BY k ORDER BY a) = 1 ORDER BY k, a
    """
    if len(without_repetitions(order)) < len(order):
        scope.catalog.faults.add(Fault.AGGREGATE)


def _flag_shadowed_columns(scope: Scope) -> None:
    """Record a fault if a select item has the name of a different column of the input.

    In later clauses, DataFusion can choose the wrong meaning of that name. If ``a`` is 1, 2, 3,
    DataFusion negates the alias, and returns -1, -2, -3 instead of -3, -2, -1::

        before: SELECT -a AS a FROM t ORDER BY -a
        after:  SELECT -a AS a2 FROM t ORDER BY a2
    """
    input_columns = {(entry.name, entry.value) for entry in scope.entries}
    input_names = {entry.name for entry in scope.entries}
    for item in scope.select_items:
        is_input_column = (item.name, item.value) in input_columns
        if item.name and item.name in input_names and not is_input_column:
            scope.catalog.faults.add(Fault.NAMES)


# --- Building the operators ---


def _compute_values(
    rows: Relation, values: Sequence[Expr], clauses: _Clauses
) -> tuple[Relation, list[Column]]:
    """Apply the clauses from ``GROUP BY`` to ``QUALIFY``, and then add a column for each value."""
    key_columns: dict[Expr, Expr] = {}
    if clauses.grouping_sets is not None or clauses.having or _has_aggregate(clauses.calls):
        grouping_sets = clauses.grouping_sets or [[]]  # by default, all rows are one group
        rows, key_columns = build_aggregation(rows, grouping_sets, clauses.calls)

    def use_key_columns(value: Expr) -> Expr:
        """Above ``GROUP BY a + b``, read ``a + b`` from the column of that key."""
        if not key_columns:
            return value
        return value.replaced(key_columns)

    rows = rel.filtered(rows, map(use_key_columns, clauses.having))
    window_calls = []
    for call, column in clauses.calls.items():
        if call.frame is not None:
            window_calls.append((column, call.mapped(use_key_columns)))
    if window_calls:
        rows = rel.with_calls(rel.Window(rows), window_calls)
    rows = rel.filtered(rows, map(use_key_columns, clauses.qualify))
    return rel.append_columns(rows, map(use_key_columns, values))


def _keep_first_rows(rows: Relation, partition: Sequence[Column], order: Sequence[Key]) -> Relation:
    """Keep the first row of each partition, as ``DISTINCT ON`` does."""
    order_within_partition = [key for key in order if key.value not in partition]
    rows, row_number = rel.append_row_number(rows, partition, order_within_partition)
    return rel.Filter(rows, ex.infix("=", row_number, ex.number(1)))


def _sort(rows: Relation, keys: Sequence[Key]) -> Relation:
    if not keys:
        return rows
    return rel.Sort(rows, without_repetitions(keys))


# --- Checks ---


def _check_ungrouped_columns(rows: Relation, source: Relation, clauses: _Clauses) -> None:
    """Stop the rewrite if a column of this ``SELECT`` is read where no operator provides it."""
    own_columns = {*source.columns, *clauses.calls.values()}
    ungrouped = rows.outer_references & own_columns
    if ungrouped:
        name = min(column.name for column in ungrouped)
        raise UncheckedError(f'the column "{name}" must appear in GROUP BY, or in an aggregate')


def _check_distinct_order(sort_values: Sequence[Expr], item_values: Sequence[Expr]) -> None:
    """Stop the rewrite if a sort key of ``SELECT DISTINCT`` is not a function of the select list.

    The keys are made distinct together with the items, so any other key could add rows.
    """
    items_as_constants = dict.fromkeys(item_values, ex.NULL)
    for value in sort_values:
        if not value.replaced(items_as_constants).is_constant:
            raise UncheckedError("ORDER BY an expression that SELECT DISTINCT lacks")


def _check_qualified_counts(select: Node) -> None:
    """Refuse ``count(t.*)`` if an outer join can pad ``t`` with nulls.

    DataFusion reads the call as ``count(*)``, which also counts the padded rows.
    """
    padded_names = _names_on_padded_sides(select["from"])
    if not padded_names:
        return
    for node in nodes([select["projection"], select["having"]]):
        if "Unnamed" not in node:  # not an argument of a function
            continue
        kind, qualifier = variant(node["Unnamed"])
        if kind == "QualifiedWildcard" and names_of(qualifier)[-1] in padded_names:
            refuse(node, "count(table.*) is not supported after an outer join: count its key")


def _names_on_padded_sides(from_items: Sequence[Node]) -> set[str]:
    """Return all identifiers in the parts of ``FROM`` that an outer join may pad with nulls."""
    padded_sides = []
    for from_item in from_items:
        for join in from_item["joins"]:
            kind, _ = variant(join["join_operator"])
            if kind in ("Left", "LeftOuter"):
                padded_sides.append(join["relation"])
            elif kind in ("Right", "RightOuter", "FullOuter"):
                padded_sides.append(from_item)
    names = set()
    for node in nodes(padded_sides):
        is_identifier = "quote_style" in node and "span" in node
        if is_identifier:
            names.add(name_of(node))
    return names
