"""A watched folder as a source: its files, each once, and the appends to its tables."""

from __future__ import annotations

import json
import logging
import os
import zlib
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from hashlib import file_digest
from typing import Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.connectors.piece_reader import LANES, PieceReader, recorded
from laminar.flow.connectors.source_context import FIRST_RUN, READING, Outputs
from laminar.flow.connectors.sources import Item, Source
from laminar.flow.connectors.watching.file_typing import SAMPLED_FILES_MAX, FileTyping, Typed
from laminar.flow.connectors.watching.kept_types import KeptTypes
from laminar.flow.connectors.watching.lanes import Lane, Segments, lane_of
from laminar.flow.connectors.watching.tables import TableFollower
from laminar.flow.connectors.watching.watcher import FolderWatcher
from laminar.io.hive import Keys, columns_of, keys_of, outer_keys
from laminar.io.input_options import InputOptions
from laminar.io.read.dataset import split_of
from laminar.io.read.inspection import check_report_path
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import Rules
from laminar.io.read.sources import SourceFile
from laminar.io.read.tables.opening import open_version
from laminar.io.read.text.records import EmptyFileError
from laminar.state.snapshot import Json

LISTED_MAX: Final = 32
LISTED_WHEN_IDLE_MAX: Final = 2
"""The files that a position lists itself; see :mod:`.lanes`."""

SEGMENTS_PER_SWEEP: Final = 64

