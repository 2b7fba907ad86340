"""Delta and Iceberg sinks: the Parquet sink, followed by an idempotent commit to the table.

Invariant: a table commit atomically records its writer's slot and a version that increases over
all epochs, and is skipped if the table already has that version or a later one.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from threading import Lock
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.config.arguments import checks_arguments
from laminar.config.places import writable_place
from laminar.errors import ConfigError, OutputError
from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.output_check import OUTPUT_CHECK, CommitId
from laminar.flow.connectors.parquet_sink import (
    HIDDEN,
    Codec,
    FileTransaction,
    ParquetFolder,
    file_options,
    published_name,
)
from laminar.flow.connectors.prepared_files import Prepared, epoch_of
from laminar.flow.connectors.sink_context import SinkContext
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.table_check import TableCheck, slot_name, table_version
from laminar.io import hive
from laminar.io.commit.table_schema import untyped_notes
from laminar.io.commit.tables import (
    COMMIT_ATTEMPTS_MAX,
    Table,
    as_stored,
    commit_with_retries,
    load_table,
    table_errors,
)
from laminar.io.conversion.cast import cast
from laminar.io.conversion.exact import is_parsed, may_fit, text_as
from laminar.io.memory_budget import BATCH_BYTES_MAX
from laminar.io.nested import is_text, storage
from laminar.io.output_options import OutputOptions
from laminar.io.read.parquet.batch_sizes import file_batches
from laminar.io.schema import without
from laminar.io.target import File, Target
from laminar.io.write.segments import RollingPolicy, Segment, SegmentStore
from laminar.io.write.staged_folder import StagedFolder
from laminar.storage.cloud.retries import with_retries
from laminar.support.paths import is_connection_string
from laminar.support.redaction import redacted_repr


class _Connection:
    """One worker's table during one epoch, shared by the threads that write and commit."""

    def __init__(self, writing: OutputOptions, context: SinkContext) -> None:
        self._writing = writing
        self.context = context
        self.lock = Lock()
        self.fitted: tuple[pa.Schema, pa.Schema] | None = None
        """The last schema of the stream, and how it is stored."""

    @cached_property
    def identity(self) -> str:
        return self.context.identity()

    @cached_property
    def table(self) -> Table:
        # An Iceberg spec may have evolved since planning; files of the earlier one stay valid.
        is_delta = str(self._writing.table).startswith("delta:")
        return load_table(self._writing if is_delta else OutputOptions(table=self._writing.table))


@redacted_repr
@dataclass(frozen=True)
class TableSink(ParquetFolder):
    """See :func:`appending_delta` and :func:`iceberg`."""

    connection: _Connection | None = None

    def planned(self, *, resuming: bool) -> Sink:
        """Check that the table is writable and matches the store, and adopt its partitioning."""
        check = OUTPUT_CHECK.get()
        table = check.run.open_table(self.writing) if check else load_table(self.writing)
        known_as = known_name(table.folder) if self.kind == "delta" else ""
        sink = replace(self, path=table.folder, writing=table.writing, known_as=known_as)
        with sink.errors():
            if check is not None:
                TableCheck(sink, table, sink._store_of, check).run()
            if not (check and check.expected(sink)):  # else the job has written there before
                sink._check_writable()
        return sink

    def attached(self, context: SinkContext) -> Sink:
        return replace(self, connection=_Connection(self.writing, context))

    @property
    def _attached(self) -> _Connection:
        if self.connection is None:
            raise ConfigError("a sink that wraps a table sink must forward attached()")
        return self.connection

    @property
    def slot(self) -> str:
        """See :attr:`.Prepared.slot`."""
        return slot_name(self._attached.identity, self._attached.context.worker)

    def store(self) -> SegmentStore:
        """Open this job's own staging folder: several jobs may write to one table."""
        return self._store_of(self._attached.identity)

    def _store_of(self, identity: str) -> SegmentStore:
        prefix = f"_laminar-{identity}/{HIDDEN}"
        return SegmentStore(StagedFolder(self.path), prefix, self.compression, for_table=True)

    def stored_schema(self, schema: pa.Schema) -> pa.Schema:
        """``schema`` with the types of the table, which is created if necessary."""
        own = self._attached
        if own.fitted is None or not own.fitted[0].equals(schema, check_metadata=True):
            columns = self._partitioned(schema).remove_metadata()
            with own.lock, table_errors(self.writing):
                with_retries(self.path, partial(own.table.create, columns))
                target = Target(out=self.path, writing=self.writing)
                own.fitted = schema, as_stored(columns, own.table, target)
            self._warn_once(untyped_notes(own.fitted[1]))
        return own.fitted[1]

    def _announce(
        self, store: SegmentStore, transaction: Prepared, segments: Sequence[Segment]
    ) -> None:
        if not segments:
            return
        files, own = _files(segments), self._attached
        version = table_version(CommitId.of(transaction.name))
        # A table that changes under a running job fails it, so that the user can choose a remedy.
        if epoch_of(transaction.name) < own.context.epoch:
            with own.lock, table_errors(self.writing):
                if with_retries(self.path, partial(own.table.has, transaction.slot, version)):
                    return
                columns = None if own.table.accepts(files) else own.table.schema_for(pa.schema([]))
            if columns is not None:
                files = self._rewritten(store, files, columns)

        def attempt() -> bool:
            with own.lock, table_errors(self.writing):
                add = partial(own.table.add_once, files, transaction.slot, version)
                return with_retries(self.path, add)

        if not commit_with_retries(attempt):
            raise OutputError(
                f"cannot commit to {self}: {COMMIT_ATTEMPTS_MAX} conflicts with other writers; "
                "raise file_age_s to commit less often, and run the job again"
            )

    def _rewritten(
        self, store: SegmentStore, files: Sequence[File], columns: pa.Schema
    ) -> list[File]:
        """The rows of ``files`` as the table now stores them. Each attempt has names of its own."""
        name = f"{self._attached.context.epoch:06}-{secrets.token_hex(6)}-0"
        rewrite = FileTransaction(self, name, RollingPolicy(self.file_bytes, 0))
        derived = [column.name for column in self.writing.derived]
        for file in files:
            place = f"{self}/{file.name}"
            with store.files.open(file.name) as raw:
                for batch in _rows_of(raw, file.name, with_folders=self.kind == "delta"):
                    for lost in without(batch.schema, columns.names).names:
                        self._warn_once(
                            [f"the table has lost column {lost!r}; its last values stay in {place}"]
                        )
                    try:
                        rewrite.write(_in_types(batch, columns, derived))
                    except (OutputError, pa.ArrowException) as error:
                        raise OutputError(
                            f"{place} has rows of the last checkpoint that no longer fit the table "
                            f"({error}): change the table to take them, and run the job again"
                        ) from error
        prepared = Prepared.decode(rewrite.finish())
        for segment in prepared.files:
            store.files.move(store.prefix + segment.name, published_name(segment))
        store.files.sync(map(published_name, prepared.files), content=False)
        store.files.delete(store.prefix + merged_name for merged_name in prepared.merged)
        return _files(prepared.files)


