"""Feeds: the inputs that a worker prepares before it executes a task's partition of a plan.

DataFusion's Python API can stream rows into a serialized plan only from files. So the driver names
files in the plan, and gives each task the feeds that create them:

- ``Fetch`` writes the shuffled rows of an earlier stage as an Arrow file or, if the task may keep
  them in memory, only their tickets (``handover``).
- ``Convert`` writes an Arrow file for an input that Laminar's own readers decode, such as CSV.
- ``Link`` links to a local Parquet file, and ``downloads.Download`` copies a remote one.
- ``VerifyKeys`` creates no file, but checks an input whose shuffle is omitted.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.segments import joined, sized
from laminar.arrow.codec import size_of
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.nested_types import any_type
from laminar.arrow.unifying import concat
from laminar.batch.exchange.shares import Portion
from laminar.batch.scheduling.stages import Input
from laminar.batch.scheduling.task_sizes import split_evenly
from laminar.batch.worker.partitioned_input import verified_keys
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.parquet import checksums
from laminar.io.read.sources import local_path
from laminar.io.schema import unpack_schema
from laminar.partition.gather import array_of, is_view
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.query.engine import Engine, with_types
from laminar.query.inputs.store import write_arrow
from laminar.query.inputs.tables import Table
from laminar.query.memory import split_batch
from laminar.query.worker import handover
from laminar.query.worker.row_widths import RowWidths
from laminar.shuffle.retained.handle import ALL_ROWS, ShuffleOutput
from laminar.storage.cloud.names import is_remote
from laminar.support.paths import absolute_path

if TYPE_CHECKING:
    from laminar.batch.worker.attempt import Attempt


@dataclass(slots=True)
class Links:
    """The symbolic links in an engine's store, which exist while a task uses them."""

    _users: Counter[Path] = field(default_factory=Counter)
    _lock: Lock = field(default_factory=Lock)

    def add(self, path: Path, target: str) -> None:
        """Count a user of the link at ``path``, and create the link for the first user."""
        with self._lock:
            if path not in self._users:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.symlink_to(target)
            self._users[path] += 1

    def remove(self, path: Path) -> None:
        """Remove a user of the link at ``path``, and delete the link after the last user."""
        with self._lock:
            self._users[path] -= 1
            if self._users[path] == 0:
                del self._users[path]
                path.unlink()
                self._remove_empty_parents(path)

    def _remove_empty_parents(self, path: Path) -> None:
        for folder in path.parents:
            has_links = any(link.is_relative_to(folder) for link in self._users)
            if has_links or folder.name == "tables":
                break
            folder.rmdir()


class Workspace(NamedTuple):
    """The place where feeds create their files, and the attempt for which they do so."""

    attempt: Attempt
    engine: Engine
    links: Links
    prefix: str
    """The prefix of the file names of the loaded plan."""
    cleanup: ExitStack
    """Deletes the files when the task ends or, for broadcasts, when the plan is closed."""
    widths: RowWidths
    held: frozenset[str]
    """The names of the inputs that stay in memory."""

    def new_file(self, name: str) -> Path:
        """Return the path for a file that the plan names, and schedule its deletion."""
        path = self.engine.folder / f"{self.prefix}{name}"
        self.cleanup.callback(path.unlink, missing_ok=True)
        return path


class Feed(Protocol):
    """An input that a worker prepares before a task runs, such as a file of fetched rows."""

    def prepare(self, workspace: Workspace) -> None:
        """Make the input ready to be scanned. Raises a :class:`~laminar.errors.LaminarError`."""


def filled(batch: pa.RecordBatch, position: int, values: Any) -> pa.RecordBatch:
    """Replace a BIGINT column with one number, or with a NumPy array of them."""
    column = array_of(np.full(len(batch), values, np.int64))
    return batch.set_column(position, batch.schema.field(position), column)


def _cut(batch: pa.RecordBatch, rows_max: int, *, copies: bool) -> Iterator[pa.RecordBatch]:
    """Cut a batch into even parts of at most ``rows_max``."""
    if len(batch) <= rows_max:
        yield batch
        return
    for rows in split_evenly(len(batch), math.ceil(len(batch) / rows_max)):
        part = batch.slice(rows.start, len(rows))
        yield concat([part]) if copies else part


_unpack_schema: Final = lru_cache(64)(unpack_schema)


class Piece(NamedTuple):
    """One of ``parts`` equal runs of the rows of a partition."""

    number: int
    parts: int

    def of(self, rows: int) -> range:
        """The positions of this piece's rows in a partition of ``rows`` rows."""
        return split_evenly(rows, self.parts)[self.number]


