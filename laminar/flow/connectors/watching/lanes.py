"""What each split of a watched folder has read, and its position in a checkpoint.

Every checkpoint repeats all positions, so a position lists only the latest files. Earlier ones are
in segments: immutable objects in the store, which it names. A new segment absorbs those that are
not much larger, so their number grows with the logarithm of the number of files.

Invariant: a segment is deleted only if no retained checkpoint names it, and each names a later one.
"""

from __future__ import annotations

import json
import re
import secrets
import zlib
from collections import ChainMap, Counter
from collections.abc import Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.errors import CorruptObjectError
from laminar.flow.connectors.piece_reader import LANES
from laminar.flow.connectors.source_context import SourceContext
from laminar.flow.connectors.sources import Item
from laminar.flow.connectors.watching.migration import migrated_position
from laminar.flow.connectors.watching.row_samples import DIGITS
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.read.sources import SourceFile
from laminar.state.snapshot import Json
from laminar.storage.cloud.request_threads import all_results

REMEMBERED_S: Final = 7 * 86_400
"""How long a file or table is remembered after it was found missing: it may only be hidden."""
MISSING_FILES_KEPT: Final = 1000
MISSING_TABLES_KEPT: Final = 100
"""Each lane remembers so many of the latest missing ones for longer."""
MISSING_SINCE: Final = "missing_since"
REPLACED: Final = "/"
"""Follows a name in :attr:`Lane.done` for its previous version, twice for the one before, and so
on. These count as missing files."""
REPLACED_VERSIONS_MAX: Final = 8
"""A busy worker may miss so many rotations, and still recognise the files that they rename."""

_SEGMENT: Final = re.compile(r"\b(\d+)-(\d+)-([0-9a-f]{8})([0-9a-f]{4})\b")
"""The lane, a number that increases, the checksum, and a random part."""


def lane_of(name: str) -> str:
    """The split that reads the file of this name."""
    return str(zlib.crc32(name.rstrip(REPLACED).encode()) % LANES)


def inode_of(version: Json) -> int:
    """0 for an object in a bucket, and for a file that an earlier release has read."""
    return int(version[2]) if len(version) > 3 else 0


def missing_since(version: Json) -> int | None:
    """When a completed file was found missing, in seconds since 1970."""
    return version[3] if len(version) > 4 else None


def rows_of(version: Json) -> int | None:
    """The number of rows in a completed file, if they were counted."""
    return version[4] if len(version) > 5 else None


def sample_of(version: Json) -> str | None:
    """See :mod:`.row_samples`. None for a file that a release up to 0.7 has read."""
    return version[5] if len(version) > 5 else None


def with_rows(version: Json, rows: int | None, sample: str | None) -> Json:
    """The version of a file that is completed now."""
    return [*version[:2], inode_of(version), None, rows, sample, version[-1]]


def _identity(version: Json) -> tuple[int, str]:
    """The inode and the content hash."""
    return inode_of(version), version[-1]


def _with_missing_since(version: Json, since_s: int) -> Json:
    return [*version[:2], inode_of(version), since_s, *version[4:-1], version[-1]]


def _has_grown(before: Json, version: Json) -> bool:
    """Whether a file has kept its inode and its first row, and has more rows now."""
    if inode_of(before) != inode_of(version) or before[0] > version[0]:
        return False
    sample = sample_of(before)
    return sample is not None and (sample_of(version) or "").startswith(sample[:DIGITS])