def _files(segments: Sequence[Segment]) -> list[File]:
    return [File(published_name(file), 0, file.rows, file.size_bytes, "") for file in segments]


def _rows_of(raw: Any, name: str, *, with_folders: bool) -> Iterator[pa.RecordBatch]:
    """The rows of an open file, with the columns of the partition folders in its ``name``."""
    file = pq.ParquetFile(raw)
    kinds = hive.recorded_types(file.schema_arrow)
    folders = hive.keys_of(name) if with_folders else ()
    for batch in file_batches(raw, file, None, BATCH_BYTES_MAX):
        columns = dict(zip(batch.schema.names, batch.columns, strict=True))
        for key, value in folders:
            columns[key] = hive.column(value, kinds.get(key, pa.string()), len(batch))
        yield pa.record_batch(columns)


def _in_types(batch: pa.RecordBatch, table: pa.Schema, derived: Collection[str]) -> pa.RecordBatch:
    """The columns that ``table`` has, as its types. Raises ``pyarrow.ArrowException``."""
    names = [name for name in batch.schema.names if name in table.names and name not in derived]
    columns = {name: _converted(batch[name], table.field(name).type) for name in names}
    return pa.record_batch(columns)


def _converted(column: Any, kind: Any) -> Any:
    if pa.types.is_nested(storage(kind)):
        return column  # the sink matches its fields by name
    if is_text(storage(column.type)) and is_parsed(kind):
        return text_as(column.cast(pa.string()), kind)
    converted = cast(column, kind)
    is_exact = is_text(kind) or pa.types.is_null(column.type) or may_fit(column.type, kind)
    if not (is_exact or column.type == kind or cast(converted, column.type).equals(column)):
        raise pa.ArrowInvalid(f"{column.type} values would change as {kind}")
    return converted


def appending_delta(
    path: str | os.PathLike[str],
    compression: Codec,
    partition_by: str | Sequence[str],
    file_bytes: int | str | None,
    file_age_s: float,
) -> TableSink:
    """The sink of :func:`laminar.flow.delta` without a key."""
    place = writable_place(path, "path")
    writing = file_options(partition_by, file_bytes, f"delta:{place}")
    return TableSink(place, compression, "delta", writing, file_age_s)


@checks_arguments()
def iceberg(
    table: str,
    *,
    compression: Codec = "snappy",
    file_bytes: int | str | None = None,
    file_age_s: float = 0.0,
) -> Sink:
    """Append to an existing Iceberg table, exactly once. Requires the extra ``iceberg``.

    ``table`` is ``CATALOG.NAMESPACE.TABLE``, with a catalog of PyIceberg's settings. Rows are
    partitioned by the table's spec. The other arguments are those of :func:`parquet`.
    """
    if is_connection_string(table):
        raise ConfigError("table must be CATALOG.NAMESPACE.TABLE, not a connection string")
    if str(table).count(".") < 2:
        raise ConfigError(f"an Iceberg table must be named CATALOG.NAMESPACE.TABLE, got {table!r}")
    writing = file_options((), file_bytes, f"iceberg:{table}")
    return TableSink(table, compression, "iceberg", writing, file_age_s)
