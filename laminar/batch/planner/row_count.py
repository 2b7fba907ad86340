"""Counts the rows of splits, where footers cannot tell: in text files, and after a filter."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace

import pyarrow as pa

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.io.read.plan import Layout, Split, runs_of
from laminar.io.read.text.long_records import PROCESS_LOCK
from laminar.io.read.where.row_filter import columns_in
from laminar.io.schema import pack_schema, selected, unpack_schema


def count_rows(spec: JobSpec, layout: Layout, splits: Sequence[Split]) -> int:
    """The rows that a job without a key reads from ``splits``. Raises ``InputError``.

    The count uses the job's own reader, with fewer columns, so both agree on what a row is.
    """
    rows = 0
    if spec.reading.where is None:
        rows = sum(split.rows or 0 for split in splits)
        splits = [split for split in splits if split.rows is None]
    if not splits:
        return rows
    schema = unpack_schema(layout.schema)
    if columns := columns_in(spec.reading.where) or _cheapest_column(schema):
        spec = replace(spec, reading=replace(spec.reading, select=columns))
        layout = replace(layout, schema=pack_schema(selected(schema, columns)))
    reader = SplitReader(spec, layout, long_records=PROCESS_LOCK)
    with closing(reader), closing(reader.read_ahead(splits)) as ahead:
        for run in runs_of(splits):
            rows += sum(map(len, reader.batches(*run, ahead=ahead)))
    return rows


def _cheapest_column(schema: pa.Schema) -> tuple[str, ...]:
    """A column that is cheap to read; none if no name is unique."""
    unique = [field for field in schema if field.name and schema.get_field_index(field.name) >= 0]
    unique.sort(key=lambda field: not pa.types.is_primitive(field.type))
    return tuple(field.name for field in unique[:1])