@dataclass(frozen=True, slots=True)
class Fetch:
    """A feed that fetches rows of an earlier stage for the plan's scan of the file ``name``."""

    name: str
    source: Input
    partitions: range | None
    packed_schema: str
    """The schema, packed once for all tasks: that takes longer than for the rest of a task."""
    batch_bytes: int
    """The size of the file's batches, or 0 to give each row a batch of its own."""
    batch_rows: int = 1
    """DataFusion would slice a longer batch, and charge each slice for all of it."""
    offset_column: int | None = None
    """See :attr:`~laminar.query.plan.operators.Read.offset_column`."""
    piece: Piece | None = None
    """The task's share of an oversized partition; None reads all rows."""

    @property
    def schema(self) -> pa.Schema:
        """The columns that the plan reads, which are the first ones of the fetched rows."""
        return _unpack_schema(self.packed_schema)

    @property
    def portion(self) -> Portion:
        """The partitions that the rows are in."""
        return Portion(self.source, self.partitions)

    def _rows(self, outputs: Sequence[ShuffleOutput]) -> range:
        if self.piece is None:
            return ALL_ROWS
        return self.piece.of(sum(output.rows for output in outputs))

    def start(self, attempt: Attempt) -> None:
        """Start to fetch the first rows, within the node's prefetch budget."""
        outputs = attempt.outputs(self.portion)
        attempt.start_read(self, outputs, self._rows(outputs))

    def batches(self, attempt: Attempt) -> Iterator[pa.RecordBatch]:
        """Fetch the rows, which still have the types in which they were shuffled."""
        columns = list(range(len(self.schema)))
        outputs = attempt.outputs(self.portion)
        for batch in attempt.read(outputs, rows=self._rows(outputs), key=self):
            read = batch if batch.num_columns == len(columns) else batch.select(columns)
            if self.offset_column is not None:
                read = filled(read, self.offset_column, attempt.rows_before(self.portion))
            yield read

    def prepare(self, workspace: Workspace) -> None:
        batches = self.batches(workspace.attempt)
        if self.batch_bytes:
            batches = workspace.widths.observe(self._resized(batches))
        rows_max = self.batch_rows if self.batch_bytes else 1
        is_held = self.name in workspace.held
        # A slice would keep the whole batch in memory, and its views would refer to all the text.
        copies = is_held or any(any_type(kind, is_view) for kind in self.schema.types)
        parts = (part for batch in batches for part in _cut(batch, rows_max, copies=copies))
        parts = (with_types(part, self.schema) for part in parts)
        path = workspace.new_file(self.name)
        if is_held:
            held = handover.hold(path, parts, workspace.cleanup)
            workspace.widths.fetched[self.name] = pa.Table.from_batches(held, self.schema)
        else:
            write_arrow(path, self.schema, parts)
            workspace.widths.fetched[self.name] = path

    def _resized(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Concatenate small batches, and split those that are much larger than ``batch_bytes``.

        DataFusion sorts each batch by itself and merges them all, so a sort of a large job's small
        pieces would take several times as long.
        """
        batches = iter(batches)
        first = next(batches, None)
        if first is None:
            return
        row_bytes = size_of(first) / len(first)
        joined_bytes = min(self.batch_bytes, int(self.batch_rows * row_bytes))
        pieces = sized(chain([first], batches))
        for batch in joined(pieces, Concatenator(first.schema), joined_bytes):
            yield from split_batch(batch, self.batch_bytes)


@dataclass(frozen=True, slots=True)
class Convert:
    """A feed that reads the splits of ``table`` with Laminar's readers into an Arrow file."""

    name: str
    table: Table
    columns: tuple[str, ...]
    rows: int | None = None
    """Stop after this many rows; None reads all."""

    @property
    def reads_ahead(self) -> bool:
        """Whether the feed needs all rows of remote files, which can then be downloaded early."""
        if self.rows is not None:
            return False
        return any(is_remote(split.source) for split in self.table.plan.splits)

    def start(self, attempt: Attempt) -> ReadAhead:
        """Start to download the splits, unless that is under way."""
        return attempt.download(self.name, lambda: closing(self.table.read_ahead(self.columns)))

    def prepare(self, workspace: Workspace) -> None:
        attempt = workspace.attempt
        path = workspace.new_file(self.name)
        splits = self.table.plan.splits
        read_ahead = self.start(attempt) if self.reads_ahead else None

        def observe(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
            return workspace.widths.observe(attempt.cancellable(batches))

        self.table.convert(
            workspace.engine, splits, self.columns, path, observe, self.rows, read_ahead
        )


@dataclass(frozen=True, slots=True)
class Link:
    """A feed that links ``path`` in the engine's store to the local Parquet file ``source``."""

    path: str
    source: str
    columns: tuple[str, ...]
    """The columns to verify if the file's pages have checksums, which DataFusion ignores."""
    offsets: range | None
    """The byte range that the task scans, or None for the whole file."""

    def prepare(self, workspace: Workspace) -> None:
        link = workspace.engine.folder / self.path
        source = local_path(self.source) or self.source
        workspace.links.add(link, absolute_path(source))
        workspace.cleanup.callback(workspace.links.remove, link)
        checksums.verify(source, self.columns, self.offsets)
        workspace.widths.unread.append((link, self.offsets, self.columns))


@dataclass(frozen=True, slots=True)
class VerifyKeys:
    """A feed that checks that each row of ``table`` is in a file of its key's partition."""

    table: Table
    by: tuple[str, ...]
    partitions: int

    def prepare(self, workspace: Workspace) -> None:
        table = self.table
        partitioner = HashPartitioner(self.by, ["all"], self.partitions)
        keys = verified_keys(
            table.name, table.spec, table.plan.layout, table.plan.splits, partitioner
        )
        for _ in workspace.attempt.cancellable(keys):
            pass  # reading a misplaced key raises
