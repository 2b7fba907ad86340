"""Binds one ``SELECT``: FROM, WHERE, GROUP BY, HAVING, windows, QUALIFY, DISTINCT, ORDER BY."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import combinations, product
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Call, Key, Relation
from laminar.query.corrections.binding.aliases import settled
from laminar.query.corrections.binding.calls import sort_key
from laminar.query.corrections.binding.scalars import bind, field
from laminar.query.corrections.binding.scopes import Bound, Entry, Scope, find
from laminar.query.corrections.binding.sources import bind_from
from laminar.query.corrections.binding.syntax import (
    Node,
    defined_name,
    name_of,
    names_of,
    nodes,
    refuse,
    text_of,
    variant,
)
from laminar.query.corrections.faults import Fault, UncheckedError

_GROUPING_SETS_MAX: Final = 4096


def bind_select(select: Node, order_by: Sequence[Node], outer: Scope) -> Bound:
    """The result is a projection of columns, over a sort if there is an ``ORDER BY``."""
    _check_counts(select)
    source, entries = bind_from(select["from"], outer)
    scope = outer.child(entries)
    rows = rel.filtered(source, _conditions(select["selection"], scope))
    calls: dict[Call, Column] = {}
    windows = {name_of(name): window for name, window in select["named_window"]}
    scope = replace(scope, windows=windows, calls=calls)
    items = [entry for item in select["projection"] for entry in _items(item, scope)]
    if not items:
        raise UncheckedError("it selects no column")
    scope = replace(scope, aliases=items)
    sets = _grouping_sets(select["group_by"], scope)
    if sets is not None or select["having"] or any(call.frame is None for call in calls):
        scope = replace(scope, group_keys={key for keys in sets or () for key in keys})
    scope = replace(scope, offers_aliases=True)
    having, qualify = (_conditions(select[key], scope) for key in ("having", "qualify"))
    mode, distinct_on = variant(select["distinct"] or "All")
    known = _known_to_keys(mode, scope)
    order = [sort_key(key, _sort_value(key["expr"], known, scope)) for key in order_by]
    on = [_sort_value(node, known, scope) for node in distinct_on or ()]
    if any("Value" in node for node in distinct_on or ()):  # DataFusion takes it for a constant
        scope.catalog.faults.add(Fault.SYNTAX)
    if on and len(rel.without_repetitions(order)) < len(order):  # DataFusion panics
        scope.catalog.faults.add(Fault.AGGREGATE)
    if (having or qualify or order or on) and _hides_a_column(scope):
        scope.catalog.faults.add(Fault.NAMES)

    grouped: Callable[[Expr], Expr] = lambda value: value  # noqa: E731
    if sets is not None or having or any(call.frame is None for call in calls):
        rows, grouped = _aggregate(rows, sets or [[]], scope)
    rows = rel.filtered(rows, map(grouped, having))
    if windowed := [(out, it.mapped(grouped)) for it, out in calls.items() if it.frame is not None]:
        rows = rel.Window(*rel.with_arguments(rows, windowed))
    rows = rel.filtered(rows, map(grouped, qualify))
    values = [*(item.value for item in items), *(key.value for key in order), *on]
    rows, columns = rel.extended(rows, map(grouped, values))
    if ungrouped := rows.free & {*source.columns, *calls.values()}:
        name = min(column.name for column in ungrouped)
        raise UncheckedError(f'the column "{name}" must appear in GROUP BY, or in an aggregate')
    computed = dict(zip(values, columns, strict=True))
    if mode == "Distinct":
        _check_distinct_order(order, items)
        rows = rel.Aggregate(rows, (), tuple(dict.fromkeys(columns)))
    order = [key._replace(value=computed[key.value]) for key in order]
    if mode == "On":
        rows = _first_rows(rows, [computed[value] for value in on], order)
    result = rel.renamed(sorted_by(rows, order), columns[: len(items)])
    pairs = zip(items, result.columns, strict=True)
    return Bound(result, [Entry(None, item.name, column) for item, column in pairs])


def order_result(rows: Bound, order_by: Sequence[Node], outer: Scope) -> Bound:
    """``ORDER BY`` on the result of a set operation."""
    scope = replace(outer.child(rows.entries), aliases=rows.entries)
    order = [sort_key(key, _listed(key["expr"], scope)) for key in order_by]
    relation, columns = rel.extended(rows.relation, (key.value for key in order))
    keys = [key._replace(value=column) for key, column in zip(order, columns, strict=True)]
    return Bound(rel.selected(sorted_by(relation, keys), rows.relation.columns), rows.entries)


def sorted_by(rows: Relation, keys: Sequence[Key]) -> Relation:
    """The rows themselves if there is no key."""
    return rel.Sort(rows, rel.without_repetitions(keys)) if keys else rows


def _check_counts(select: Node) -> None:
    """DataFusion reads ``count(t.*)`` as ``count(*)``, which differs after an outer join."""
    padded: set[str] = set()
    for table in select["from"]:
        for join in table["joins"]:
            kind = variant(join["join_operator"])[0]
            if kind in ("Left", "LeftOuter", "Right", "RightOuter", "FullOuter"):
                side = join["relation"] if kind.startswith("Left") else table
                padded.update(
                    name_of(it) for it in nodes(side) if "quote_style" in it and "span" in it
                )
    for node in nodes([select["projection"], select["having"]]) if padded else ():
        kind, name = variant(node.get("Unnamed", ""))
        if kind == "QualifiedWildcard" and names_of(name)[-1] in padded:
            refuse(node, "count(table.*) is not supported after an outer join: count its key")


def _conditions(node: Node, scope: Scope) -> list[Expr]:
    return [settled(bind(node, scope), scope.group_keys)] if node else []


def _hides_a_column(scope: Scope) -> bool:
    """Whether an item has the name of another column of the input."""
    columns = {(entry.name, entry.value) for entry in scope.entries}
    items = {(item.name, item.value) for item in scope.aliases if item.name}
    new_names = {name for name, _ in items - columns}
    return any(name in new_names for name, _ in columns)


def _known_to_keys(mode: str, scope: Scope) -> Collection[Expr] | None:
    """The parts of a sort key in which a name means the column: see :func:`.aliases.settled`."""
    if mode == "On" or (mode == "All" and scope.group_keys is not None):
        return scope.group_keys
    return {item.value for item in scope.aliases if not isinstance(item.value, Column)}


def _sort_value(node: Node, known: Collection[Expr] | None, scope: Scope) -> Expr:
    """A key of ``ORDER BY`` or ``DISTINCT ON``."""
    if identifier := _without_parentheses(node).get("Identifier"):
        item = find(scope.aliases, None, name_of(identifier))
        if item is not None:
            return item
    return settled(_listed(node, scope), known)


def _without_parentheses(node: Node) -> Node:
    while "Nested" in node:
        node = node["Nested"]
    return node


def _listed(node: Node, scope: Scope) -> Expr:
    """An expression, or the position of an item of the select list."""
    value = bind(node, scope)
    if value.op != "NUMBER" or "Value" not in _without_parentheses(node):
        return value
    if "Nested" in node:  # DataFusion sorts by the constant
        scope.catalog.faults.add(Fault.NAMES)
    if not value.key.isdecimal() or not 1 <= int(value.key) <= len(scope.aliases):
        raise UncheckedError(f"no column at position {value.key}")
    return scope.aliases[int(value.key) - 1].value


def _items(item: Node, scope: Scope) -> list[Entry]:
    kind, body = variant(item)
    if kind == "ExprWithAlias":
        name = body["alias"]["value"]
        if "Value" in body["expr"] and name[:1] == "_" and name[1:2].isdigit():
            refuse(body, "a number cannot contain an underscore: remove it, or quote the alias")
        return _expanded(Entry(None, name_of(body["alias"]), bind(body["expr"], scope)), scope)
    if kind == "UnnamedExpr":
        value = bind(body, scope)
        name = _implied_name(body, value)
        if name is None and Fault.FUNCTION in scope.catalog.faults:  # DataFusion cannot name it
            name = text_of(body)
        return _expanded(Entry(None, name, value), scope)
    entries = [entry for entry in scope.entries if not entry.is_hidden]
    if any(entry.is_merged for entry in entries):  # DataFusion keeps the key of either side
        scope.catalog.faults.add(Fault.USING)
    if kind == "Wildcard":
        return _starred([entry for entry in entries if not entry.is_merged], body, scope)
    table = defined_name(body[0]["ObjectName"]) if "ObjectName" in body[0] else ""
    if not (entries := [entry for entry in entries if entry.table == table]):
        raise UncheckedError(f"no table named {table}")
    return _starred(entries, body[1], scope)


def _implied_name(node: Node, value: Expr) -> str | None:
    kind, body = variant(node)
    if kind == "Nested":
        return _implied_name(body, value)
    if kind in ("Identifier", "CompoundIdentifier") and isinstance(value, Column):
        return name_of(body if kind == "Identifier" else body[-1])
    is_count = isinstance(value, Column) and getattr(value.origin, "key", "") == "count(*)"
    return "count(*)" if is_count else None


def _expanded(item: Entry, scope: Scope) -> list[Entry]:
    """``unnest`` of a struct gives a column for each field."""
    if item.value.op == "unnest" and len(item.value.args) == 1:
        [struct] = item.value.args
        if pa.types.is_struct(kind := scope.catalog.type_of(struct)):
            return [Entry(None, None, field(struct, name)) for name in kind.names]
    return [item]


def _starred(entries: Sequence[Entry], options: Node, scope: Scope) -> list[Entry]:
    excluded: list[Node] = []
    if options["opt_exclude"]:
        kind, names = variant(options["opt_exclude"])
        excluded += [names] if kind == "Single" else names
    if names := options["opt_except"]:
        excluded += [names["first_element"], *names["additional_elements"]]
    items = options["opt_replace"]["items"] if options["opt_replace"] else []
    values = {name_of(item["column_name"]): bind(item["expr"], scope) for item in items}
    without = set(map(name_of, excluded))
    for name in {*without, *values} - {entry.name for entry in entries}:
        raise UncheckedError(f"no column named {name}")
    kept = [entry for entry in entries if entry.name not in without]
    return [Entry(None, it.name, values.get(it.name or "", it.value)) for it in kept]


def _grouping_sets(group_by: Node, scope: Scope) -> list[list[Expr]] | None:
    """None without ``GROUP BY``."""
    kind, body = variant(group_by)
    keys, modifiers = ([], body) if kind == "All" else body
    listed = partial(_listed, scope=scope)
    if modifiers:
        if kind == "All" or modifiers not in (["Rollup"], ["Cube"]):
            refuse(group_by, "this modifier of GROUP BY is not supported: use GROUPING SETS")
        scope.catalog.faults.add(Fault.SYNTAX)
        return list(_sets({modifiers[0]: [[key] for key in keys]}, listed))
    if kind == "All":
        results = set((scope.calls or {}).values())
        return [[it.value for it in scope.aliases if results.isdisjoint(it.value.columns)]]
    sets = _product([list(_sets(key, listed)) for key in keys])
    if keys and not any(sets):  # serialization loses an aggregation without keys and calls
        scope.catalog.faults.add(Fault.SYNTAX)
    return sets if keys else None


def _sets(node: Node, listed: Callable[[Node], Expr]) -> Iterator[list[Expr]]:
    kind, body = variant(node)
    if kind not in ("GroupingSets", "Rollup", "Cube"):
        yield list(map(listed, body)) if kind == "Tuple" else [listed(node)]
        return
    if kind == "GroupingSets":
        for keys in body:
            yield from _product([list(_sets(key, listed)) for key in keys])
        return
    units = [list(map(listed, keys)) for keys in body]
    if kind == "Cube" and 2 ** len(units) > _GROUPING_SETS_MAX:
        raise UncheckedError("too many grouping sets")
    for size in range(len(units), -1, -1):
        for chosen in combinations(units, size) if kind == "Cube" else [units[:size]]:
            yield [key for unit in chosen for key in unit]


def _product(factors: Sequence[list[list[Expr]]]) -> list[list[Expr]]:
    sets: list[list[Expr]] = [[]]
    for factor in factors:
        if len(sets) * len(factor) > _GROUPING_SETS_MAX:
            raise UncheckedError("too many grouping sets")
        sets = [left + right for left, right in product(sets, factor)]
    return sets


def _aggregate(
    rows: Relation, sets: Sequence[Sequence[Expr]], scope: Scope
) -> tuple[Relation, Callable[[Expr], Expr]]:
    """The aggregation, and what puts its keys in place of their expressions."""
    values = list(dict.fromkeys(key for keys in sets for key in keys))
    rows, columns = rel.extended(rows, values)
    keys: dict[Expr, Expr] = dict(zip(values, columns, strict=True))
    calls = [
        (out, call.mapped(lambda it: keys.get(it, it)) if call.name == "grouping" else call)
        for call, out in (scope.calls or {}).items()
        if call.frame is None
    ]
    if not values:
        calls = calls or [Call("count").named()]
    grouping = tuple(tuple(it for it in columns if it in map(keys.get, one)) for one in sets)
    aggregate = rel.aggregated(rows, calls, columns)
    if len(sets) > 1 and not values:
        copies = rel.union([rel.renamed(rel.ONE_ROW, [ex.TRUE]) for _ in sets])
        return rel.Join("inner", aggregate, copies), lambda value: value
    if len(sets) > 1:
        aggregate = replace(aggregate, sets=grouping)
    return aggregate, lambda value: value.replaced(keys)


def _check_distinct_order(order: Sequence[Key], items: Sequence[Entry]) -> None:
    """A key that follows from the items adds no row when it is made distinct with them."""
    without_items = dict.fromkeys((item.value for item in items), ex.NULL)
    if not all(key.value.replaced(without_items).is_constant for key in order):
        raise UncheckedError("ORDER BY an expression that SELECT DISTINCT lacks")


def _first_rows(rows: Relation, on: Sequence[Column], order: Sequence[Key]) -> Relation:
    rows, number = rel.numbered(rows, on, [key for key in order if key.value not in on])
    return rel.Filter(rows, ex.infix("=", number, ex.number(1)))
