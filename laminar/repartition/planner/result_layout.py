"""The output checks of a shuffle, applied to the result of a function."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import pyarrow as pa

from laminar.errors import FunctionError
from laminar.io.commit.tables import as_stored, open_table
from laminar.io.hive import check_folders
from laminar.io.read.plan import Layout
from laminar.io.schema import check_columns, pack_schema
from laminar.io.write.derived import with_derived
from laminar.io.write.external_sort import check_sortable
from laminar.io.write.writers import check_writable
from laminar.repartition.planner.appending import check_appendable
from laminar.repartition.spec import JobSpec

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
    notes = check_writable(schema, (), spec.output_format, spec.codec)
    return Layout(pack_schema(schema), (), 0.0, categories=categories), notes
