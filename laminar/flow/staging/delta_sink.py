"""The Delta sink with a key: one ``MERGE`` for each commit."""

from __future__ import annotations

import os
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import quote

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.unifying import concat
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError, OutputError
from laminar.flow.connectors.output_check import OUTPUT_CHECK
from laminar.flow.connectors.parquet_sink import Codec
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.table_check import TableOutput
from laminar.flow.connectors.table_sink import appending_delta
from laminar.flow.operators.grouping import group, where, with_column
from laminar.flow.staging.changes import (
    ChangeColumns,
    check_typed,
    check_years,
    is_version,
    stored_columns,
)
from laminar.flow.staging.rejections import RowError, converting, rejected_folder, write_rows
from laminar.flow.staging.sink import Commit, StagedSink
from laminar.flow.staging.target_check import RecordingTable
from laminar.io.commit.tables import (
    COMMIT_ATTEMPTS_MAX,
    Table,
    as_stored,
    commit_with_retries,
    load_table,
    table_errors,
)
from laminar.io.conversion.cast import cast as exact_cast
from laminar.io.conversion.messages import convert
from laminar.io.hive import check_folders
from laminar.io.location import display_name, location
from laminar.io.nested import is_text, leaf_arrays, leaves
from laminar.io.output_options import OutputOptions
from laminar.io.schema import arranged, check_columns, conform
from laminar.io.target import Target
from laminar.io.write.derived import derive, with_derived
from laminar.io.write.parquet_writer import check_length
from laminar.io.write.segments import check_folder_name
from laminar.storage.cloud.retries import with_retries
from laminar.support.paths import is_uri
from laminar.support.redaction import redacted_repr

if TYPE_CHECKING:
    from laminar.io.commit.delta.table import DeltaTable


