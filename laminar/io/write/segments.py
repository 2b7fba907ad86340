"""Segments: complete, hidden Parquet files, which are published alone or merged with others.

A Parquet file is unreadable until it is closed, so a file that spans checkpoints is stored as one
segment per checkpoint until it is rolled.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.arrow.codec import size_of
from laminar.arrow.unifying import concat
from laminar.io.hive import file_schema, folders
from laminar.io.schema import conform, physical_schema, without
from laminar.io.sort_key import SortKey
from laminar.io.write.dictionary_choice import SAMPLE_ROWS, dictionary_columns
from laminar.io.write.external_sort import positions
from laminar.io.write.parquet_writer import ParquetWriter
from laminar.io.write.staged_folder import StagedFolder
from laminar.io.write.writers import Encoding, unified
from laminar.partition.gather import gather_rows

ROW_GROUP_ROWS: Final = 1 << 20
BUFFER_BYTES: Final = 64 << 20
OPEN_FILES_MAX: Final = 16
"""With more partition folders, each flush of the buffer adds segments."""

NAME_BYTES_MAX: Final = 255
PATH_BYTES_MAX: Final = 700
"""The longest path of a partition folder; the key of an object has at most 1,024 bytes."""

SEGMENTS_MAX: Final = 1000
"""A file is rolled at this many segments, because every checkpoint lists them."""


class Segment(NamedTuple):
    """A closed file."""

    name: str
    folder: str
    """The file's partition folder with a trailing slash, or empty."""
    rows: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class SegmentStore:
    """Where and how segments are written."""

    files: StagedFolder
    prefix: str
    """Precedes the name of a segment to hide it."""
    codec: str
    for_table: bool

    def merge(self, segments: Sequence[Segment], name: str) -> Segment:
        """Write the rows of segments of one folder and schema into a new, durable one."""
        with self.files.open(self.prefix + segments[0].name) as first:
            schema = pq.ParquetFile(first).schema_arrow
        writer = SegmentWriter(self, iter([name]), schema, (), math.inf)
        for segment in segments:
            with self.files.open(self.prefix + segment.name) as raw:
                file = pq.ParquetFile(raw)
                for group in range(file.num_row_groups):
                    for batch in file.read_row_group(group, use_threads=False).to_batches():
                        writer.write(conform(batch, writer.physical))
        (merged,) = writer.close()
        return merged._replace(folder=segments[0].folder)


@dataclass(slots=True)
class _OpenFile:
    name: str
    sink: Any
    writer: ParquetWriter
    rows: int = 0


