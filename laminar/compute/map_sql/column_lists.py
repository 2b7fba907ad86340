"""The columns that the clauses of a query produce, in DuckDB's order and with its names. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

import pyarrow as pa

from laminar.compute.map_sql.relations import Column, Relation, Scope, coalesced, positional
from laminar.compute.map_sql.syntax import arguments, expressions, ordinal
from laminar.io.read.where.sql import Node


def grouping_term(node: Node, scope: Scope, outputs: Sequence[Column]) -> Column:
    """An item of GROUP BY or DISTINCT ON, which may be the number of an output column."""
    index, known = ordinal(node), positional(outputs)
    return known[index] if index is not None and 0 <= index < len(known) else scope.value(node)


def output_columns(select: Node, scope: Scope) -> list[Column]:
    """The columns of a SELECT list."""
    columns: list[Column] = []
    for item in select["select_list"]:
        if item["class"] == "STAR" and not item["columns"]:
            columns += _star(item, scope)
        elif _expands(item, scope):
            columns.append(Column(None))
        else:
            name = item["alias"] or item.get("column_names", [""])[-1]
            columns.append(replace(scope.value(item), name=name.lower(), hidden=False))
    return columns


def _star(star: Node, scope: Scope) -> Iterator[Column]:
    table = star["relation_name"].lower()
    columns = scope.visible(table) if table else scope.visible()
    qualified = [*star["qualified_exclude_list"], *(entry["key"] for entry in star["rename_list"])]
    # Which side of USING remains after a qualified exclusion is not worth modelling.
    has_using = any(column.hidden for column in scope.columns)
    is_unclear = has_using and any(entry["table"] for entry in qualified)
    if is_unclear or not columns:  # without columns, it expands a struct
        yield Column(None)
        return
    excluded = {("", name.lower()) for name in star["exclude_list"]}
    excluded |= set(map(_qualified, star["qualified_exclude_list"]))
    renamed = {_qualified(entry["key"]): entry["value"].lower() for entry in star["rename_list"]}
    replaced = {entry["key"].lower(): entry["value"] for entry in star["replace_list"]}
    for column in columns:
        bare, with_table = ("", column.name or ""), (column.table, column.name or "")
        if bare not in excluded and with_table not in excluded:
            value = scope.value(replaced[column.name]) if column.name in replaced else column
            name = renamed.get(bare, renamed.get(with_table, column.name))
            yield replace(value, name=name, hidden=False)


def _qualified(name: Node) -> tuple[str, str]:
    return name["table"].lower(), name["column"].lower()


def _expands(item: Node, scope: Scope) -> bool:
    """Whether an item of a SELECT list may stand for several columns."""
    if item.get("function_name", "").lower() in ("unnest", "unlist") and arguments(item):
        first, *options = arguments(item)
        origin = scope.value(first).origin
        may_be_struct = pa.types.is_struct(origin.kind) if origin else not item["alias"]
        if options or may_be_struct:
            return True
    return any(node["class"] == "STAR" for node in expressions([item]))


def generated_columns(table: Node, scope: Scope) -> tuple[Column, ...]:
    """The columns of VALUES or of a table function."""
    if table["type"] == "EXPRESSION_LIST":
        return tuple(Column(f"col{index}") for index in range(len(table["values"][0])))
    name = table["function"]["function_name"].lower()
    is_single = name in ("range", "generate_series")
    if name == "unnest":
        is_single = not _expands({**table["function"], "alias": name}, scope)
    if is_single and table["with_ordinality"] == "WITHOUT_ORDINALITY":
        return (Column(name),)
    return (Column(None),)


def with_names(rows: Relation, names: Sequence[str]) -> Relation:
    """``rows`` with new names for its first columns."""
    known = positional(rows.columns)
    columns = [
        replace(column, name=name.lower()) for column, name in zip(known, names, strict=False)
    ]
    if len(names) <= len(known):
        return replace(rows, columns=(*columns, *rows.columns[len(names) :]))
    columns += [Column(name.lower()) for name in names[len(known) :]]
    return replace(rows, columns=(*columns, Column(None)))


def paired_columns(
    left: Relation, right: Relation, *, by_name: bool
) -> list[tuple[Column, Column]]:
    """The columns that a set operation combines."""
    if by_name:
        unpaired = {column.name: column for column in right.columns}
        pairs = []
        for column in left.columns:
            namesake = unpaired.pop(column.name, Column()) if column.name else Column()
            pairs.append((column, namesake))
        return pairs + [(Column(name), column) for name, column in unpaired.items()]
    known = list(zip(positional(left.columns), positional(right.columns), strict=False))
    return known + [(Column(column.name), Column()) for column in left.columns[len(known) :]]


def using_pairs(join: Node, left: Relation, right: Relation) -> list[tuple[int, int]]:
    """The columns that USING or NATURAL equates, as indices into those of both sides."""
    in_left, in_right = _indices(left, 0), _indices(right, len(left.columns))
    names = [name.lower() for name in join["using_columns"]]
    if join["ref_type"] == "NATURAL":
        names = list(in_left)
    shared = [name for name in names if name in in_left and name in in_right]
    return [(in_left[name], in_right[name]) for name in shared]


def _indices(side: Relation, start: int) -> dict[str, int]:
    """By name, the index of the first visible column, counted from ``start``."""
    numbered = reversed(list(enumerate(side.columns, start)))
    return {column.name: index for index, column in numbered if column.name and not column.hidden}


def with_using(rows: Relation, using: Sequence[tuple[int, int]], kind: str) -> Relation:
    """Put the merged column of each USING pair in the place of the left one."""
    columns, hidden = list(rows.columns), []
    for first, second in using:
        left, right = rows.columns[first], rows.columns[second]
        merged = right if kind == "RIGHT" else left
        if kind in ("FULL", "OUTER"):
            merged = coalesced(left, right)
        columns[first] = replace(merged, table="")
        columns[second] = replace(right, hidden=True)
        hidden.append((first, replace(left, hidden=True)))
    for first, column in sorted(hidden, key=lambda entry: -entry[0]):
        columns.insert(first, column)
    return replace(rows, columns=tuple(columns))
