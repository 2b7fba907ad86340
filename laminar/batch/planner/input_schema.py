"""Finds the one schema in which a job reads all files of an input. No I/O.

The schemas of the files are merged, checked against the job's options, and then adapted to the
table or the files that the job appends to.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

import pyarrow as pa

from laminar.batch.planner.output.appending import with_existing_indices
from laminar.batch.planner.output.spark_table import spark_schema
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError
from laminar.io.commit.tables import Table, as_stored
from laminar.io.dialects.categories import plain_schema
from laminar.io.dialects.spark import with_calendar
from laminar.io.nested import leaves
from laminar.io.read.dataset import doubtful_columns, unify
from laminar.io.read.doubts import check_sortable
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.plan import TextFacts
from laminar.io.read.reconcile import reconcile
from laminar.io.read.selection import untyped_columns
from laminar.io.read.sources import SourceFile
from laminar.io.read.where.row_filter import RowFilter, columns_in
from laminar.io.schema import (
    changed_fields,
    check_columns,
    pack_schema,
    selected,
    unpack_schema,
    without,
)
from laminar.io.write.derived import with_derived
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.support.option_names import spell


class ExistingOutput(NamedTuple):
    """The existing output that a job adds rows to. The new rows must take its column types."""

    table: Table | None = None
    existing: pa.Schema | None = None
    """The schema of the files to append to."""
    texts: Collection[str] = ()
    """The text columns of an output that the rows reach through a query or a function."""

    @property
    def schema(self) -> pa.Schema | None:
        """The columns of the table or of the existing files, if there are any yet."""
        if self.table is None:
            return self.existing
        return self.table.schema_for(pa.schema([]))


class ResolvedInput(NamedTuple):
    """The inspected files of an input, and their common schema."""

    facts: list[FileFacts]
    schema: pa.Schema
    packed_schema: str
    """``schema``, serialized for ``Layout.schema``."""
    notes: tuple[str, ...]
    row_filter: RowFilter | None
    """The condition of ``--where``, bound to the schema."""
    texts: TextFacts

    def with_notes(self, *notes: str) -> ResolvedInput:
        """A copy with further notes for the user."""
        return self._replace(notes=(*self.notes, *notes))


def resolve_schema(
    request: PlanRequest,
    facts: Sequence[FileFacts],
    existing_output: ExistingOutput,
    skipped: Sequence[SourceFile] = (),
) -> ResolvedInput:
    """Find the common schema of the inspected files, or raise if they are incompatible.

    ``skipped`` are the files of the input that the job does not read.
    """
    spec = request.spec
    valueless = untyped_columns(facts)
    facts = unify(
        facts,
        existing_output.schema,
        spec.reading.folder_types,
        named_columns(spec),
        closed=skipped,
        texts=existing_output.texts,
    )
    _check_csv_header(spec, facts)
    _check_declared_columns(spec, facts, "csv", spec.reading.csv.types)
    _check_declared_columns(spec, facts, "json", spec.reading.json_types)

    schema, notes = _merge_schemas(spec, facts)
    if _interprets_dates(spec, schema):
        schema = with_calendar(schema, julian=False)
    if existing_output.table is not None:
        table_schema = as_stored(schema, existing_output.table, spec.target)
        notes += _type_change_notes(schema, table_schema, "in the table")
        schema = table_schema
    if existing_output.existing is not None:
        schema = plain_schema(schema, (), existing_output.existing)
        schema = with_existing_indices(schema, existing_output.existing)

    packed_schema = pack_schema(schema)
    if request.schema:
        resumed_schema = unpack_schema(request.schema)
        if resumed_schema.names == schema.names:
            schema = resumed_schema
            packed_schema = request.schema

    texts = TextFacts()
    if request.rules.since_0_8:
        undecided = {name for fact in facts if fact.pieces for name in fact.undecided}
        texts = TextFacts(doubtful_columns(facts), (*valueless - undecided,), (*undecided,))
    check_sortable(spec.sort_columns, texts.doubts)
    row_filter = None
    if spec.reading.where is not None:
        derived_names = [column.name for column in spec.writing.derived]
        read = without(schema, derived_names)
        checked = texts if request.rules.since_0_8 else None
        row_filter = _bind_filter(spec.reading.where, read, facts, checked, request.is_resumed)
        notes += row_filter.notes
    return ResolvedInput(facts, schema, packed_schema, notes, row_filter, texts)


def named_columns(spec: JobSpec) -> tuple[str, ...]:
    """The input columns that the job's options refer to."""
    names = [*spec.by, *spec.writing.partition_by, *spec.sort_columns]
    names.extend(spec.reading.select or ())
    names.extend(columns_in(spec.reading.where))
    names.extend(spec.reading.csv.types)
    return spec.writing.sources(names)