_NO_ROWS: Final = pa.RecordBatch.from_arrays([], [])

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Folder:
    """A folder to which files are added, by renaming them into it; or a table."""

    path: str
    columns: tuple[str, ...] | None
    kind: str = "folder"
    ordered: bool = True
    options: InputOptions = InputOptions()  # noqa: RUF009 - a value that never changes
    rules: Rules = Rules.CURRENT
    text_keys: tuple[str, ...] = ()
    """The partition columns that were text when the job first started; they stay text."""
    skip_changes: bool = False
    outputs: Outputs = Outputs()  # noqa: RUF009 - a value that never changes

    @property
    def is_in_catalog(self) -> bool:
        """Whether ``path`` names an Iceberg table instead of a folder."""
        return self.path.startswith("iceberg:")

    def planned(self) -> tuple[Source, Json]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        path, (facts, rules, outputs) = self.path, FIRST_RUN.get()
        if self.is_in_catalog:
            open_version("Iceberg", path)
        elif not os.path.isdir(path):
            raise InputError(f"{path}: not a folder")
        check_report_path(self.options.bad_rows, [path])
        if facts is None and not (rules.legacy or self.is_in_catalog):
            text = _text_keys(FolderWatcher(path, self.options.format).poll())
        else:
            text = tuple(facts.get("text", ())) if isinstance(facts, Mapping) else ()
        more = recorded(self.options, rules) | ({"text": text} if text else {})
        outputs = outputs if rules.since_0_4 else Outputs()
        planned = replace(self, text_keys=text, rules=rules, outputs=outputs)
        return planned, {path: "folder", **more} if more else path

    def splits(self) -> Sequence[str]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        return [str(lane) for lane in range(LANES)]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`~laminar.flow.connectors.sources.Source`, and :class:`.lanes.Lane`."""
        reading = _Reading(self, positions)
        while True:
            is_idle = True
            for item in reading.poll():
                is_idle = False
                yield item
            if is_idle:
                yield from reading.tidy()
                yield None


class _Reading:
    """One worker's share of a folder during one epoch."""

    def __init__(self, folder: Folder, positions: Mapping[str, Json]) -> None:
        self._folder, self._context = folder, READING.get()
        # A user's source may delegate to several folders.
        self._prefix = f"{zlib.crc32(os.fsencode(folder.path)):08x}/"
        self._segments = Segments(self._context, self._prefix) if self._context else None
        self._lanes = {name: Lane(name, at, self._segments) for name, at in positions.items()}
        self._watcher = FolderWatcher(folder.path, folder.options.format)
        self._followers: dict[str, TableFollower] = {}
        kept = KeptTypes(self._context, self._prefix)
        self._typing = FileTyping(
            folder.options, folder.columns, folder.text_keys, folder.outputs, kept, Siblings()
        )
        self._noted: set[str] = set()

    def poll(self) -> Iterator[Item]:
        """The rows that are new."""
        is_in_catalog = self._folder.is_in_catalog
        changed = [] if is_in_catalog else self._watcher.poll()
        tables = ["."] if is_in_catalog else self._watcher.tables
        for note in self._watcher.take_notes() if "0" in self._lanes else ():
            _log.warning("%s: %s", self._folder.path, note)
        begun = [name for lane in self._lanes.values() for name in lane.begun]
        for name in begun:
            if name not in self._watcher and not any(
                it == "." or name.startswith(f"{it}/") for it in tables
            ):
                raise InputError(f"{self._folder.path}/{name}: moved away before it was fully read")
        for name in dict.fromkeys([*filter(self._watcher.__contains__, begun), *changed]):
            if (lane := self._lanes.get(lane_of(name))) is not None:
                yield from self._plain_file(lane, name, changed)
        self._followers = {it: self._followers.get(it) or self._follower(it) for it in tables}
        for key, follower in self._followers.items():
            for step in follower.steps():
                last = _NO_ROWS
                if step.file is not None and step.name not in step.lane.done:
                    last = yield from self._rows(step.lane, step.name, step.file, ())
                step.lane.tables[key] = step.cursor
                yield step.lane.name, step.lane.position, last

    def tidy(self) -> Iterator[Item]:
        """Shorten the positions, which every checkpoint of an idle job repeats."""
        for lane in self._lanes.values() if self._segments else ():
            for key in lane.tables.keys() - self._followers.keys():
                del lane.tables[key]
            if len(lane.done.maps[0]) > LISTED_WHEN_IDLE_MAX:
                self._compact(lane, LISTED_WHEN_IDLE_MAX)
                yield lane.name, lane.position, _NO_ROWS

    def _plain_file(self, lane: Lane, name: str, changed: Sequence[str]) -> Iterator[Item]:
        path = os.path.join(self._folder.path, name)
        if name not in lane.begun:
            if _is_read(path, name, lane):
                return
            if not os.path.exists(path):
                _log.warning("%s was moved away before it was read", path)
                return
        file, version = self._watcher.file(name), _version(path)
        last = yield from self._rows(lane, name, file, changed)
        lane.done[name] = version
        self._compact(lane, LISTED_MAX)
        if last.num_rows:
            yield lane.name, lane.position, last

    def _rows(
        self, lane: Lane, name: str, file: SourceFile, waiting: Sequence[str]
    ) -> Generator[Item, None, pa.RecordBatch]:
        """Yields all batches but the last, which it returns: that goes with the completed file."""
        try:
            typed = self._typing.of(name, self._as_input(file), partial(self._files, waiting))
        except EmptyFileError as error:
            _log.warning("empty files skipped: 1 (%s)", error)
            return _NO_ROWS
        for note in (it for it in typed.notes if it not in self._noted):
            _log.warning("%s: %s", file.name, note)
        self._noted, held = set(typed.notes), _NO_ROWS
        for at, batch in self._batches(typed, lane.begun.get(name)):
            if held.num_rows:
                yield lane.name, lane.position, held
            lane.begun[name], held = at, batch
        lane.begun.pop(name, None)
        return held

    def _batches(self, typed: Typed, begun: Json) -> Iterator[tuple[Json, pa.RecordBatch]]:
        """Those after a position in the file, each with its end position."""
        facts, folder = typed.facts, self._folder
        at = begun or {"of": facts.fingerprint, "piece": 0, "rows": 0}
        if at["of"] != facts.fingerprint:
            raise InputError(
                f"{facts.source.name}: changed since the last checkpoint, when it was "
                "partially read"
            )
        reader = PieceReader(typed.schema, folder.columns, facts.row_bytes, folder.options)
        for number in range(at["piece"], len(facts.pieces)):
            rows = at["rows"] if number == at["piece"] else 0
            for batch in reader.read([split_of(facts, [facts.pieces[number]])], rows):
                rows += batch.num_rows
                yield {"of": facts.fingerprint, "piece": number, "rows": rows}, batch

    def _as_input(self, file: SourceFile) -> SourceFile:
        rules = self._folder.rules
        outer = () if rules.legacy else outer_keys(self._folder.path, is_file=False)
        return replace(file, rules=rules, outer_keys=outer)

    def _files(self, names: Sequence[str]) -> Iterator[SourceFile]:
        for name in names[:: len(names) // SAMPLED_FILES_MAX + 1]:
            with suppress(InputError):  # its own worker reports that
                yield self._as_input(self._watcher.file(name))

    def _compact(self, lane: Lane, listed_max: int) -> None:
        def exists(name: str) -> bool:
            return name in self._watcher or os.path.exists(os.path.join(self._folder.path, name))

        lane.compact(exists, listed_max)
        if self._segments and self._segments.written >= SEGMENTS_PER_SWEEP:
            self._segments.sweep(self._lanes)

    def _follower(self, key: str) -> TableFollower:
        folder = self._folder
        return TableFollower(
            folder.path,
            key,
            self._lanes,
            self._agreed,
            self._read_before,
            skip_changes=folder.skip_changes,
        )

    def _agreed(self, name: str, value: Json) -> Json:
        if self._context is None:
            return value
        key = f"{self._prefix}start-{zlib.crc32(name.encode()):08x}"
        return json.loads(self._context.agreed(key, json.dumps(value).encode()))

    def _read_before(self) -> set[str]:
        own = {name for lane in self._lanes.values() for name in (*lane.done, *lane.begun)}
        return own | set(_names_in(self._context.restored if self._context else None))


def _names_in(positions: Json) -> Iterator[str]:
    """The files that positions list, however a user's source has nested them."""
    if isinstance(positions, Mapping) and isinstance(positions.get("done"), Mapping):
        yield from (*positions["done"], *filter(None, [positions.get("file")]))
    elif isinstance(positions, Mapping | list):
        for value in positions.values() if isinstance(positions, Mapping) else positions:
            yield from _names_in(value)


def _text_keys(names: Iterable[str]) -> tuple[str, ...]:
    """The partition columns whose values in these files are text."""
    values: dict[str, list[tuple[str, Keys]]] = {}
    for name in names:
        for key, value in keys_of(name):
            if value is not None:
                values.setdefault(key, []).append((name, ((key, value),)))
    return tuple(key for key in values if columns_of(values[key]).types == [pa.string()])


def _version(path: str) -> Json:
    """A file's size, modification time and content hash."""
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        return [status.st_size, status.st_mtime_ns, file_digest(file, "sha256").hexdigest()[:16]]


def _is_read(path: str, name: str, lane: Lane) -> bool:
    """Whether a file has the content that was read as ``name``; updates its time in the lane."""
    if name not in lane.done:
        return False
    with suppress(FileNotFoundError):  # moved away since the folder was listed
        status = os.stat(path)
        if lane.done[name][:2] != [status.st_size, status.st_mtime_ns]:
            version = _version(path)
            if version[-1] != lane.done[name][-1]:
                return False
            lane.done[name] = version
    return True
