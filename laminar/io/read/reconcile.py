"""The common schema of input files, including the types that each writer chose for one file."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Any

import pyarrow as pa

from laminar.io.dialects import categories, int96, metadata, variant
from laminar.io.dialects.logical_types import is_variant
from laminar.io.nested import Field, FieldPath, map_fields, tag, walk
from laminar.io.read.file_facts import FileFacts, schema_keys
from laminar.io.read.text.json_fields import check_files
from laminar.io.schema import without
from laminar.io.schema_union import Named, common_schema, differences, in_any_order, wider


def reconcile(
    facts: Sequence[FileFacts],
    columns: Collection[str] | None = None,
    *,
    union_by_name: bool = False,
    memory_limit_bytes: int | None = None,
) -> tuple[pa.Schema, tuple[str, ...]]:
    """The schema that holds ``columns`` (None for all) of all files, and notes on what changes.

    Raises :class:`~laminar.errors.InputError` if files contradict each other, or if their JSON
    fields exceed ``memory_limit_bytes``.
    """
    keys = schema_keys(facts)
    distinct = {key: fact.schema for key, fact in zip(keys, facts, strict=True)}
    if columns is not None:
        for key, schema in distinct.items():
            distinct[key] = without(schema, set(schema.names).difference(columns))
    json_files = (
        (fact.source.name, distinct[key], fact.inspected_rows)
        for key, fact in zip(keys, facts, strict=True)
        if fact.source.format == "json" and fact.source.rules.since_0_3
    )
    sparse = check_files(json_files, memory_limit_bytes) if memory_limit_bytes else ()
    by_path: dict[FieldPath, list[Field]] = defaultdict(list)
    for schema in distinct.values():
        for path, field in walk(schema):
            if not pa.types.is_null(field.type):
                by_path[path].append(field)
    notes = [note for note in sparse if not any(note in fact.notes for fact in facts)]
    kinds = {path: _agree(path, fields, facts, notes) for path, fields in by_path.items()}

    def align(path: FieldPath, field: Field) -> Field:
        kind = kinds.get(path)
        if kind is None or pa.types.is_null(field.type):
            return field
        if pa.types.is_timestamp(kind):
            return int96.in_zone_of(field, kind)
        return field.with_type(kind)

    aligned = {key: map_fields(schema, align) for key, schema in distinct.items()}
    first_files: dict[int, Named] = {}  # by schema object, which small files share
    schemas = []
    for key, fact in zip(keys, facts, strict=True):
        name, schema_id = fact.source.name, id(fact.schema)
        if schema_id not in first_files:
            first_files[schema_id] = name, aligned[key].with_metadata(fact.schema.metadata)
        schemas.append((name, first_files[schema_id][1]))
    models = list(first_files.values())
    schema = common_schema(models, union_by_name=union_by_name)
    if len(aligned) > 1 and facts[0].source.rules.since_0_3:
        schema = in_any_order(schema, aligned.values())
    schema, dropped = metadata.merged(schema, models)
    return schema, (*notes, *differences(schemas, schema), *dropped)


def _agree(
    path: FieldPath, fields: Sequence[Field], facts: Sequence[FileFacts], notes: list[str]
) -> Any:
    """The type that all files adopt for a field; None if each keeps its own."""
    name, kinds = ".".join(path), [field.type for field in fields]
    if all(map(is_variant, kinds)) and any(kind != kinds[0] for kind in kinds):
        notes.append(
            f"column {name!r}: the inputs shred this VARIANT differently; it is unshredded"
        )
        return variant.plain_type(kinds[0])
    if assumed := [field for field in fields if tag(field, int96.KEY)]:
        if any(field.type.unit == "ns" for field in assumed):
            notes.append(f"column {name!r}: INT96 keeps its nanoseconds, which Spark cannot read")
        stated = (field.type for field in fields if not tag(field, int96.KEY))
        return next(filter(pa.types.is_timestamp, stated), assumed[0].type)
    if not all(map(categories.is_open, fields)):
        return None
    if any(wider(kind.value_type, kinds[0].value_type) != kind.value_type for kind in kinds):
        return None
    found = {fact.source.name: fact.categories[path] for fact in facts if path in fact.categories}
    if not found:
        return None
    kind = categories.common_type(name, kinds, found, is_strict=facts[0].source.rules.since_0_8)
    if kind not in kinds:
        notes.append(f"column {name!r}: the inputs have different categories; it becomes {kind}")
    return kind