def columns_read(spec: JobSpec) -> tuple[str, ...] | None:
    """The input columns that the job selects or filters by; None means all columns."""
    reading = spec.reading
    if reading.select is None:
        return None
    return spec.writing.sources((*reading.select, *columns_in(reading.where)))


def _interprets_dates(spec: JobSpec, schema: pa.Schema) -> bool:
    """Whether the job computes with dates, and so would misread Spark's legacy calendar.

    A job that only copies dates can leave them in that calendar.
    """
    if spec.compute is not None:
        return True
    keys = list(spec.writing.partition_by)
    if spec.hash != "laminar":
        keys.extend(spec.by)
    names = {*spec.writing.sources(keys), *columns_in(spec.reading.where)}
    fields = [field for field in schema if field.name in names]
    return any(pa.types.is_temporal(leaf.type) for leaf in leaves(fields))


def _merge_schemas(spec: JobSpec, facts: Sequence[FileFacts]) -> tuple[pa.Schema, tuple[str, ...]]:
    """The schema of the columns that are read or derived, and notes on types that change."""
    first_file = facts[0]
    source_name = first_file.source.name
    columns = columns_read(spec)
    schema, notes = reconcile(
        facts,
        columns,
        union_by_name=spec.reading.union_by_name,
        memory_limit_bytes=spec.memory_limit_bytes,
    )
    if columns is not None:
        missing = [column for column in columns if column not in schema.names]
        check_columns(first_file.schema, missing, source_name)
        check_columns(schema, columns, source_name)
        schema = selected(schema, columns)
    elif spec.reading.union_by_name:  # partition columns stay last, even if files add columns
        folder_columns = dict(first_file.constants)
        fields = sorted(schema, key=lambda field: field.name in folder_columns)
        schema = pa.schema(fields).with_metadata(schema.metadata)
    if spec.is_spark_table:
        schema_for_spark = spark_schema(schema)
        notes += _type_change_notes(schema, schema_for_spark, "for Spark")
        schema = schema_for_spark
    schema = with_derived(schema, spec.writing.derived, source_name)

    check_columns(schema, spec.by, source_name)
    if spec.by:  # a broadcast input has no key
        HashPartitioner(spec.by, ["all"], 1, hash=spec.hash).check(schema)
    return schema, notes


def _type_change_notes(before: pa.Schema, after: pa.Schema, purpose: str) -> tuple[str, ...]:
    changes = changed_fields(before, after)
    return tuple(f"column {name!r}: {change} {purpose}" for name, change in changes.items())


def _bind_filter(
    where: str,
    schema: pa.Schema,
    facts: Sequence[FileFacts],
    texts: TextFacts | None,
    is_resumed: bool,
) -> RowFilter:
    """Bind ``where`` to the schema. If types were inferred, an error says how to declare them."""
    columns = columns_in(where)
    try:
        return RowFilter(where, schema, facts[0].source.name, texts=texts, allow_polars=is_resumed)
    except ConfigError as error:
        for name, _ in facts[0].constants:
            if name in columns:
                raise ConfigError(
                    f"{error}; {spell('--folder-types')} sets the type of {name!r}"
                ) from error
        if all(file.source.format != "csv" for file in facts) or spell("--csv-types") in str(error):
            raise
        types = [f"{field.name!r} is {field.type}" for field in selected(schema, columns)]
        raise ConfigError(
            f"{error}; inferred from the first rows, {', '.join(types)}: see {spell('--csv-types')}"
        ) from error


def _check_csv_header(spec: JobSpec, facts: Sequence[FileFacts]) -> None:
    """If a CSV input lacks a key column, raise an error that suggests the header is elsewhere."""
    first_file = facts[0]
    if first_file.source.format != "csv" or spec.reading.csv.names:
        return
    present_columns = {name for file in facts for name in file.schema.names}
    for key in spec.writing.sources(spec.by):
        if key not in present_columns:
            header = ", ".join(repr(name[:40]) for name in first_file.schema.names[:12])
            header_line = spec.reading.csv.skip_lines + 1
            raise InputError(
                f"{first_file.source.name} has no column {key!r}; it has: {header} (if line "
                f"{header_line} is not the header, use {spell('--csv-skip')} or "
                f"{spell('--csv-names')})"
            )


def _check_declared_columns(
    spec: JobSpec, facts: Sequence[FileFacts], file_format: str, types: Mapping[str, object]
) -> None:
    """Raise if ``--csv-types`` or ``--json-types`` names a column that no such file has."""
    if not types:
        return
    missing = set(types)
    for file in facts:
        if file.source.format == file_format:
            missing.difference_update(file.schema.names)
    if file_format == "json":
        wanted_columns = columns_read(spec)
        if wanted_columns:  # the facts of a JSON file may lack the other columns
            missing.intersection_update(wanted_columns)
    if missing:
        raise InputError(
            f"no {file_format.upper()} file has a column {min(missing)!r}, which "
            f"--{file_format}-types names"
        )
