"""The Parquet sink: two-phase commit of hidden segments, in a folder or a bucket.

Invariant: a visible file is complete, durable, and part of a committed checkpoint. Every other row
of a committed checkpoint is in a segment that this checkpoint lists, and a recovery publishes it.
"""

from __future__ import annotations

import logging
import math
import os
import re
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import chain, count
from typing import Final, Literal, TypeAlias, get_args

import msgspec
import pyarrow as pa

from laminar.errors import ConfigError, OutputError
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.io.commit.delta_schema import delta_partition
from laminar.io.dialects.categories import widened
from laminar.io.dialects.metadata import for_file
from laminar.io.hive import check_folders
from laminar.io.location import display_name, is_uri, location
from laminar.io.nested import map_fields
from laminar.io.output_options import OutputOptions
from laminar.io.read.sources import reason
from laminar.io.schema import check_columns, conform, without
from laminar.io.write.column_names import name_notes
from laminar.io.write.derived import derive, with_derived
from laminar.io.write.segments import RollingPolicy, Segment, SegmentStore, SegmentWriter
from laminar.io.write.staged_folder import COPY_BYTES_MAX, StagedFolder
from laminar.state.snapshot import Json
from laminar.storage.collapsed_uri import check_not_collapsed
from laminar.support.format_versions import check_version

_log = logging.getLogger(__name__)

Codec: TypeAlias = Literal["snappy", "zstd", "lz4", "gzip", "brotli", "none"]

HIDDEN: Final = ".flow-"
MARKS: Final = "published"
"""A hidden folder with an empty file for the last transaction that each writer has published.
Readers of a folder skip empty files; polars would refuse others, even if they are hidden."""

FORMAT: Final = 3


class Prepared(msgspec.Struct, frozen=True):
    """What a checkpoint stores of a transaction. Format 1 is only the name of its one file."""

    name: str
    """``EPOCH-WRITER-NUMBER``."""
    files: list[Segment]
    """To publish."""
    merged: list[str] = []
    """Segments whose rows are in ``files``: to delete."""
    pending: list[list[Segment]] = []
    """The segments of the writer's files that are not rolled yet."""
    slot: str = ""
    """For a table: a name of the writer that is the same in every epoch."""
    version: int = FORMAT

    @property
    def writer(self) -> str:
        """Identifies one worker in one epoch."""
        return self.name.rpartition("-")[0]

    @property
    def number(self) -> int:
        """Increases with each transaction of the writer."""
        return int(self.name.rpartition("-")[2])

    def encode(self) -> Json:
        """The oldest format that holds the transaction; None if there is nothing to commit."""
        if not (self.files or self.pending):
            return None
        if [file[:2] for file in self.files] == [(self.name, "")] and not (
            self.pending or self.slot
        ):
            return self.name
        return msgspec.json.decode(msgspec.json.encode(self))

    @classmethod
    def decode(cls, stored: Json) -> Prepared:
        """The inverse of :meth:`encode`."""
        if isinstance(stored, str):
            return cls(stored, [Segment(stored, "", 0, 0)])
        check_version("file sink", "the checkpoint", stored["version"], FORMAT)
        return msgspec.convert(stored, cls)


