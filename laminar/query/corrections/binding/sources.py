"""Binds ``FROM``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.expressions import Column, Expr, quoted
from laminar.query.corrections.algebra.relations import Join, JoinKind, Source
from laminar.query.corrections.binding.scalars import bind, cast_to
from laminar.query.corrections.binding.scopes import Bound, Entry, Scope, find
from laminar.query.corrections.binding.syntax import (
    SCHEMAS,
    Node,
    keywords,
    name_of,
    names_of,
    refuse,
    variant,
)
from laminar.query.corrections.faults import Fault, UncheckedError
from laminar.query.inputs.tables import FILE_COLUMN, Table

_KINDS: Final[dict[str, JoinKind]] = {
    **dict.fromkeys(("Join", "Inner", "CrossJoin"), "inner"),
    **dict.fromkeys(("Left", "LeftOuter"), "left"),
    **dict.fromkeys(("Right", "RightOuter"), "right"),
    **dict.fromkeys(("Semi", "LeftSemi", "RightSemi"), "semi"),
    **dict.fromkeys(("Anti", "LeftAnti", "RightAnti"), "anti"),
    "FullOuter": "full",
}


def bind_from(tables: Sequence[Node], scope: Scope) -> Bound:
    """``scope`` has the names of the enclosing queries."""
    rows = Bound(rel.ONE_ROW, [])
    for table in tables:
        right = _joined(table, scope, rows.entries)
        if rows.relation is not rel.ONE_ROW:
            right = Bound(Join("inner", rows[0], right[0]), [*rows.entries, *right.entries])
        rows = right
    return rows


def aliased(rows: Bound, table: str | None, columns: Sequence[Node], scope: Scope) -> Bound:
    """The columns under another table name, and the names and types that ``columns`` gives."""
    entries = [entry for entry in rows.entries if not (entry.is_merged or entry.is_hidden)]
    if len(columns) > len(entries):
        raise UncheckedError(f"more names than {table} has columns")
    names = [name_of(it["name"]) for it in columns] + [it.name for it in entries[len(columns) :]]
    named, seen = [], Counter[str | None]()
    for name, entry in zip(names, entries, strict=True):
        unique = f"{name}:{seen[name]}" if name and table and seen[name] else name  # as DataFusion
        named.append(Entry(table, unique, entry.value))
        seen[name] += 1
    relation = rows.relation
    for position, column in enumerate(columns):
        if column["data_type"]:
            scope.catalog.faults.add(Fault.SYNTAX)
            value = cast_to(named[position].value, column["data_type"], scope)
            relation, [typed] = rel.extended(relation, [value])
            named[position] = named[position]._replace(value=typed)
    hidden = [entry._replace(table=table) for entry in rows.entries if entry.is_hidden]
    return Bound(relation, named + hidden)


def source_of(text: str, schema: pa.Schema) -> Bound:
    """Something that DataFusion binds by itself."""
    fields = tuple((Column(field.name, field.type), quoted(field.name)) for field in schema)
    return Bound(Source(text, fields), [Entry(None, it.name, it) for it, _ in fields])


def _joined(table: Node, scope: Scope, before: Sequence[Entry]) -> Bound:
    rows = _factor(table["relation"], scope, before)
    for before_join, join in pairwise([table, *table["joins"]]):
        operator, constraint = variant(join["join_operator"])
        alias = variant(before_join["relation"])[1].get("alias")
        if alias and name_of(alias["name"]) == "positional" and constraint == "None":
            refuse(alias, "POSITIONAL JOIN is not supported: join on row_number()")
        if operator not in _KINDS:
            refuse(join, f"{keywords(operator)} is not supported: use JOIN, or [LEFT] JOIN LATERAL")
        right = _factor(join["relation"], scope, [*before, *rows.entries])
        if operator in ("RightSemi", "RightAnti"):
            rows, right = right, rows
        rows = _join(_KINDS[operator], rows, right, constraint, scope)
    return rows


def _join(kind: JoinKind, left: Bound, right: Bound, constraint: Node, scope: Scope) -> Bound:
    form, body = variant(constraint)
    if form == "None" and kind != "inner":
        raise UncheckedError(f"a {kind} join without a condition")
    entries, names = [*left.entries, *right.entries], []
    if form == "Using":
        names = [names_of(name)[-1] for name in body]
    elif form == "Natural":
        visible = [it.name for it in left.entries if it.name and not (it.is_merged or it.is_hidden)]
        names = [name for name in visible if find(right.entries, None, name) is not None]
    keys = {name: (_key(left, name), _key(right, name)) for name in names}
    condition = ex.all_of(ex.infix("=", *pair) for pair in keys.values())
    if form == "On":
        condition = bind(body, scope.child(entries))
    joined: rel.Relation = Join(kind, left.relation, right.relation, condition)
    if form in ("Using", "Natural") and kind != "inner":
        scope.catalog.faults.add(Fault.USING)
    if kind in ("semi", "anti"):
        return Bound(joined, left.entries)
    for name, (first, second) in keys.items():
        value = {"right": second, "full": ex.call("coalesce", first, second)}.get(kind, first)
        joined, [merged] = rel.extended(joined, [value])
        found = [n for n, it in enumerate(entries) if it.name == name and not it.is_merged]
        for index in found:
            entries[index] = entries[index]._replace(is_merged=True)
        entries.insert(found[0], Entry(None, name, merged))
    return Bound(joined, entries)


def _key(side: Bound, name: str) -> Expr:
    if (value := find(side.entries, None, name)) is None:
        raise UncheckedError(f"no column named {name}")
    return value


def _factor(factor: Node, scope: Scope, before: Sequence[Entry]) -> Bound:
    kind, body = variant(factor)
    name = None
    if kind == "Derived":
        rows = scope.bind_query(body["subquery"], scope.child(before) if body["lateral"] else scope)
    elif kind == "NestedJoin":
        rows = _joined(body["table_with_joins"], scope, before)
    elif kind == "UNNEST":
        rows = _unnest([bind(one, scope.child(before)) for one in body["array_exprs"]], scope)
    elif kind in ("Table", "Function") and body["args"] is not None:
        rows, name = _table_function(body, scope), names_of(body["name"])[-1]
    elif kind == "Table":
        rows, name = _named(names_of(body["name"]), scope), names_of(body["name"])[-1]
    else:
        raise UncheckedError(f"this form of {kind} in FROM")
    if alias := body["alias"]:
        rows = aliased(rows, name_of(alias["name"]), alias["columns"], scope)
    elif name:
        rows = aliased(rows, name, [], scope)
    return _sampled(rows, variant(body["sample"])[1], scope) if body.get("sample") else rows


def _named(parts: Sequence[str], scope: Scope) -> Bound:
    name, tables = parts[-1], scope.catalog.tables
    if tuple(parts) in scope.relations:
        rows = scope.relations[tuple(parts)]()
        return rows.over(rel.renamed(rows.relation, [entry.value for entry in rows.entries]))
    if name not in tables or tuple(parts[:-1]) not in SCHEMAS:
        raise UncheckedError(f"no table named {'.'.join(parts)}")
    return _scan(tables[name], scope)


def _scan(table: Table, scope: Scope) -> Bound:
    rows = source_of(quoted(table.private_name), table.schema)
    hidden = {
        "input_file_name": (Column("file", pa.string()), quoted(FILE_COLUMN)),
        "file_row_index": (Column("row", pa.int64()), "file_row_index()"),
    }
    hidden = {name: field for name, field in hidden.items() if name in scope.catalog.text}
    fields = [(it, quoted(it.name)) for it in rows.relation.columns]
    entries = [Entry(None, name, it, is_hidden=True) for name, (it, _) in hidden.items()]
    scan = Source(quoted(table.private_name), (*fields, *hidden.values()))
    return Bound(scan, [*rows.entries, *entries])


def _table_function(body: Node, scope: Scope) -> Bound:
    arguments = body["args"]["args"] if isinstance(body["args"], dict) else body["args"]
    if not all("Expr" in one.get("Unnamed", ()) for one in arguments):
        raise UncheckedError("named arguments of a table function")
    args = [bind(one["Unnamed"]["Expr"], scope) for one in arguments]
    if not all(arg.is_constant for arg in args):
        raise UncheckedError("a table function whose arguments are not constant")
    values = map(scope.catalog.inlined, args)
    text = f"{names_of(body['name'])[-1]}({', '.join(value.key for value in values)})"
    return source_of(text, scope.catalog.schema_of(f"SELECT * FROM {text}"))


def _unnest(lists: Sequence[Expr], scope: Scope) -> Bound:
    if any(pa.types.is_struct(scope.catalog.type_of(one)) for one in lists):
        raise UncheckedError("UNNEST of a struct in FROM")
    rows = rel.renamed(rel.ONE_ROW, [ex.call("unnest", one) for one in lists])
    return Bound(rows, [Entry(None, None, column) for column in rows.columns])


def _sampled(rows: Bound, sample: Node, scope: Scope) -> Bound:
    """DataFusion ignores the clause. SYSTEM may choose any rows, so it chooses as BERNOULLI."""
    quantity = sample["quantity"]
    if sample["offset"] or not quantity:
        refuse(sample, "a repeatable sample is not supported: filter by md5() of a key")
    scope.catalog.faults.add(Fault.SYNTAX)
    size = bind(quantity["value"], scope)
    if quantity["unit"] == "Rows":
        relation, [key] = rel.extended(rows.relation, [ex.volatile(ex.call("random"))])
        limit = scope.catalog.value_of(size)
        if not isinstance(limit, int):
            refuse(sample, "the number of rows of a sample must be an integer")
        return Bound(rel.Sort(relation, (rel.Key(key),), limit), rows.entries)
    if quantity["unit"] is None and sample["name"] is None:
        refuse(sample, "write PERCENT or ROWS after the size of a sample")
    chance = ex.infix("*", ex.volatile(ex.call("random")), ex.number(100))
    return Bound(rel.Filter(rows.relation, ex.infix("<", chance, size)), rows.entries)
