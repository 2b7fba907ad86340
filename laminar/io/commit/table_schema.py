"""Fits the columns of an output to those of a table, at every depth."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import pyarrow as pa

from laminar.errors import OutputError
from laminar.io.conversion.exact import may_fit
from laminar.io.dialects import int96, spark, variant
from laminar.io.dialects.logical_types import is_variant
from laminar.io.dialects.metadata import FIELD_ID, LENGTH_MAX
from laminar.io.nested import (
    Field,
    children,
    is_bytes,
    is_list,
    is_text,
    map_children,
    storage,
    tag,
    walk,
)
from laminar.io.schema import as_decimal128
from laminar.io.schema_union import wider


def fit(schema: pa.Schema, written: Collection[str], wanted: pa.Schema, table: str) -> pa.Schema:
    """``schema`` with the types and field ids of ``wanted`` for the columns ``written``.

    Raises :class:`~laminar.errors.OutputError` if a type cannot hold such values. Whether each
    value fits exactly is checked later, by the cast of each batch.
    """
    names = [name for name in schema.names if name in written]
    _check_names(names, {field.name: field for field in wanted}, "", table)
    fields = list(schema)
    for place, field in enumerate(schema):
        if field.name in written:
            fields[place] = _field(field, wanted.field(field.name), field.name, table)
    # Readers of a table take the schema from its log, and most know only one calendar.
    metadata: Any = dict(schema.metadata or {})
    metadata.pop(spark.SCHEMA, None)
    return spark.with_calendar(pa.schema(fields, metadata), julian=False)


def untyped_notes(stored: pa.Schema) -> tuple[str, ...]:
    """A warning if a result of :func:`fit` has fields of type null, which Delta calls void."""
    paths = [".".join(path) for path, field in walk(stored) if pa.types.is_null(field.type)]
    note = (
        "warning: columns with only nulls have no type in the table, so it will refuse other "
        f"values for them: {', '.join(map(repr, paths[:8]))}; cast or omit them, or create the "
        "table first"
    )
    return (note,) if paths else ()


def _check_names(names: list[str], wanted: Mapping[str, Field], prefix: str, table: str) -> None:
    for name in names:
        path = prefix + name
        if name not in wanted:
            raise OutputError(f"{table} has no column {path!r}: add it to the table, or omit it")
        if names.count(name) > 1:
            raise OutputError(f"column {path!r} occurs twice: rename one for {table}")
    for name, field in wanted.items():
        path = prefix + name
        if not field.nullable and name not in names:
            raise OutputError(f"{table} requires column {path!r}, which is not in the input")


def _field(ours: Field, there: Field, path: str, table: str) -> Field:
    kind = _type(int96.in_zone_of(ours, there.type).type, there.type, path, table)
    if kind is None:
        raise OutputError(
            f"column {path!r} is {ours.type}, and {there.type} in {table}: cast it, or change the "
            "table's type"
        )
    metadata: Any = {key: value for key in (FIELD_ID, LENGTH_MAX) if (value := tag(there, key))}
    return pa.field(there.name, kind, there.nullable, metadata or None)


def _type(ours: Any, there: Any, path: str, table: str) -> Any:
    if pa.types.is_null(ours):
        return there
    if pa.types.is_dictionary(ours) and is_text(ours.value_type) and is_text(there):
        return ours if "." not in path else there  # a column keeps its order of categories
    ours = storage(ours)
    if is_variant(there):
        is_plain = children(ours).keys() == children(there).keys()
        return variant.plain_type(there) if is_variant(ours) or is_plain else None
    if not children(there):
        return _primitive(ours, there)
    if ours.id != there.id and not (is_list(ours) and is_list(there)):
        return None
    found, wanted = children(ours), children(there)
    _check_names(ours.names if pa.types.is_struct(ours) else [*found], wanted, f"{path}.", table)
    shape = ours if is_list(ours) else there
    if pa.types.is_fixed_size_list(ours):
        shape = pa.large_list(ours.value_field)

    def child(name: str, _: Field) -> Field:
        field = _field(found.get(name, wanted[name]), wanted[name], f"{path}.{name}", table)
        return field.with_name(name)

    return map_children(shape, child)


def _primitive(ours: Any, there: Any) -> Any:
    types = pa.types
    if is_same_type(ours, there):
        return ours
    if types.is_timestamp(ours) and types.is_timestamp(there):
        return there if bool(ours.tz) == bool(there.tz) else None
    if any(family(ours) and family(there) for family in (types.is_date, types.is_time)):
        return there
    if types.is_fixed_size_binary(ours) and (is_bytes(there) or storage(there) == ours):
        return there
    return there if may_fit(ours, there) or wider(there, as_decimal128(ours)) == there else None


def is_same_type(ours: Any, there: Any) -> bool:
    """Whether a leaf is stored in Parquet as the table's type ``there`` is."""
    ours = storage(ours)
    return ours == there or any(test(ours) and test(there) for test in (is_text, is_bytes))
