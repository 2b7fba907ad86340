"""Checks that the output can store the result of a query or a function.

A shuffle makes the same checks on its input schema, in :mod:`.splits`. The schema of a function's
result may be unknown until the function has run, so these checks take the result's first batch.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import pyarrow as pa

from laminar.batch.planner.output.appending import check_appendable, existing_schema
from laminar.batch.request.spec import JobSpec
from laminar.errors import FunctionError, OutputError
from laminar.io.commit.table_schema import untyped_notes
from laminar.io.commit.tables import as_stored, open_table
from laminar.io.conversion.exact import may_fit
from laminar.io.hive import check_folders
from laminar.io.nested import leaves
from laminar.io.read.plan import Layout
from laminar.io.schema import check_columns, pack_schema
from laminar.io.write.column_names import name_notes
from laminar.io.write.derived import with_derived
from laminar.io.write.external_sort import check_sortable
from laminar.io.write.writers import check_writable

RESULT: Final = "the result"


def result_layout(spec: JobSpec, first_batch: pa.RecordBatch) -> tuple[Layout, tuple[str, ...]]:
    """Return the layout in which a result is stored, and notes on types that change.

    Raises a :class:`~laminar.errors.JobError` if the result does not fit the output.
    """
    ((name, count),) = Counter(first_batch.schema.names).most_common(1)
    if count > 1:
        raise FunctionError(f"{RESULT} has {count} columns named {name!r}: rename or drop one")

    writing = spec.writing
    # Drop nullability, which may describe one partition only.
    schema = pa.schema([field.with_nullable(True) for field in first_batch.schema])
    schema = with_derived(schema, writing.derived, RESULT)
    table = open_table(spec.target)
    if table is not None:
        schema = as_stored(schema, table, spec.target)
    elif (existing := existing_schema(spec)) is not None:
        schema = pa.schema(_with_existing_type(field, existing) for field in schema)

    check_columns(schema, (*writing.partition_by, *spec.sort_columns), RESULT)
    check_sortable(schema, writing.order)
    check_folders(schema, writing.partition_by)

    categories: dict[str, tuple[str, ...]] = {}
    for sort_column in spec.sort_columns:
        is_ordered_categorical = getattr(schema.field(sort_column).type, "ordered", False)
        if is_ordered_categorical:
            categories[sort_column] = ()  # the writer takes them from the first row group

    notes = check_result_types(spec, schema)
    if table is None:
        notes += name_notes(schema, writing.partition_by)
    else:
        notes += untyped_notes(schema)
    metadata: Any = {}
    for key, value in (first_batch.schema.metadata or {}).items():
        if _is_utf8(key) and _is_utf8(value):
            metadata[key] = value
        else:
            note = (
                f"dropped the result's metadata {key.decode(errors='replace')!r}, which is not "
                "UTF-8, so that most readers would refuse the files: encode it as base64"
            )
            notes += (note,)
    if metadata:
        schema = schema.with_metadata(metadata | (schema.metadata or {}))
    if writing.append:
        check_appendable(spec, schema)
    layout = Layout(
        pack_schema(schema), dictionary_columns=(), row_bytes=0.0, categories=categories
    )
    return layout, notes


def _is_utf8(text: bytes) -> bool:
    return text.decode(errors="ignore").encode() == text


def _with_existing_type(field: pa.Field[Any], existing: pa.Schema) -> pa.Field[Any]:
    """Give ``field`` its type in the ``existing`` files, if its values may fit that type."""
    position = existing.get_field_index(field.name)
    if position >= 0 and may_fit(field.type, existing.types[position]):
        return field.with_type(existing.types[position])
    return field


def check_result_types(spec: JobSpec, schema: pa.Schema) -> tuple[str, ...]:
    """Check that the output format can store ``schema``; return notes on types that it changes.

    Raises :class:`~laminar.errors.OutputError`, which names a column that cannot be stored.
    """
    try:
        return check_writable(schema, (), spec.output_format, spec.codec)
    except OutputError:
        for field in schema:  # find the column to blame
            _check_column_type(spec, field)
        raise


def _check_column_type(spec: JobSpec, field: pa.Field[Any]) -> None:
    try:
        check_writable(pa.schema([field]), (), spec.output_format, "none")
    except OutputError as error:
        remedy = "cast it to another type"
        if any(pa.types.is_interval(leaf.type) for leaf in leaves([field])):
            remedy = "convert the interval to seconds, in DuckDB with epoch()"
        raise OutputError(
            f"column {field.name!r} of {RESULT} is {field.type}, which cannot be written "
            f"as {spec.output_format}: {remedy}"
        ) from error