class SegmentWriter:
    """Writes rows of one schema into segments, by partition folder and size."""

    def __init__(
        self,
        store: SegmentStore,
        names: Iterator[str],
        schema: pa.Schema,
        partition_by: Sequence[str],
        file_bytes: float,
    ) -> None:
        self.schema = schema
        self.physical = physical_schema(schema, ())
        self._store = store
        self._names = names
        self._partition_by = list(partition_by)
        self._file_bytes = file_bytes
        self._held: list[pa.RecordBatch] = []
        self._held_rows = self._held_bytes = 0
        self._open: dict[str, _OpenFile] = {}
        self._closed: list[Segment] = []

    def write(self, batch: pa.RecordBatch) -> None:
        """Buffer rows of the schema :attr:`physical`."""
        self._held.append(batch)
        self._held_rows += batch.num_rows
        self._held_bytes += size_of(batch)
        if self._held_rows >= ROW_GROUP_ROWS or self._held_bytes >= BUFFER_BYTES:
            self._flush()

    def close(self) -> list[Segment]:
        """Make all segments durable. Those of one folder are in the order of their rows."""
        self._flush()
        for folder in list(self._open):
            self._close(folder)
        self._store.files.sync(
            [self._store.prefix + segment.name for segment in self._closed], content=True
        )
        return self._closed

    def _flush(self) -> None:
        if not self._held_rows:
            return
        # A file ends with a row group, so none may be larger than a file.
        share = min(1, self._file_bytes / max(1, self._held_bytes))
        group_rows = math.ceil(self._held_rows * share)
        for folder, rows in self._by_folder():
            for start in range(0, rows.num_rows, group_rows):
                self._append(folder, rows.slice(start, group_rows))
        self._held, self._held_rows, self._held_bytes = [], 0, 0

    def _by_folder(self) -> Iterator[tuple[str, pa.Table]]:
        if not self._partition_by:
            yield "", pa.Table.from_batches(self._held)
            return
        keys = list(map(SortKey, self._partition_by))
        batch = concat(self._held)
        batch = gather_rows(batch, positions(batch, keys))
        rows = pa.Table.from_batches([batch]).drop_columns(self._partition_by)
        runs = folders(batch, self._partition_by, for_table=self._store.for_table)
        for folder, start, stop in runs:
            check_folder_name(folder)
            yield folder, rows[start:stop]

    def _append(self, folder: str, rows: pa.Table) -> None:
        file = self._open.get(folder) or self._create(folder, rows)
        file.writer.write(unified(rows))
        file.rows += rows.num_rows
        if file.sink.tell() >= self._file_bytes:
            self._close(folder)

    def _create(self, folder: str, rows: pa.Table) -> _OpenFile:
        if len(self._open) == OPEN_FILES_MAX:
            self._close(next(iter(self._open)))
        store, name = self._store, next(self._names)
        encoding = Encoding(
            file_schema(self.schema, self._partition_by),
            without(self.physical, self._partition_by),
            "parquet",
            store.codec,
            dictionaries=dictionary_columns(rows[:SAMPLE_ROWS]),
            for_table=store.for_table,
        )
        sink = store.files.create(store.prefix + name)
        file = _OpenFile(name, sink, ParquetWriter(sink, encoding.parquet_setup))
        self._open[folder] = file
        return file

    def _close(self, folder: str) -> None:
        file = self._open.pop(folder)
        file.writer.close()
        self._closed.append(Segment(file.name, folder, file.rows, file.sink.tell()))
        file.sink.close()


def check_folder_name(folder: str) -> None:
    """A folder is created after the checkpoint, when failing would block the job for good."""
    encoded = folder.encode()
    if len(encoded) > PATH_BYTES_MAX or max(map(len, encoded.split(b"/"))) > NAME_BYTES_MAX:
        raise pa.ArrowInvalid(
            f"the partition folder {folder[:60]!r}… is too long ({NAME_BYTES_MAX} bytes for each "
            f"column and {PATH_BYTES_MAX} in total are allowed): partition by shorter values"
        )


class _Pending(NamedTuple):
    since_s: float
    schema: pa.Schema
    segments: list[Segment]


class RollingPolicy:
    """Groups one writer's segments into files. No I/O."""

    def __init__(self, file_bytes: float, age_s: float) -> None:
        self._file_bytes = file_bytes
        self._age_s = age_s
        self._pending: dict[str, _Pending] = {}
        self._rolled: list[list[Segment]] = []

    @property
    def pending(self) -> list[list[Segment]]:
        """The segments of each file that is not rolled yet."""
        return [list(file.segments) for file in self._pending.values()]

    def add(self, segment: Segment, schema: pa.Schema, since_s: float) -> None:
        """Append a segment whose first row arrived at ``since_s`` to its folder's file."""
        folder = segment.folder
        file = self._pending.get(folder)
        if file and (
            _size([*file.segments, segment]) > self._file_bytes
            or not file.schema.equals(schema, check_metadata=True)
        ):
            self._roll(folder)
        file = self._pending.setdefault(folder, _Pending(since_s, schema, []))
        file.segments.append(segment)
        if _size(file.segments) >= self._file_bytes or len(file.segments) == SEGMENTS_MAX:
            self._roll(folder)

    def take_rolled(self, now_s: float) -> list[list[Segment]]:
        """Remove and return the segments of each file that is large or old enough."""
        for folder, file in list(self._pending.items()):
            if now_s - file.since_s >= self._age_s:
                self._roll(folder)
        rolled, self._rolled = self._rolled, []
        return rolled

    def _roll(self, folder: str) -> None:
        self._rolled.append(self._pending.pop(folder).segments)


def _size(segments: Iterable[Segment]) -> int:
    return sum(segment.size_bytes for segment in segments)
