"""Files as a source: Parquet, Arrow and CSV, divided by row group.

Invariant: the pieces of all files are in one order, by file and by place in it. Every worker reads
its share of them in that order, so what is sorted by time is read by time.
"""

from __future__ import annotations

import logging
import os
import zlib
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import file_digest
from typing import Final

import pyarrow as pa

from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.folder_watcher import FolderWatcher
from laminar.flow.connectors.sources import Item, Source
from laminar.io.location import is_uri
from laminar.io.memory_budget import Budget, divide
from laminar.io.read.dataset import split_of, unify
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.footers import inspect
from laminar.io.read.plan import Split
from laminar.io.read.readers import Reader
from laminar.io.read.reconcile import reconcile
from laminar.io.read.sources import find_sources
from laminar.state.snapshot import Json

_log = logging.getLogger(__name__)

LANES: Final = 64
"""Pieces are dealt out to so many splits, so that positions stay few, whatever the input."""

INSPECTION_THREADS: Final = 8
READING_BYTES: Final = 1 << 30


@dataclass(frozen=True, slots=True)
class Files:
    """Files that do not change while the job runs."""

    inputs: tuple[str, ...]
    columns: tuple[str, ...] | None
    pieces: tuple[Split, ...] = ()
    schema: pa.Schema = pa.schema([])  # noqa: RUF009 - a value that never changes
    row_bytes: float = 1.0
    kind: str = "files"
    ordered: bool = True
    fingerprints: Mapping[str, str] = field(default_factory=dict)

    def planned(self) -> tuple[Source, Json]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        sources = find_sources(self.inputs)
        with ThreadPoolExecutor(INSPECTION_THREADS) as pool:
            facts = unify(list(pool.map(inspect, sources)))
        schema, _ = reconcile(facts)
        check_columns(self.columns, schema, facts[0].source.name)
        pieces = tuple(split_of(fact, [piece]) for fact in facts for piece in fact.pieces)
        row_bytes = max(fact.row_bytes for fact in facts)
        planned = replace(self, pieces=pieces, schema=schema, row_bytes=row_bytes)
        fingerprints = {os.fspath(fact.source.name): fact.fingerprint for fact in facts}
        return replace(planned, fingerprints=fingerprints), fingerprints

    def resumed(self, facts: Json) -> Source:
        """See :class:`.ResumableSource`. Positions count pieces in the order of the first run."""
        now, before = self.fingerprints, facts if isinstance(facts, Mapping) else {}
        for name in sorted(now.keys() | before.keys()):
            if now.get(name) != before.get(name):
                how = "is new" if name not in before else "changed" if name in now else "is gone"
                raise InputError(
                    f"the input differs from that of the last checkpoint: {name} {how}. "
                    "Restore it, or use another job name or store to start over"
                )
        order = {name: index for index, name in enumerate(before)}
        return replace(self, pieces=tuple(sorted(self.pieces, key=lambda it: order[it.source])))

    def splits(self) -> Sequence[str]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        return [str(lane) for lane in range(min(LANES, len(self.pieces)))]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`.Source`. A position is a piece, and rows of it."""
        reader = PieceReader(self.schema, self.columns, self.row_bytes)
        lanes = len(self.splits())
        for number, piece in enumerate(self.pieces):
            lane = str(number % lanes)
            if lane not in positions:
                continue
            begun, rows = positions[lane] or (0, 0)
            if number < begun:
                continue
            done = rows if number == begun else 0
            for batch in reader.read(piece, done):
                done += batch.num_rows
                yield lane, [number, done], batch


@dataclass(frozen=True, slots=True)
class Folder:
    """A folder to which files are added, by renaming them into it."""

    path: str
    columns: tuple[str, ...] | None
    kind: str = "folder"
    ordered: bool = True

    def planned(self) -> tuple[Source, Json]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        if not os.path.isdir(self.path):
            raise InputError(f"{self.path}: not a folder")
        return replace(self, path=os.path.abspath(self.path)), os.path.abspath(self.path)

    def splits(self) -> Sequence[str]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        return [str(lane) for lane in range(LANES)]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`~laminar.flow.connectors.sources.Source`.

        A position is the files that were read and are still there, and how far another one was:
        move files away that are done, and they are forgotten.
        """
        done = {lane: dict((at or {}).get("done", {})) for lane, at in positions.items()}
        begun = {at["file"]: at for at in positions.values() if at and "file" in at}
        files = FolderWatcher(self.path)
        while True:
            changed = files.poll()
            for name in (name for name in begun if name not in files):
                raise InputError(f"{self.path}/{name}: moved away before it was read whole")
            fresh = False
            for name in dict.fromkeys([*begun, *changed]):  # a position holds one begun file
                lane, path = lane_of(name), os.path.join(self.path, name)
                if lane not in done or _is_read(path, name, done[lane]):
                    continue
                if name not in begun and not os.path.exists(path):
                    _log.warning("%s was moved away before it was read", path)
                    continue
                fresh = True
                (fact,) = unify([inspect(files.file(name))])
                before = {one: of for one, of in done[lane].items() if one in files and one != name}
                done[lane] = {**before, name: _version(fact.source.name)}
                for at, batch in self._read(fact, begun.pop(name, None)):
                    rest = {"done": done[lane]} if at is None else {**at, "done": before}
                    yield lane, rest, batch
            if not fresh:
                yield None

    def _read(self, fact: FileFacts, begun: Json) -> Iterator[tuple[Json, pa.RecordBatch]]:
        """The rows behind a position within the file, with the next ones; None is the end."""
        file = fact.source
        check_columns(self.columns, fact.schema, file.name)
        name = os.path.relpath(file.name, self.path)
        at = begun or {"file": name, "of": fact.fingerprint, "piece": 0, "rows": 0}
        if at["of"] != fact.fingerprint:
            raise InputError(
                f"{file.name}: changed since the last checkpoint, when it was half read"
            )
        reader = PieceReader(fact.schema, self.columns, fact.row_bytes)
        held: tuple[Json, pa.RecordBatch] | None = None
        for number in range(at["piece"], len(fact.pieces)):
            rows = at["rows"] if number == at["piece"] else 0
            for batch in reader.read(split_of(fact, [fact.pieces[number]]), rows):
                if held is not None:
                    yield held
                rows += batch.num_rows
                held = ({**at, "piece": number, "rows": rows}, batch)
        if held is not None:
            yield None, held[1]


