"""The Parquet sink: two-phase commit of hidden segments, in a folder or a bucket.

Invariant: a visible file is complete, durable, and part of a committed checkpoint. Every other row
of a committed checkpoint is in a segment that this checkpoint lists, and a recovery publishes it.
"""

from __future__ import annotations

import json
import logging
import math
import os
import re
import secrets
import time
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, count
from typing import Final, Literal, TypeAlias, get_args

import pyarrow as pa

from laminar.batch.function_results.stream_features import with_feature_types
from laminar.config.arguments import checks_arguments
from laminar.config.places import writable_place
from laminar.config.sizes import size_bytes
from laminar.errors import ConfigError, OutputError
from laminar.flow.connectors.kept_types import KeptTypes
from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.marks import (
    MARKS,
    Mark,
    check_folder,
    is_marked,
    is_overdue,
    is_settled,
    last_marked,
    number_in_file,
    read_marks,
    write_mark,
)
from laminar.flow.connectors.output_check import (
    ALLOW_DUPLICATES_OPTION,
    NO_COMMIT,
    OUTPUT_CHECK,
    CommitId,
    OutputCheck,
    Receipt,
)
from laminar.flow.connectors.output_types import REMEDY, OutputTypes, published_files
from laminar.flow.connectors.prepared_files import Prepared, epoch_of, in_order, recoveries
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.io.commit.delta.schema import check_exact_partition
from laminar.io.dialects.categories import plain_schema, widened
from laminar.io.dialects.metadata import for_file
from laminar.io.hive import check_folders
from laminar.io.location import display_name, location
from laminar.io.nested import map_fields
from laminar.io.output_options import OutputOptions
from laminar.io.read.sources import reason
from laminar.io.schema import check_columns, conform, without
from laminar.io.write.column_names import name_notes
from laminar.io.write.derived import derive, with_derived
from laminar.io.write.segments import RollingPolicy, Segment, SegmentStore, SegmentWriter
from laminar.io.write.staged_folder import COPY_BYTES_MAX, StagedFolder
from laminar.state.snapshot import Json
from laminar.support.paths import is_uri
from laminar.support.redaction import redacted_repr

_log = logging.getLogger(__name__)

Codec: TypeAlias = Literal["snappy", "zstd", "lz4", "gzip", "brotli", "none"]

HIDDEN: Final = ".flow-"


