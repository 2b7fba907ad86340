"""What a task does before its partition of a plan can run: mostly, write the files to scan."""

from __future__ import annotations

import os
import pickle
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple, Protocol

import pyarrow as pa

from laminar.arrow.buffer.segments import joined, sized
from laminar.arrow.concatenation import Concatenator
from laminar.batch.exchange.shares import Portion
from laminar.batch.scheduling.stages import Input
from laminar.batch.worker.attempt import Attempt
from laminar.batch.worker.partitioned_input import verified_keys
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.parquet import checksums
from laminar.io.read.sources import local_path
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.query.engine import Engine, with_types
from laminar.query.inputs.tables import Table, write_arrow
from laminar.query.memory import divided
from laminar.shuffle.retained.read_plan import ALL_ROWS
from laminar.storage.cloud.names import is_remote

COALESCED_BYTES: Final = 4 << 20
"""DataFusion sorts each batch by itself and merges them all, so a sort of a large job's small
pieces would take several times as long."""


@dataclass(slots=True)
class Links:
    """The symbolic links in an engine's store, which exist while a task uses them."""

    _users: Counter[Path] = field(default_factory=Counter)
    _lock: Lock = field(default_factory=Lock)

    def add(self, path: Path, target: str) -> None:
        """Create it, unless it exists."""
        with self._lock:
            if path not in self._users:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.symlink_to(target)
            self._users[path] += 1

    def remove(self, path: Path) -> None:
        """After its last user, also delete the folders that are then empty."""
        with self._lock:
            self._users[path] -= 1
            if not self._users[path]:
                del self._users[path]
                path.unlink()
                for folder in path.parents:
                    if (
                        any(other.is_relative_to(folder) for other in self._users)
                        or folder.name == "tables"
                    ):
                        break
                    folder.rmdir()


class Place(NamedTuple):
    """Where feeds write. ``kept`` undoes that."""

    attempt: Attempt
    engine: Engine
    links: Links
    prefix: str
    kept: ExitStack

    def new_file(self, name: str) -> Path:
        """The path of a file that a plan names."""
        path = self.engine.folder / f"{self.prefix}{name}"
        self.kept.callback(path.unlink, missing_ok=True)
        return path


class Feed(Protocol):
    """It is made on the driver."""

    def prepare(self, place: Place) -> None:
        """Raises a :class:`~laminar.errors.LaminarError`."""


def _coalesced(batches: Iterable[pa.RecordBatch], size_bytes: int) -> Iterator[pa.RecordBatch]:
    batches = iter(batches)
    if (first := next(batches, None)) is not None:
        yield from joined(sized(chain([first], batches)), Concatenator(first.schema), size_bytes)


@lru_cache(64)
def _unpickled(pickled: bytes) -> pa.Schema:
    schema: pa.Schema = pickle.loads(pickled)
    return schema


class Piece(NamedTuple):
    """One of ``parts`` equal runs of the rows of a partition."""

    number: int
    parts: int

    def of(self, rows: int) -> range:
        """The positions of this piece among ``rows``."""
        return range(rows * self.number // self.parts, rows * (self.number + 1) // self.parts)


@dataclass(frozen=True, slots=True)
class Fetch:
    """Rows of an earlier stage: as many of their first columns as ``schema`` has."""

    name: str
    source: Input
    partitions: range | None
    pickled_schema: bytes
    """Pickled once for all tasks: a schema takes longer to pickle than the rest of a task."""
    batch_bytes: int
    """0 for a batch per row."""
    piece: Piece | None = None

    @property
    def schema(self) -> pa.Schema:
        """The columns that the plan reads."""
        return _unpickled(self.pickled_schema)

    @property
    def portion(self) -> Portion:
        """The partitions that the rows are in."""
        return Portion(self.source, self.partitions)

    def batches(self, attempt: Attempt) -> Iterator[pa.RecordBatch]:
        """In the types of a shuffle."""
        columns = list(range(len(self.schema)))
        outputs = attempt.outputs(self.portion)
        rows = self.piece.of(sum(output.rows for output in outputs)) if self.piece else ALL_ROWS
        for batch in attempt.read(outputs, rows=rows):
            yield batch.select(columns)

    def prepare(self, place: Place) -> None:
        batches = self.batches(place.attempt)
        if self.batch_bytes:
            batches = _coalesced(batches, min(self.batch_bytes, COALESCED_BYTES))
            pieces = (piece for batch in batches for piece in divided(batch, self.batch_bytes))
        else:
            pieces = (batch.slice(row, 1) for batch in batches for row in range(len(batch)))
        rows = (with_types(piece, self.schema) for piece in pieces)
        write_arrow(place.new_file(self.name), self.schema, rows)


@dataclass(frozen=True, slots=True)
class Convert:
    """Rows that Laminar's readers take from the splits of ``table``."""

    name: str
    table: Table
    columns: tuple[str, ...]
    rows: int | None = None
    """So many are enough."""

    @property
    def reads_ahead(self) -> bool:
        """Whether it needs all rows of remote files."""
        return self.rows is None and any(
            is_remote(split.source) for split in self.table.plan.splits
        )

    def start(self, attempt: Attempt) -> ReadAhead:
        """Start its downloads, unless they are running."""
        return attempt.started(self.name, lambda: closing(self.table.read_ahead(self.columns)))

    def prepare(self, place: Place) -> None:
        path, splits = place.new_file(self.name), self.table.plan.splits
        ahead = self.start(place.attempt) if self.reads_ahead else None
        self.table.convert(
            place.engine, splits, self.columns, path, place.attempt.checked, self.rows, ahead
        )


@dataclass(frozen=True, slots=True)
class Link:
    """A local Parquet file that DataFusion scans."""

    path: str
    source: str
    columns: tuple[str, ...]
    """Those to verify if its pages have checksums, which DataFusion ignores."""
    offsets: range | None

    def prepare(self, place: Place) -> None:
        path = place.engine.folder / self.path
        place.links.add(path, os.path.abspath(source := local_path(self.source) or self.source))
        place.kept.callback(place.links.remove, path)
        checksums.verify(source, self.columns, self.offsets)


@dataclass(frozen=True, slots=True)
class VerifyKeys:
    """Checks that the rows of ``table`` are in the files of their partitions."""

    table: Table
    by: tuple[str, ...]
    partitions: int

    def prepare(self, place: Place) -> None:
        table, by = self.table, HashPartitioner(self.by, ["all"], self.partitions)
        keys = verified_keys(table.name, table.spec, table.plan.layout, table.plan.splits, by)
        for _ in place.attempt.checked(keys):
            pass