@redacted_repr
@dataclass(frozen=True, kw_only=True)
class KeyedDeltaSink(StagedSink):
    """See :func:`delta`."""

    path: str
    writing: OutputOptions
    compression: Codec
    changes: ChangeColumns
    kind: str = "keyed delta"

    def __str__(self) -> str:
        return display_name(location(self.path))

    def planned(self, *, resuming: bool) -> StagedSink:
        """Check that the table matches the store, and adopt its partitioning."""
        check = OUTPUT_CHECK.get()
        table = check.run.open_table(self.writing) if check else load_table(self.writing)
        with table_errors(self.writing):
            if cast("DeltaTable", table).is_append_only:
                raise OutputError(f"{self} is append-only: omit key, or unset delta.appendOnly")
            self._check_partitions(table)
            _DeltaRecords(table, self.path).check(is_remote=is_uri(self.path))
        return replace(self, writing=table.writing)

    def accept(self, schema: pa.Schema, earlier: Sequence[pa.Schema]) -> None:
        """Create a missing table, and check that it can hold such rows."""
        table, stream = load_table(self.writing), f"the stream to {self}"
        schema = with_derived(schema, self.writing.derived, stream)
        check_columns(schema, self.writing.partition_by, stream)
        with table_errors(self.writing):
            if not table.schema_for(pa.schema([])):
                columns = stored_columns(schema, self.changes)
                check_typed(columns, self)
                check_folders(columns, self.writing.partition_by)
                with_retries(self.path, partial(table.create, columns))
            self._check_partitions(table)
            self._fit(schema, table)

    def apply(self, commit: Commit) -> int:
        """Merge the last change of each key, unless the table has this commit."""
        from laminar.io.commit.delta.merge import Merge  # deltalake is an optional extra

        table = self._table

        def is_due() -> bool:
            table.has(commit.writer, commit.id)  # loads the latest version
            return commit.is_due(table.committed_version(commit.writer), self)

        with table_errors(self.writing):
            if not with_retries(self.path, is_due):
                return 0
            converted, written = self._converted_chunks(commit, table)
            changes = self.changes
            rows, markers = _combined(converted, changes)
            merge = Merge(
                rows, changes.key, changes.version, changes.deleted, self.compression, markers
            )

            def attempt() -> bool:
                return not is_due() or table.merge(merge, commit.writer, commit.id)

            if not commit_with_retries(partial(with_retries, self.path, attempt)):
                raise OutputError(
                    f"cannot commit to {self}: {COMMIT_ATTEMPTS_MAX} conflicts with other writers "
                    "of the same files; let them commit less often, and run the job again"
                )
        return written

    @cached_property
    def _table(self) -> DeltaTable:
        return cast("DeltaTable", load_table(self.writing))

    def _check_partitions(self, table: Table) -> None:
        from laminar.io.commit.delta.schema import check_partitions

        check_partitions(table.schema_for(pa.schema([])), table.writing.partition_by)

    def _fit(self, schema: pa.Schema, table: Table) -> pa.Schema:
        """The columns of the table that rows of ``schema`` write."""
        wanted = table.schema_for(pa.schema([]))
        columns = stored_columns(schema, self.changes, wanted.names)
        as_stored(columns, table, Target(out=self.path, writing=self.writing))
        version = self.changes.version
        if version is not None and not is_version(wanted.field(version).type):
            raise OutputError(f"the version column {version!r} of {self} must be a number or time")
        return pa.schema([wanted.field(name) for name in columns.names])

    def _converted_chunks(self, commit: Commit, table: Table) -> tuple[list[pa.RecordBatch], int]:
        """The last changes of each chunk in the table's types, and the number of accepted rows."""
        converted: list[pa.RecordBatch] = []
        written = 0

        def collect(columns: pa.Schema, rows: pa.RecordBatch) -> None:
            converted.append(self.changes.latest(self._converted(rows, columns)))

        def fold(columns: pa.Schema, name: str, keys: Any) -> Any:
            kind = columns.field(name).type
            return exact_cast(keys, kind) if is_text(keys.type) and not is_text(kind) else keys

        for number, chunk in enumerate(commit.chunks()):
            schema = with_derived(chunk.schema, self.writing.derived, f"the stream to {self}")
            columns = self._fit(schema, table)
            write = partial(collect, columns)
            written += write_rows(self, commit, number, chunk, write, partial(fold, columns))
        return converted, written

    def _converted(self, rows: pa.RecordBatch, columns: pa.Schema) -> pa.RecordBatch:
        """Raises :class:`RowError`. Only the key and the version of a deletion are converted."""
        changes, derived = self.changes, self.writing.derived
        with converting(", ".join(column.source for column in derived)):
            rows = derive(rows, derived, with_derived(rows.schema, derived, str(self)))
        is_deletion = changes.deletions(rows)
        kept, arrays = where(rows, ~is_deletion), {}
        if kept is not rows:
            positions = pa.array(np.cumsum(~is_deletion) - 1, mask=is_deletion)
        for field in columns:
            source = rows if field.name in changes.required else kept
            with converting(field.name):
                values = _in_type(source[field.name], field.type)
                for leaf, array in zip(leaves([field]), leaf_arrays([values]), strict=True):
                    check_length(leaf, array)
                    check_years(array)
                values.validate(full=True)
                if field.name in self.writing.partition_by and field.type == pa.string():
                    _check_partition_values(field.name, values)
            if values.null_count and (field.name in changes.key or not field.nullable):
                raise RowError(f"column {field.name!r} needs a value, but would be null")
            arrays[field.name] = values if source is rows else values.take(positions)
        if changes.deleted is not None:
            arrays[changes.deleted] = pa.array(is_deletion)
        return pa.record_batch(arrays)


