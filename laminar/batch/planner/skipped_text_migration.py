"""Keeps the types of a job that began before release 0.8, which ignored text in skipped files."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

import pyarrow as pa

from laminar.batch.planner.request import PlanRequest
from laminar.io.nested import is_text
from laminar.io.read.dataset import unify
from laminar.io.read.file_facts import FileFacts
from laminar.io.schema import unpack_schema


def without_skipped_text(
    request: PlanRequest, facts: Sequence[FileFacts], read: Collection[str]
) -> Sequence[FileFacts]:
    """Ignore the files that are not ``read`` where they would turn a typed column into text."""
    if request.rules.since_0_8:
        return facts
    stored = unpack_schema(request.schema) if request.schema else ()
    typed = [*request.typed_columns, *(field.name for field in stored if not is_text(field.type))]
    changed = _texts(facts).intersection(map(str.lower, typed))
    if not changed:
        return facts
    # If the files that are read have no value, the skipped ones without text gave the type.
    decided = changed - _texts([fact for fact in facts if fact.source.name in read] or facts)
    return [
        fact if fact.source.name in read else _emptied(fact, decided | changed & _texts([fact]))
        for fact in facts
    ]


def _texts(facts: Sequence[FileFacts]) -> set[str]:
    schemas = (fact.schema for fact in unify(facts))
    return {field.name.lower() for schema in schemas for field in schema if is_text(field.type)}


def _emptied(fact: FileFacts, names: Collection[str]) -> FileFacts:
    """The file as if these columns had only nulls."""
    if fact.fitting:
        columns = zip(fact.schema.names, fact.fitting, strict=False)
        fitting = tuple(None if name.lower() in names else types for name, types in columns)
        return replace(fact, fitting=fitting)
    fields = [
        pa.field(field.name, pa.null()) if field.name.lower() in names else field
        for field in fact.schema
    ]
    return replace(fact, schema=pa.schema(fields).with_metadata(fact.schema.metadata))