@dataclass(frozen=True)
class ParquetFolder:
    """See :func:`parquet` and :class:`~laminar.flow.connectors.sinks.Sink`."""

    path: str
    compression: Codec
    kind: str = "parquet"
    writing: OutputOptions = field(default_factory=OutputOptions)
    file_age_s: float = 0.0
    _policies: dict[str, RollingPolicy] = field(default_factory=dict, init=False, compare=False)
    _noted: set[str] = field(default_factory=set, init=False, compare=False)

    def __post_init__(self) -> None:
        if self.compression.lower() not in get_args(Codec):
            raise ConfigError(
                f"compression must be one of {get_args(Codec)}, got {self.compression!r}"
            )
        if not _is_at_least(self.file_age_s, 0):
            raise ConfigError(f"file_age_s must be a number of seconds, got {self.file_age_s!r}")

    def planned(self, *, resuming: bool) -> Sink:
        """Check that the folder is writable, and empty for a new job."""
        with self.errors():
            files = self._writable()
            if not resuming and any(not name.startswith(HIDDEN) for name in files.names()):
                raise OutputError(
                    f"{self} is not empty, and this job has no checkpoint for it: use an empty "
                    "folder, or the store of the job that wrote it"
                )
        return replace(self, path=absolute(self.path))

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
            for transaction in _in_order(prepared):
                if transaction.files:
                    self._publish(self.store(), transaction)

    def abandon(self, epoch: int, prepared: Sequence[Json]) -> None:
        """Publish the pending files of former writers, and delete uncommitted segments."""
        transactions = _in_order(prepared)
        with self.errors():
            store = self.store()
            for last in {transaction.writer: transaction for transaction in transactions}.values():
                if last.pending:
                    files = [_recover(store, segments, epoch) for segments in last.pending]
                    # Under another name, because other workers commit `last` concurrently.
                    name, slot = f"{last.writer}.recovered-{last.number}", f"{last.slot}.recovered"
                    transactions.append(Prepared(name, files, slot=slot))
                    self._publish(store, transactions[-1])
            kept = {file.name for transaction in transactions for file in transaction.files}
            writers = {transaction.writer for transaction in transactions}
            for writer in writers:
                if (number := _number_in_file(store, writer)) >= 0:
                    _mark(store, writer, number)
            listed = store.files.names(store.prefix.removesuffix(HIDDEN))
            hidden = {name.removeprefix(HIDDEN) for name in listed if name.startswith(HIDDEN)}
            unused = [
                file_name for file_name in hidden - kept - {MARKS} if epoch_of(file_name) < epoch
            ]
            unused += (
                f"{MARKS}/{name}"
                for name, writer, _ in _marks(store)
                if writer not in writers and epoch_of(name) < epoch
            )
            store.files.delete(store.prefix + file_name for file_name in unused)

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

    def _writable(self) -> StagedFolder:
        files, probe = StagedFolder(self.path), f"{HIDDEN}0-probe-{secrets.token_hex(4)}"
        files.create(probe).close()
        files.delete([probe])
        return files

    def _publish(self, store: SegmentStore, transaction: Prepared) -> None:
        files = store.files
        moves = {store.prefix + file.name: published_name(file) for file in transaction.files}
        hidden = [name for name in moves if files.size(name) is not None]
        gone = [name for name in moves.keys() - hidden if files.size(moves[name]) is None]
        # The mark is written before the moves and read after looking: consumers may take files.
        if _marked(store, transaction.writer) < transaction.number:
            if gone:
                raise OutputError(
                    f"{self}/{gone[0]} is missing. It holds unpublished rows of a committed "
                    "checkpoint: restore it, or use the job's previous output folder"
                )
            _mark(store, transaction.writer, transaction.number)
        for name in hidden:
            files.move(name, moves[name])
        files.sync(moves.values(), content=False)
        files.delete(store.prefix + name for name in transaction.merged)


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
                self._adopt(batch.schema)
            if not batch.schema.equals(self._source):
                batch = conform(batch, self._source)
            self._writer.write(derive(batch, self._sink.writing.derived, self._writer.physical))

    def prepare(self) -> Json:
        """Make all rows durable, and merge the segments of files that are due."""
        return self._prepare(time.monotonic())

    def finish(self) -> Json:
        """Like :meth:`prepare` at the last checkpoint, when all files are due."""
        return self._prepare(math.inf)

    def _adopt(self, schema: pa.Schema) -> None:
        sink = self._sink
        stored = sink.stored_schema(schema)
        if self._received is None or not stored.equals(self._writer.schema, check_metadata=True):
            if self._received and stored != self._writer.schema and not sink.writing.table:
                raise OutputError(
                    f"rows for {sink} had the columns {_columns(self._received)}, and now have "
                    f"{_columns(schema)}: return the same schema for every batch"
                )
            self._close()
            folders = sink.writing.partition_by
            self._writer = SegmentWriter(
                sink.store(), self._names, stored, folders, sink.file_bytes
            )
            self._source = without(
                self._writer.physical, [column.name for column in sink.writing.derived]
            )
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
                    delta_partition(segment.folder, schema)
                self._policy.add(segment, schema, self._since_s)
            for segments in self._policy.take_rolled(now_s):
                if len(segments) == 1:
                    files += segments
                else:
                    files.append(self._sink.store().merge(segments, f"{segments[-1].name}m"))
                    merged += [segment.name for segment in segments]
        return Prepared(self._name, files, merged, self._policy.pending, self._sink.slot).encode()