def _combined(
    batches: list[pa.RecordBatch], changes: ChangeColumns
) -> tuple[pa.RecordBatch, dict[str, str]]:
    """The last change of each key, and an added column for each one that some ``batches`` lack.

    A column gets its value from the last change of the key that has it, or else keeps the stored
    one. Each batch has a key at most once. The added column has the version of the change that gave
    the value, or true without versions, and is null if no change gave one. The list is emptied, so
    that its rows are not in memory twice.
    """
    if len(batches) <= 1:
        return batches.pop() if batches else pa.record_batch({}), {}
    schema = pa.unify_schemas([rows.schema for rows in batches])
    whole = concat([conform(arranged(rows, schema), schema) for rows in batches])
    sizes, columns = list(map(len, batches)), [set(rows.schema.names) for rows in batches]
    batches.clear()
    latest, markers = changes.latest(whole), {}
    for name in schema.names:
        has_column = [name in names for names in columns]
        if all(has_column):
            continue
        gives_value = np.repeat(has_column, sizes) & ~changes.deletions(whole)
        sources = where(whole, gives_value)
        sources = changes.latest(sources) if len(sources) else sources
        positions = _positions(latest, sources, changes.key)
        marks = sources[changes.version] if changes.version else pa.repeat(True, len(sources))
        markers[name] = f"laminar_{secrets.token_hex(8)}"
        latest = with_column(latest, name, sources[name].take(positions))
        latest = latest.append_column(markers[name], marks.take(positions))
    return latest, markers


def _positions(rows: pa.RecordBatch, others: pa.RecordBatch, key: Sequence[str]) -> pa.Int64Array:
    """For each row, the position of its key among ``others``, or null."""
    ids = group(concat([rows.select(list(key)), others.select(list(key))]), key).ids
    by_id = np.full(len(ids), -1)
    by_id[ids[len(rows) :]] = np.arange(len(others))
    found = by_id[ids[: len(rows)]]
    return pa.array(found, pa.int64(), mask=found < 0)


def _in_type(values: Any, kind: pa.DataType) -> Any:
    if pa.types.is_integer(values.type) and pa.types.is_floating(kind):
        return convert(values, kind)  # a cast refuses all large integers, even those that fit
    return exact_cast(values, kind)


def _check_partition_values(name: str, values: Any) -> None:
    for text in pc.unique(values).drop_null().to_pylist():
        if not text:
            raise ValueError("Delta would store an empty partition value as null")
        check_folder_name(f"{quote(name)}={quote(text, safe='')}")


class _DeltaRecords(TableOutput, RecordingTable):
    def recorded(self, writer: str) -> int:
        # The table was opened before the store was read, and an overlapping run may have committed.
        return self._call(partial(load_table(self._table.writing).committed_version, writer))


@checks_arguments()
def delta(
    path: str | os.PathLike[str],
    *,
    compression: Codec = "snappy",
    partition_by: str | Sequence[str] = (),
    file_bytes: int | str | None = None,
    file_age_s: float = 0.0,
    key: str | Sequence[str] | None = None,
    version: str | None = None,
    deleted: str | None = None,
    rejected: str | os.PathLike[str] | None = None,
) -> Sink:
    """Write to the Delta table at a path or URI, exactly once. Requires the extra ``delta``.

    A missing table is created from the first rows, partitioned by ``partition_by``; an existing
    one keeps its types and partitioning.

    Without ``key``, rows are appended, and the other arguments are those of :func:`parquet`. With
    ``key``, the table keeps the last change of each key; ``version``, ``deleted`` and ``rejected``
    are those of :func:`database`.
    """
    appending = appending_delta(path, compression, partition_by, file_bytes, file_age_s)
    changes = ChangeColumns.of(key, version, deleted)
    if changes is None:
        if rejected is not None:
            raise ConfigError("a Delta sink sets rows aside only with a key: omit rejected")
        return appending
    if file_bytes is not None or file_age_s:
        raise ConfigError(
            "file_bytes and file_age_s apply only without a key: to merge less often, raise "
            "checkpoint_every_s"
        )
    return KeyedDeltaSink(
        path=appending.path,
        writing=appending.writing,
        compression=compression,
        changes=changes,
        rejected=rejected_folder(rejected),
    )
