"""The output checks of a shuffle, applied to the result of a function."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import pyarrow as pa

from laminar.batch.planner.appending import check_appendable, existing_schema
from laminar.batch.request.spec import JobSpec
from laminar.errors import FunctionError, OutputError
from laminar.io.commit.table_schema import untyped_notes
from laminar.io.commit.tables import as_stored, open_table
from laminar.io.exact import may_fit
from laminar.io.hive import check_folders
from laminar.io.nested import leaves
from laminar.io.read.plan import Layout
from laminar.io.schema import check_columns, pack_schema
from laminar.io.write.column_names import name_notes
from laminar.io.write.derived import with_derived
from laminar.io.write.external_sort import check_sortable
from laminar.io.write.writers import check_writable

RESULT: Final = "the result"


def result_layout(spec: JobSpec, first: pa.RecordBatch) -> tuple[Layout, tuple[str, ...]]:
    """How results like ``first`` are stored, and notes on types that change.

    Raises a :class:`~laminar.errors.JobError` if they do not fit the output.
    """
    ((name, count),) = Counter(first.schema.names).most_common(1)
    if count > 1:
        raise FunctionError(f"{RESULT} has {count} columns named {name!r}: rename or drop one")
    writing = spec.writing
    # Schema metadata and nullability may describe one partition only.
    schema = pa.schema([field.with_nullable(True) for field in first.schema])
    schema = with_derived(schema, writing.derived, RESULT)
    if (table := open_table(spec.target)) is not None:
        schema = as_stored(schema, table, spec.target)
    elif (existing := existing_schema(spec)) is not None:
        schema = pa.schema(_as_existing(field, existing) for field in schema)
    check_columns(schema, (*writing.partition_by, *(key.column for key in writing.order)), RESULT)
    check_sortable(schema, writing.order)
    check_folders(schema, writing.partition_by)
    if writing.append:
        check_appendable(spec, schema)
    categories = {}
    for key in writing.order:
        if getattr(schema.field(key.column).type, "ordered", False):
            column: Any = first.column(key.column)
            categories[key.column] = column.dictionary.cast(pa.string()).to_pylist()
    notes = check_result_types(spec, schema)
    if table is None:
        notes += name_notes(schema, writing.partition_by)
    else:
        notes += untyped_notes(schema)
    return Layout(pack_schema(schema), (), 0.0, categories=categories), notes


def _as_existing(field: pa.Field[Any], existing: pa.Schema) -> pa.Field[Any]:
    """With the type of the files that it is appended to, if its values may fit that."""
    position = existing.get_field_index(field.name)
    fits = position >= 0 and may_fit(field.type, existing.types[position])
    return field.with_type(existing.types[position]) if fits else field


def check_result_types(spec: JobSpec, schema: pa.Schema) -> tuple[str, ...]:
    """Notes on types that the output format changes.

    Raises :class:`~laminar.errors.OutputError`, which names a column that it cannot store.
    """
    try:
        return check_writable(schema, (), spec.output_format, spec.codec)
    except OutputError:
        for field in schema:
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
        raise