def _recover(store: SegmentStore, segments: Sequence[Segment], epoch: int) -> Segment:
    """Merge a pending file. Every recovery from one checkpoint gives the same result."""
    if len(segments) == 1:
        return segments[0]
    files, parts = store.files, [store.prefix + segment.name for segment in segments]
    whole = Segment(
        f"{segments[-1].name}r", segments[0].folder, sum(part.rows for part in segments), 0
    )
    hidden = store.prefix + whole.name
    if all(map(files.size, parts)):
        merged = store.merge(segments, f"{epoch:06}-{secrets.token_hex(6)}")
        files.move(store.prefix + merged.name, hidden)
        files.sync([hidden], content=False)
        files.delete(parts)  # before publishing, so that no later recovery merges them again
    return whole._replace(size_bytes=files.size(hidden) or files.size(published_name(whole)) or 0)


def _is_at_least(value: object, least: int) -> bool:
    return isinstance(value, int | float) and value >= least


def _in_order(prepared: Sequence[Json]) -> list[Prepared]:
    return sorted(
        map(Prepared.decode, prepared),
        key=lambda transaction: (epoch_of(transaction.name), transaction.number),
    )


def _columns(schema: pa.Schema) -> str:
    return ", ".join(
        f"{column.name} {column.type}{'' if column.nullable else ' not null'}" for column in schema
    )


def _marks(store: SegmentStore) -> list[tuple[str, str, int]]:
    """The name of each mark, with its writer and its number."""
    found = (
        re.fullmatch(r"(\d+-.+)-(\d+)", name) for name in store.files.names(store.prefix + MARKS)
    )
    return [(match[0], match[1], int(match[2])) for match in found if match]


def _mark(store: SegmentStore, writer: str, number: int) -> None:
    folder = store.prefix + MARKS
    store.files.replace(f"{folder}/{writer}-{number}", b"")
    earlier = (name for name, own, at in _marks(store) if own == writer and at < number)
    store.files.delete(f"{folder}/{name}" for name in earlier)


def _marked(store: SegmentStore, writer: str) -> int:
    """The number of the last transaction that a writer has published."""
    old = _number_in_file(store, writer)  # first, because a recovery turns it into a mark
    return max([old, *(number for _, own, number in _marks(store) if own == writer)])


def _number_in_file(store: SegmentStore, writer: str) -> int:
    """The mark of formats 1 and 2."""
    try:
        with store.files.open(f"{store.prefix}{writer}.published") as file:
            return int(file.read())
    except FileNotFoundError:
        return -1


def published_name(segment: Segment) -> str:
    """The path of a published file in the output."""
    return f"{segment.folder}{segment.name}.parquet"


def epoch_of(name: str) -> int:
    """The epoch in which a transaction or segment was begun."""
    return int(name.partition("-")[0])


def absolute(path: str) -> str:
    """A path or URI that means the same in every working directory."""
    check_not_collapsed(path, "the output of a stream")
    return path if is_uri(path) else os.path.abspath(path)


def file_options(
    partition_by: str | Sequence[str], file_bytes: int | None, table: str | None = None
) -> OutputOptions:
    """The validated arguments that all file sinks share."""
    if file_bytes is not None and not _is_at_least(file_bytes, 1):
        raise ConfigError(f"file_bytes must be a positive number of bytes, got {file_bytes!r}")
    folders = (partition_by,) if isinstance(partition_by, str) else tuple(partition_by)
    return OutputOptions(partition_by=folders, file_bytes=file_bytes, table=table)


def parquet(
    path: str | os.PathLike[str],
    *,
    compression: Codec = "snappy",
    partition_by: str | Sequence[str] = (),
    file_bytes: int | None = None,
    file_age_s: float = 0.0,
) -> Sink:
    """Write Parquet files to a folder or an ``s3://``, ``gs://`` or ``az://`` URI, exactly once.

    ``partition_by`` names columns, or expressions such as ``"date(ts) as day"``, whose values
    become Hive-style folders. A file is published by the first checkpoint at which it is
    ``file_age_s`` seconds old or has about ``file_bytes``; by default, by the next one. The folder
    must be empty when the job first starts.
    """
    writing = file_options(partition_by, file_bytes)
    return ParquetFolder(os.fspath(path), compression, "parquet", writing, file_age_s)