class Lane:
    """One split. Names are relative to the folder."""

    def __init__(
        self, name: str, position: Json, segments: Segments | None, earlier: Lane | None = None
    ) -> None:
        """The segments that an ``earlier`` state of the lane has are not read again."""
        saved = migrated_position(position or {})
        self.name = name
        self._store = segments
        self._names: list[str] = list(saved.get("segments", ()))
        """Oldest first."""
        known = dict(zip(earlier._names, earlier.done.maps[:0:-1], strict=False)) if earlier else {}
        stored = [known.get(it) or segments.read(it) for it in self._names[::-1] if segments]
        self.done: ChainMap[str, Json] = ChainMap(dict(saved.get("done", {})), *stored)
        """The version of each completed file.

        That is ``[size, time, inode, missing since, rows, sample, content hash]``. Releases up to
        0.7 stored only the first two, three or four items before the hash. The size and the hash
        leave out a last line that was not complete.
        A file of a table has None, and is listed until the table's cursor has passed it.
        """
        self.begun: dict[str, Json] = dict(saved.get("begun", {}))
        """The fingerprint of each partly read file, and the piece and row to continue at.

        Since release 0.8, a file outside a table also has its ``version`` and its ``total`` rows so
        far.
        """
        self.tables: dict[str, Json] = dict(saved.get("tables", {}))
        """The cursor in each table; see :mod:`.tables`."""
        self.forgotten_ns: int = saved.get("forgotten_ns", 0)
        """The latest modification time of any file that is no longer in ``done``."""
        self.listed: Json = saved.get("listed")
        """The clock of a worker's listing, and all lanes of that worker; see :mod:`.ledger`."""
        self._reported = self.position

    @property
    def position(self) -> Json:
        """A copy of the current state."""
        parts = {
            "segments": self._names.copy(),
            "begun": self.begun.copy(),
            "tables": self.tables.copy(),
            "forgotten_ns": self.forgotten_ns,
            "listed": self.listed,
        }
        filled = {key: part for key, part in parts.items() if part}
        return {"done": dict(self.done.maps[0]), **filled}

    @property
    def has_unreported_changes(self) -> bool:
        """Whether the position differs from that of the last :meth:`item`."""
        return bool(self.position != self._reported)

    def item(self, batch: pa.RecordBatch) -> Item:
        """``batch`` with the current position."""
        self._reported = self.position
        return self.name, self._reported, batch

    def complete(self, name: str, version: Json) -> None:
        """Record a file as read.

        The one that it replaces may have been renamed, which another worker has yet to record.
        """
        self.begun.pop(name, None)
        before = self.done.get(name)
        is_other = before and version and _identity(before) != _identity(version)
        if is_other and not _has_grown(before, version):
            for age, earlier in enumerate(self.versions(name)[:REPLACED_VERSIONS_MAX], 1):
                self.done[name + REPLACED * age] = earlier
        self.done[name] = version

    def rewind(self, name: str) -> None:
        """Undo the progress in a file that no :meth:`item` has reported."""
        self.begun.pop(name, None)
        if reported := self._reported.get("begun", {}).get(name):
            self.begun[name] = reported

    def begun_versions(self) -> list[tuple[str, Json]]:
        """The name and the version, if it is known, of each partly read file."""
        return [(name, begun.get("version")) for name, begun in self.begun.items()]

    def versions(self, name: str) -> list[Json]:
        """The versions that were read under a name, newest first."""
        found = []
        for age in range(REPLACED_VERSIONS_MAX + 1):
            key = name + REPLACED * age
            version = next((entries[key] for entries in self.done.maps if key in entries), None)
            if version:
                found.append(version)
            elif age:
                break
        return found

    def review_files(self, watcher: Watcher, now_s: int) -> set[str]:
        """Record which files are missing. Returns those to :meth:`forget`."""
        has_missing_table = any(MISSING_SINCE in cursor for cursor in self.tables.values())
        expired, overdue = set(), []
        for name, version in dict(self.done).items():
            if version is None:
                if not (has_missing_table or watcher.exists(name)):
                    expired.add(name)
                continue
            since_s = missing_since(version)
            if not name.endswith(REPLACED) and watcher.exists(name):
                continue  # if it was missing, only its content shows whether it is the same file
            if since_s is None:
                self.done[name] = _with_missing_since(version, now_s)
            elif now_s - since_s > REMEMBERED_S:
                overdue.append((since_s, version[1], name))
        for _, modified_ns, name in sorted(overdue)[:-MISSING_FILES_KEPT]:
            expired.add(name)
            self.forgotten_ns = max(self.forgotten_ns, min(modified_ns, now_s * 10**9))
        return expired

    def review_tables(self, present: Collection[str], now_s: int) -> None:
        """Record which tables are missing, and forget those that have been for too long."""
        missing = self.tables.keys() - present
        for key in missing:
            self.tables[key] = {MISSING_SINCE: now_s} | self.tables[key]
        by_age = sorted((self.tables[key][MISSING_SINCE], key) for key in missing)
        for since_s, key in by_age[:-MISSING_TABLES_KEPT]:
            if now_s - since_s > REMEMBERED_S:
                del self.tables[key]

    def compact(self, listed_max: int) -> None:
        """Store the latest files in a segment if they are too many."""
        latest, *older = self.done.maps
        if len(latest) <= listed_max:
            return
        entries = dict(latest)
        while older and len(older[0]) <= 2 * len(entries):
            entries = {**older.pop(0), **entries}
        self._store_segment(entries, segments_kept=len(older))

    def forget(self, names: AbstractSet[str]) -> None:
        """Remove files from ``done``, whether it lists them itself or in a segment."""
        latest, *older = self.done.maps
        if all(segment.keys().isdisjoint(names) for segment in older):
            self.done.maps[0] = {name: latest[name] for name in latest if name not in names}
        else:
            entries = {name: version for name, version in self.done.items() if name not in names}
            self._store_segment(entries, segments_kept=0)

    def _store_segment(self, entries: dict[str, Json], *, segments_kept: int) -> None:
        """Replace the latest files, and all but the oldest segments, with ``entries``."""
        if self._store is None:
            return
        number = int(self._names[-1].split("-")[1]) + 1 if self._names else 0
        self._names[segments_kept:] = [self._store.write(self.name, number, entries)]
        self.done.maps[: len(self.done.maps) - segments_kept] = [{}, entries]


