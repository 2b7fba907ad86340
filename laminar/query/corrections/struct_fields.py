"""Finds the fields of stored structs that a query reads, so that scans can omit the others.

DataFusion's own rule for this is turned off: see ``engine.SETTINGS``.

Invariant: a struct keeps all its fields, unless the query only passes it on, tests it for null, or
selects fields by name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, TypeAlias

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Project, Relation, Source
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.scalars.structs import guarded_access
from laminar.query.corrections.rules.sizes import scanned_table
from laminar.query.engine import Engine
from laminar.query.inputs.tables import Table

_Path: TypeAlias = tuple[str, ...]
"""The private name of a table, the quoted name of its column, and the names of nested fields."""


def narrowed_tables(
    root: Relation, shared: Sequence[Relation], catalog: Catalog, engine: Engine
) -> list[tuple[Table, pa.Schema]]:
    """Return each plain table with unread fields, and its scanned schema without those."""
    if Fault.NULL_STRUCT not in catalog.faults:  # no field is selected
        return []
    tables = {}
    origins: dict[Expr, _Path] = {}
    values: list[Expr] = [column for result in (root, *shared) for column in result.columns]
    for rows in rel.walk(root):
        if isinstance(rows, Source) and (table := scanned_table(rows, catalog)) and table.is_plain:
            tables[table.private_name] = table
            origins.update((column, (table.private_name, text)) for column, text in rows.fields)
        if isinstance(rows, Project):
            for column, value in rows.items:
                origin = origins.get(value)
                if origin is None or origins.setdefault(column, origin) != origin:
                    values.append(value)
        else:
            values += rows.expressions
        for subquery in rows.below[len(rows.inputs) :]:
            values += subquery.columns

    uses = [use for value in values for use in _uses_in(value, origins)]
    whole = {path for path, is_whole in uses if is_whole}
    named = {path[:length] for path, _ in uses for length in range(len(path) + 1)}
    narrowed = []
    for name, table in tables.items():
        schema = table.scanned_schema(engine)
        fields = [_narrow(field, (name, ex.quoted(field.name)), whole, named) for field in schema]
        if fields != list(schema):
            narrowed.append((table, pa.schema(fields)))
    return narrowed


def _uses_in(value: Expr, origins: Mapping[Expr, _Path]) -> Iterator[tuple[_Path, bool]]:
    """Yield each path that ``value`` reads, and whether it needs more than its nulls."""
    is_null_test = value.op in ("IS NULL", "IS NOT NULL")
    if path := _path_of(value.args[0] if is_null_test else value, origins):
        yield path, not is_null_test
        return
    for argument in value.args:
        yield from _uses_in(argument, origins)


def _path_of(value: Expr, origins: Mapping[Expr, _Path]) -> _Path | None:
    if isinstance(value, Column):
        return origins.get(value)
    if value.op == "NESTED":
        return _path_of(value.args[0], origins)
    access = guarded_access(value)
    if access is None or len(access.args) != 2:
        return None
    path, name = _path_of(access.args[0], origins), ex.string_of(access.args[1])
    return None if path is None or name is None else (*path, name)


def _narrow(
    field: pa.Field[Any], path: _Path, whole: Collection[_Path], named: Collection[_Path]
) -> pa.Field[Any]:
    if path in whole or not pa.types.is_struct(field.type):
        return field
    children = [
        _narrow(child, (*path, child.name), whole, named)
        for child in field.type
        if (*path, child.name) in named
    ]
    has_distinct_names = len({child.name for child in field.type}) == field.type.num_fields
    return field.with_type(pa.struct(children)) if children and has_distinct_names else field
