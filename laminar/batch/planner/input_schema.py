"""The schema of an input: what its files have in common, in the types of the output. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

import pyarrow as pa

from laminar.batch.planner.appending import (
    with_existing_indices,
)
from laminar.batch.planner.request import PlanRequest
from laminar.batch.planner.spark_table import spark_schema
from laminar.batch.request.spec import JobSpec
from laminar.errors import ConfigError, InputError
from laminar.io.commit.tables import Table, as_stored
from laminar.io.dialects.spark import with_calendar
from laminar.io.nested import leaves
from laminar.io.read.dataset import unify
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.reconcile import reconcile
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


class Stored(NamedTuple):
    """The output that rows are added to."""

    table: Table | None = None
    existing: pa.Schema | None = None
    """The schema of the files to append to."""
    texts: Collection[str] = ()
    """The text columns of an output that the rows reach through a query or a function."""

    @property
    def schema(self) -> pa.Schema | None:
        """Its columns, if it has any yet."""
        return self.existing if self.table is None else self.table.schema_for(pa.schema([]))


class Settled(NamedTuple):
    """Files that agree on a schema."""

    facts: list[FileFacts]
    schema: pa.Schema
    packed: str
    notes: tuple[str, ...]
    rows: RowFilter | None


def settle(
    request: PlanRequest,
    facts: Sequence[FileFacts],
    stored: Stored,
    closed: Sequence[SourceFile] = (),
) -> Settled:
    """Check that the files are compatible. ``closed`` are those that were not opened."""
    spec, reading = request.spec, request.spec.reading
    facts = unify(
        facts,
        stored.schema,
        reading.folder_types,
        named_columns(spec),
        closed=closed,
        texts=stored.texts,
    )
    _check_csv_header(spec, facts)
    _check_declared(spec, facts)
    schema, notes = read_schema(spec, facts)
    if _interprets_dates(spec, schema):
        schema = with_calendar(schema, julian=False)
    if stored.table is not None:
        changes = changed_fields(schema, schema := as_stored(schema, stored.table, spec.target))
        notes += tuple(
            f"column {name!r}: {change} in the table" for name, change in changes.items()
        )
    if stored.existing is not None:
        schema = with_existing_indices(schema, stored.existing)
    packed = pack_schema(schema)
    if request.schema and unpack_schema(request.schema).names == schema.names:
        schema = unpack_schema(packed := request.schema)
    if reading.where is None:
        return Settled(facts, schema, packed, notes, None)
    unfiltered = without(schema, [column.name for column in spec.writing.derived])
    rows = _row_filter(reading.where, unfiltered, facts)
    return Settled(facts, schema, packed, notes + rows.notes, rows)


def named_columns(spec: JobSpec) -> tuple[str, ...]:
    """The columns that the job's options refer to."""
    reading, writing = spec.reading, spec.writing
    keys = (*spec.by, *writing.partition_by, *(key.column for key in writing.order))
    others = (*(reading.select or ()), *columns_in(reading.where), *reading.csv.types)
    return writing.sources((*keys, *others))


def columns_read(spec: JobSpec) -> tuple[str, ...] | None:
    """The selected columns and those that the filter reads; None means all."""
    reading = spec.reading
    if reading.select is None:
        return None
    return spec.writing.sources((*reading.select, *columns_in(reading.where)))


def _interprets_dates(spec: JobSpec, schema: pa.Schema) -> bool:
    """Whether the job would misread a date in Spark's legacy calendar, rather than copy it."""
    bucketed = () if spec.hash == "laminar" else spec.by
    names = {*spec.writing.sources((*bucketed, *spec.writing.partition_by))}
    names.update(columns_in(spec.reading.where))
    used = leaves(field for field in schema if field.name in names)
    return spec.compute is not None or any(pa.types.is_temporal(it.type) for it in used)


def read_schema(spec: JobSpec, facts: Sequence[FileFacts]) -> tuple[pa.Schema, tuple[str, ...]]:
    """The schema of all columns that are read, and notes on files whose schemas differ."""
    reading, first = spec.reading, facts[0]
    columns = columns_read(spec)
    sort_by = [key.column for key in spec.writing.order]
    schema, notes = reconcile(
        facts,
        columns,
        union_by_name=reading.union_by_name,
        sort_by=sort_by,
        memory_limit_bytes=spec.memory_limit_bytes,
    )
    if columns is not None:
        missing = [column for column in columns if column not in schema.names]
        check_columns(first.schema, missing, first.source.name)
        check_columns(schema, columns, first.source.name)
        schema = selected(schema, columns)
    elif reading.union_by_name:  # partition columns stay last, even if files add columns
        folders = [name for name, _ in first.constants]
        fields = sorted(schema, key=lambda field: field.name in folders)
        schema = pa.schema(fields).with_metadata(schema.metadata)
    if spec.is_spark_table:
        changes = changed_fields(schema, schema := spark_schema(schema))
        notes += tuple(f"column {name!r}: {change} for Spark" for name, change in changes.items())
    schema = with_derived(schema, spec.writing.derived, first.source.name)
    check_columns(schema, spec.by, first.source.name)
    if spec.by:  # a broadcast input has no key
        HashPartitioner(spec.by, ["all"], 1, hash=spec.hash).check(schema)
    return schema, notes


def _row_filter(where: str, schema: pa.Schema, facts: Sequence[FileFacts]) -> RowFilter:
    columns = columns_in(where)
    try:
        return RowFilter(where, schema, facts[0].source.name)
    except ConfigError as error:
        if folders := [name for name, _ in facts[0].constants if name in columns]:
            raise ConfigError(f"{error}; --folder-types sets the type of {folders[0]!r}") from error
        if all(fact.source.format != "csv" for fact in facts):
            raise
        types = ", ".join(f"{it.name!r} is {it.type}" for it in selected(schema, columns))
        raise ConfigError(
            f"{error}; inferred from the first rows, {types}: see --csv-types"
        ) from error


def _check_csv_header(spec: JobSpec, facts: Sequence[FileFacts]) -> None:
    first, known = facts[0], {name for fact in facts for name in fact.schema.names}
    missing = [name for name in spec.writing.sources(spec.by) if name not in known]
    if missing and first.source.format == "csv" and not spec.reading.csv.names:
        names = ", ".join(repr(name[:40]) for name in first.schema.names[:12])
        raise InputError(
            f"{first.source.name} has no column {missing[0]!r}; it has: {names} (if line "
            f"{spec.reading.csv.skip_lines + 1} is not the header, use --csv-skip or --csv-names)"
        )


def _check_declared(spec: JobSpec, facts: Sequence[FileFacts]) -> None:
    for kind, types in (("csv", spec.reading.csv.types), ("json", spec.reading.json_types)):
        files = (fact for fact in facts if types and fact.source.format == kind)
        known = {name for fact in files for name in fact.schema.names}
        unread = set(types) - set(columns_read(spec) or types) if kind == "json" else set()
        for column in sorted(set(types) - known - unread):
            raise InputError(
                f"no {kind.upper()} file has a column {column!r}, which --{kind}-types names"
            )