@redacted_repr
@dataclass(frozen=True)
class ParquetFolder:
    """See :func:`parquet` and :class:`~laminar.flow.connectors.sinks.Sink`."""

    path: str
    compression: Codec
    kind: str = "parquet"
    writing: OutputOptions = field(default_factory=OutputOptions)
    file_age_s: float = 0.0
    types: OutputTypes | None = field(default=None, compare=False, repr=False, kw_only=True)
    """Set if a job has planned the sink; a table has types of its own."""
    known_as: str = field(default="", compare=False, repr=False, kw_only=True)
    """Set if a job has planned the sink; see :mod:`.known_paths`."""
    _policies: dict[str, RollingPolicy] = field(default_factory=dict, init=False, compare=False)
    _noted: set[str] = field(default_factory=set, init=False, compare=False)

    def __post_init__(self) -> None:
        if self.compression.lower() not in get_args(Codec):
            raise ConfigError(
                f"compression must be one of {get_args(Codec)}, got {self.compression!r}"
            )
        age_s: object = self.file_age_s  # the check of arguments admits any kind of number
        if not (isinstance(age_s, int | float) and age_s >= 0):
            raise ConfigError(f"file_age_s must be a number of seconds, got {self.file_age_s!r}")

    def planned(self, *, resuming: bool) -> Sink:
        """Check that the folder is writable, matches the store, and is empty for a new job."""
        check = OUTPUT_CHECK.get()
        sink = replace(self, known_as=known_name(self.path))
        with self.errors():
            files = StagedFolder(self.path)
            names = [] if resuming else files.names()
            is_used = any(not name.startswith(HIDDEN) for name in names)
            may_repeat = check is not None and check.run.allow_duplicates
            if is_used and not (may_repeat and _is_output_of_job(files, names)):
                raise OutputError(
                    f"{self} is not empty, and this job has no checkpoint for it: use an empty "
                    "folder, or the store of the job that wrote it. If that store is lost, run "
                    f"once with {ALLOW_DUPLICATES_OPTION} to write all rows again"
                )
            if check is not None:
                sink = sink._checked(check, is_new=not (resuming or is_used))
            if not (check and check.expected(sink)):  # else the job has written there before
                self._check_writable()
        return sink

    def receipt_for(self, prepared: Sequence[Json], *, is_restored: bool = False) -> Receipt:
        # A catalog may give a recreated table another location.
        name = display_name(location(self.known_as or self.path))
        place = str(self.writing.table if self.kind == "iceberg" else name).rstrip("/")
        output = f"{zlib.crc32(os.fsencode(place)):08x}"
        published = [transaction for transaction in in_order(prepared) if transaction.files]
        if is_restored:
            published += recoveries(prepared)
        return Receipt(NO_COMMIT, output).merged(
            Receipt(CommitId.of(part.name), output, (part.slot or part.writer,))
            for part in published
        )

    def begin(self, epoch: int, name: str) -> Transaction:
        """Begin a transaction; ``name`` ends with its number."""
        name = f"{epoch:06}-{name}"
        policy = RollingPolicy(self.file_bytes, self.file_age_s)
        if self.file_age_s:
            policy = self._policies.setdefault(name.rpartition("-")[0], policy)
        return FileTransaction(self, name, policy)

    def commit(self, prepared: Sequence[Json]) -> None:
        """Publish the files that were rolled."""
        with self.errors():
            for transaction in in_order(prepared):
                if transaction.files:
                    self._publish(self.store(), transaction)

    def abandon(self, epoch: int, prepared: Sequence[Json]) -> None:
        """Publish the pending files of former writers, and delete uncommitted segments."""
        transactions = in_order(prepared)
        with self.errors():
            store = self.store()
            for recovery in recoveries(prepared):
                files = [_recover(store, segments, epoch) for segments in recovery.pending]
                transactions.append(Prepared(recovery.name, files, slot=recovery.slot))
                self._publish(store, transactions[-1])
            self._delete_unused(store, transactions, epoch)

    def _delete_unused(self, store: SegmentStore, restored: Sequence[Prepared], epoch: int) -> None:
        """Delete the segments and marks from before ``epoch`` that ``restored`` does not need."""
        kept = {file.name for transaction in restored for file in transaction.files}
        writers = {transaction.writer for transaction in restored}
        for writer in writers:
            if (number := number_in_file(store, writer)) >= 0:
                write_mark(store, writer, number, read_marks(store))
        listed = store.files.names(store.prefix.removesuffix(HIDDEN))
        hidden = {name.removeprefix(HIDDEN) for name in listed if name.startswith(HIDDEN)}
        unused = [name for name in hidden - kept - {MARKS} if epoch_of(name) < epoch]
        marks = read_marks(store)
        if not self.writing.table:  # a table's log shows what it lacks
            self._check_published(unused, restored, marks)
        if self.types or self.writing.table:  # the next run compares the latest with its store
            latest = last_marked(marks).id
            marks = [mark for mark in marks if mark.commit < latest]
        for mark in marks:
            if mark.writer not in writers and mark.commit.epoch < epoch and not mark.accepts_loss:
                unused.append(f"{MARKS}/{mark.name}")
        store.files.delete(store.prefix + name for name in unused)

    def __str__(self) -> str:
        return display_name(location(self.path))

    @property
    def file_bytes(self) -> float:
        """The size at which a file is rolled."""
        limit = COPY_BYTES_MAX if is_uri(self.path) else math.inf
        return min(limit, self.writing.file_bytes or limit)

    @property
    def slot(self) -> str:
        """See :attr:`Prepared.slot`."""
        return ""

    def store(self) -> SegmentStore:
        """Open the segment store."""
        return SegmentStore(StagedFolder(self.path), HIDDEN, self.compression, for_table=False)

    def stored_schema(self, schema: pa.Schema) -> pa.Schema:
        """The schema in which rows of ``schema`` are stored, with the derived columns."""
        schema = self._partitioned(schema)
        self._warn_once(name_notes(schema, self.writing.partition_by))
        return for_file(schema)

    def in_kept_types(self, stored: pa.Schema) -> pa.Schema:
        """A result of :meth:`stored_schema`, with the types of the folder's other files."""
        if self.types is None:
            return with_feature_types(stored, None)
        stored = with_feature_types(stored, self.types.schema)
        fitted, notes = self.types.fitted(stored, self.writing.partition_by)
        self._warn_once(notes)
        return fitted

    def _checked(self, check: OutputCheck, *, is_new: bool) -> ParquetFolder:
        is_restored = check_folder(self, self.store(), check, is_new=is_new)
        run = check.run
        # The underscore hides these objects from a job that watches the folder of its store.
        kept = KeptTypes(run.store, f"{run.job}/_types-{self.receipt_for([]).output}-")
        # A user's sink may have nested the names of the segments in its own transactions.
        staged = re.findall(r'"(\d{6,}-[\w.-]+)"', json.dumps(check.transactions))
        types = OutputTypes(self.path, kept, [HIDDEN + name for name in staged])
        if kept.schema or not is_new:
            adopt = partial(types.adopt_files, is_restored=is_restored)
            run.writes.append(self.errors()(adopt))
        return replace(self, types=types)

    def _check_published(
        self, unused: Sequence[str], restored: Sequence[Prepared], marks: Sequence[Mark]
    ) -> None:
        """A backup may have a commit's mark, but predate the renames that follow it."""
        overdue = {name for name in unused if is_overdue(name, marks)}
        for transaction in restored:
            overdue.difference_update(transaction.merged)  # another worker may be deleting them
            # The writer may have merged these for a checkpoint that never completed.
            overdue.difference_update(map(_merged_name, transaction.pending))
        if overdue:
            raise OutputError(
                f"{self}: {HIDDEN}{min(overdue)} belongs to an earlier commit, but is still "
                "hidden, as in a backup that was taken during that commit. Restore a later backup; "
                f"or rename the file to {min(overdue)}.parquet, in its partition folder if any, "
                "unless a published file has its rows; or else delete it"
            )

    def _warn_once(self, notes: Sequence[str]) -> None:
        for note in notes:
            if note not in self._noted:
                self._noted.add(note)
                _log.warning("%s: %s", self, note.removeprefix("warning: "))

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Turn I/O and Arrow errors into :class:`~laminar.errors.OutputError`."""
        try:
            yield
        except (OSError, pa.ArrowException) as error:
            raise OutputError(f"cannot write to {self}: {reason(error)}") from error

    def _partitioned(self, schema: pa.Schema) -> pa.Schema:
        # Each batch may have its own categories.
        schema = map_fields(schema, lambda _, leaf: widened(leaf))
        schema = with_derived(schema, self.writing.derived, f"the stream to {self}")
        check_columns(schema, self.writing.partition_by, f"the stream to {self}")
        check_folders(schema, self.writing.partition_by)
        return schema

    def _check_writable(self) -> None:
        files, probe = StagedFolder(self.path), f"{HIDDEN}0-probe-{secrets.token_hex(4)}"
        files.create(probe).close()
        files.delete([probe])

    def _publish(self, store: SegmentStore, transaction: Prepared) -> None:
        files = store.files
        moves = {store.prefix + file.name: published_name(file) for file in transaction.files}
        hidden = [name for name in moves if files.size(name) is not None]
        gone = [name for name in moves.keys() - hidden if files.size(moves[name]) is None]
        # The mark is written before the moves and read after looking: consumers may take files.
        writer, number = transaction.writer, transaction.number
        marks = read_marks(store)
        skips_gone = bool(gone) and is_settled(CommitId.of(transaction.name), marks)
        if not (skips_gone or is_marked(marks, writer, number)):
            # A recovery turns the mark of formats 1 and 2 into a current one, so look again.
            if (
                gone
                and number_in_file(store, writer) < number
                and not is_marked(read_marks(store), writer, number)
            ):
                raise OutputError(
                    f"{self}/{gone[0]} is missing. It holds unpublished rows of a committed "
                    "checkpoint: restore it, or use the job's previous output folder"
                )
            write_mark(store, writer, number, marks)
        for name in hidden:
            files.move(name, moves[name])
        files.sync(moves.values(), content=False)
        present = [file for file in transaction.files if store.prefix + file.name not in gone]
        self._announce(store, transaction, present if skips_gone else transaction.files)
        files.delete(store.prefix + name for name in transaction.merged)

    def _announce(
        self, store: SegmentStore, transaction: Prepared, segments: Sequence[Segment]
    ) -> None:
        """Tell readers of the published ``segments``. Those of a folder find them by listing it."""


class FileTransaction:
    """The rows of one worker between two checkpoints."""

    def __init__(self, sink: ParquetFolder, name: str, policy: RollingPolicy) -> None:
        self._sink = sink
        self._name = name
        self._policy = policy
        """Shared with the previous transaction, so only :meth:`prepare` may use it."""
        self._names = chain([name], (f"{name}_{number:05}" for number in count(1)))
        self._received: pa.Schema | None = None
        self._writer: SegmentWriter
        self._stored: pa.Schema
        """The writer's schema before its columns got the types of the folder."""
        self._source: pa.Schema
        """The writer's physical schema without the derived columns."""
        self._segments: list[tuple[Segment, pa.Schema]] = []
        self._since_s = math.inf

    def write(self, batch: pa.RecordBatch) -> None:
        """Buffer rows, and write full row groups."""
        if not batch.num_rows:
            return
        with self._sink.errors():
            if self._received is None or not batch.schema.equals(self._received, True):
                self._adopt(batch)
            if not batch.schema.equals(self._source):
                batch = self._converted(batch)
            self._writer.write(derive(batch, self._sink.writing.derived, self._writer.physical))

    def prepare(self) -> Json:
        """Make all rows durable, and merge the segments of files that are due."""
        return self._prepare(time.monotonic())

    def finish(self) -> Json:
        """Like :meth:`prepare` at the last checkpoint, when all files are due."""
        return self._prepare(math.inf)

    def _converted(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        try:
            return conform(batch, self._source)
        except pa.ArrowException as error:
            if self._stored == self._writer.schema:
                raise
            raise OutputError(
                f"{self._sink}: a value does not fit the type of the other files ({error}): "
                f"{REMEDY}"
            ) from error

    def _adopt(self, batch: pa.RecordBatch) -> None:
        sink, schema = self._sink, batch.schema
        stored = sink.stored_schema(schema)
        if self._received is None or not stored.equals(self._stored, check_metadata=True):
            if self._received and stored != self._stored and not sink.writing.table:
                raise OutputError(
                    f"rows for {sink} had the columns {_columns(self._received)}, and now have "
                    f"{_columns(schema)}: return the same schema for every batch"
                )
            self._close()
            self._stored, folders = stored, sink.writing.partition_by
            kept = sink.in_kept_types(
                plain_schema(stored, [batch], sink.types.schema if sink.types else None)
            )
            self._writer = SegmentWriter(sink.store(), self._names, kept, folders, sink.file_bytes)
            derived = [column.name for column in sink.writing.derived]
            self._source = without(self._writer.physical, derived)
        self._received, self._since_s = schema, min(self._since_s, time.monotonic())

    def _close(self) -> None:
        if self._received is not None:
            self._segments += [(segment, self._writer.schema) for segment in self._writer.close()]

    def _prepare(self, now_s: float) -> Json:
        files, merged = [], []
        with self._sink.errors():
            self._close()
            for segment, schema in self._segments:
                if self._sink.kind == "delta":  # fail before the checkpoint, not in its commit
                    check_exact_partition(segment.folder, schema)
                self._policy.add(segment, schema, self._since_s)
            for segments in self._policy.take_rolled(now_s):
                if len(segments) == 1:
                    files += segments
                else:
                    files.append(self._sink.store().merge(segments, _merged_name(segments)))
                    merged += [segment.name for segment in segments]
        return Prepared(self._name, files, merged, self._policy.pending, self._sink.slot).encode()


def _is_output_of_job(files: StagedFolder, names: Sequence[str]) -> bool:
    return HIDDEN + MARKS in names or any(published_files(files))


def _merged_name(segments: Sequence[Segment]) -> str:
    return f"{segments[-1].name}m"


def _recover(store: SegmentStore, segments: Sequence[Segment], epoch: int) -> Segment:
    """Merge a pending file. Every recovery from one checkpoint gives the same result."""
    if len(segments) == 1:
        return segments[0]
    files, parts = store.files, [store.prefix + segment.name for segment in segments]
    rows = sum(segment.rows for segment in segments)
    whole = Segment(f"{segments[-1].name}r", segments[0].folder, rows, 0)
    hidden = store.prefix + whole.name
    if all(map(files.size, parts)):
        merged = store.merge(segments, f"{epoch:06}-{secrets.token_hex(6)}")
        files.move(store.prefix + merged.name, hidden)
        files.sync([hidden], content=False)
        files.delete(parts)  # before publishing, so that no later recovery merges them again
    return whole._replace(size_bytes=files.size(hidden) or files.size(published_name(whole)) or 0)


def _columns(schema: pa.Schema) -> str:
    described = []
    for column in schema:
        constraint = "" if column.nullable else " not null"
        described.append(f"{column.name} {column.type}{constraint}")
    return ", ".join(described)


def published_name(segment: Segment) -> str:
    """The path of a published file in the output."""
    return f"{segment.folder}{segment.name}.parquet"


def file_options(
    partition_by: str | Sequence[str], file_bytes: int | str | None, table: str | None = None
) -> OutputOptions:
    """The validated arguments that all file sinks share."""
    folders = (partition_by,) if isinstance(partition_by, str) else tuple(partition_by)
    size = size_bytes(file_bytes, "file_bytes")
    return OutputOptions(partition_by=folders, file_bytes=size, table=table)


@checks_arguments()
def parquet(
    path: str | os.PathLike[str],
    *,
    compression: Codec = "snappy",
    partition_by: str | Sequence[str] = (),
    file_bytes: int | str | None = None,
    file_age_s: float = 0.0,
) -> Sink:
    """Write Parquet files to a folder or an ``s3://``, ``gs://`` or ``az://`` URI, exactly once.

    ``partition_by`` names columns, or expressions such as ``"date(ts) as day"``, whose values
    become Hive-style folders. A file is published by the first checkpoint at which it is
    ``file_age_s`` seconds old or has about ``file_bytes``, such as ``"128MiB"``; by default, by
    the next one. The folder must be empty when the job first starts.
    """
    writing = file_options(partition_by, file_bytes)
    return ParquetFolder(writable_place(path, "path"), compression, "parquet", writing, file_age_s)