class PieceReader:
    """Reads pieces of files of one schema, from any row on."""

    def __init__(self, schema: pa.Schema, columns: Sequence[str] | None, row_bytes: float) -> None:
        budget: Budget = divide(READING_BYTES, 1)
        self._columns = columns
        self._reader = Reader(schema, schema, row_bytes, budget, columns=columns)

    def read(self, piece: Split, skip: int) -> Iterator[pa.RecordBatch]:
        """The rows of a piece but the first ``skip``."""
        for batch in self._reader.batches(piece):
            rest = batch.slice(min(skip, batch.num_rows))
            skip -= batch.num_rows - rest.num_rows
            if rest.num_rows:
                yield rest


def files(*inputs: str | os.PathLike[str], columns: Sequence[str] | None = None) -> Source:
    """Read files, folders, globs or URIs of Parquet, Arrow and CSV files: all rows once.

    ``columns`` are those to read; the others cost nothing in Parquet files. The files must not
    change until the job is finished.
    """
    if not inputs:
        raise ConfigError("name at least one input file, folder, glob or URI")
    return Files(tuple(_absolute(os.fspath(one)) for one in inputs), _names(columns))


def folder(path: str | os.PathLike[str], *, columns: Sequence[str] | None = None) -> Source:
    """Read the files in a folder, and those that come later, for ever.

    Let a file appear whole: write it elsewhere on the same file system, or under a name that begins
    with a dot, and rename it.
    """
    return Folder(os.path.abspath(os.fspath(path)), _names(columns))


def check_columns(columns: Sequence[str] | None, schema: pa.Schema, name: str) -> None:
    """Raise :class:`~laminar.errors.InputError` unless all ``columns`` are in ``schema``."""
    missing = [column for column in columns or () if column not in schema.names]
    if missing:
        known = ", ".join(schema.names)
        raise InputError(f"{name} has no column {missing[0]!r}; it has: {known}")


def lane_of(name: str) -> str:
    """The split that reads the file of this name."""
    return str(zlib.crc32(name.encode()) % LANES)


def _version(path: str) -> Json:
    """The size of a file, its time of change, and a hash of its content."""
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        return [status.st_size, status.st_mtime_ns, file_digest(file, "sha256").hexdigest()[:16]]


def _is_read(path: str, name: str, done: dict[str, Json]) -> bool:
    """Whether a file has the content that was read as ``name``; ``done`` learns of a new time."""
    if name not in done:
        return False
    with suppress(FileNotFoundError):  # moved away since the folder was listed
        status = os.stat(path)
        if done[name][:2] != [status.st_size, status.st_mtime_ns]:
            version = _version(path)
            if version[-1] != done[name][-1]:
                return False
            done[name] = version
    return True


def _absolute(given: str) -> str:
    return given if is_uri(given) else os.path.abspath(given)


def _names(columns: Sequence[str] | None) -> tuple[str, ...] | None:
    if isinstance(columns, str):
        raise ConfigError(f"columns is a list of names; write [{columns!r}]")
    return None if columns is None else tuple(columns)