class UnreadFile(NamedTuple):
    """A file that may have rows for ``lane`` to read."""

    lane: Lane
    name: str
    size_bytes: int
    in_table: SourceFile | None = None
    """The file as its table's log describes it."""
    content: str | None = None
    """The content hash of an earlier file of this name that was read."""
    renamed_to: str | None = None
    """The present name of a partly read file. Another file may have ``name`` now."""


def restored_lanes(positions: Mapping[str, Json], segments: Segments | None) -> dict[str, Lane]:
    """The lanes at ``positions``, whose segments are read side by side."""
    lanes = all_results(lambda name: Lane(name, positions[name], segments), positions)
    return {lane.name: lane for lane in lanes}


class Segments:
    """The segments of one folder, whose objects start with ``prefix``. Methods block."""

    def __init__(
        self, context: SourceContext, prefix: str, loaded: dict[str, bytes] | None
    ) -> None:
        """``loaded`` keeps what is read, so that a scheduled run reads each segment once."""
        self._loaded = loaded
        self._context, self._prefix = context, f"{context.prefix}{prefix}read/"
        self.written = 0
        """Since the last sweep."""

    def read(self, name: str) -> dict[str, Json]:
        """Raises :class:`~laminar.errors.StoreError`."""
        loaded = {} if self._loaded is None else self._loaded
        if name not in loaded:
            loaded[name] = self._context.store.read(self._prefix + name).to_pybytes()
        data = loaded[name]
        if not name.rpartition("-")[2].startswith(f"{zlib.crc32(data):08x}"):
            raise CorruptObjectError(f"{self._prefix}{name} is truncated or corrupt: restore it")
        return dict(json.loads(zlib.decompress(data)))

    def write(self, lane: str, number: int, entries: dict[str, Json]) -> str:
        """Returns the segment's name. A worker of an earlier epoch may write the same number."""
        data = zlib.compress(json.dumps(entries).encode(), 1)
        name = f"{lane}-{number}-{zlib.crc32(data):08x}{secrets.token_hex(2)}"
        self._context.store.create(self._prefix + name, data)
        self.written += 1
        return name

    def sweep(self, lanes: Iterable[str]) -> None:
        """Delete the segments of these lanes that no checkpoint will need."""
        self.written, store = 0, self._context.store
        if not (retained := self._context.retained_positions()):
            return
        kept: set[str] = set()
        latest_numbers: dict[str, list[int]] = {lane: [] for lane in lanes}
        for positions in retained:
            latest: Counter[str] = Counter()
            for reference in _SEGMENT.finditer(positions):
                kept.add(reference[0])
                lane, number = reference[1], int(reference[2])
                latest[lane] = max(latest[lane], number)
            for lane, numbers in latest_numbers.items():
                numbers.append(latest[lane])
        # Every retained checkpoint names a segment of the lane with this number or a later one.
        limits = {lane: min(numbers) for lane, numbers in latest_numbers.items()}
        for name in store.names(self._prefix):
            match = _SEGMENT.fullmatch(name.removeprefix(self._prefix))
            if match and match[0] not in kept and int(match[2]) < limits.get(match[1], 0):
                store.delete(name)
