"""Follows the log of a table in a watched folder: first a version's rows, then those appended.

All splits start at one version, since a compaction moves rows between files and so between splits.
A split's cursor is the version that it has completed; while ``is_snapshot``, the version whose rows
it is reading. The files that it has read beyond the cursor are in ``Lane.done``, so any order will
do.
"""

from __future__ import annotations

import heapq
import json
import logging
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from operator import itemgetter
from typing import TypeVar

from laminar.errors import InputError
from laminar.flow.connectors.commit_order import table_of, unordered
from laminar.flow.connectors.source_context import Outputs
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.connectors.watching.lanes import (
    MISSING_SINCE,
    Lane,
    UnreadFile,
    lane_of,
    missing_since,
)
from laminar.flow.connectors.watching.migration import MigratedCursors
from laminar.flow.connectors.watching.repeats import OnRepeat, may_repeat
from laminar.io.location import below, display_name
from laminar.io.read.sources import SourceFile, canonical_name
from laminar.io.read.tables.opening import guarded, open_log
from laminar.io.read.tables.versions import Commit, HistoryError, TableKind, TableLog, Version
from laminar.state.snapshot import Json
from laminar.support.paths import is_uri

T = TypeVar("T")

_log = logging.getLogger(__name__)


def latest_version(root: str, key: str) -> Version | None:
    """The current version of the table that a :class:`TableFollower` would follow, if any."""
    table = table_of(_location(root, key))
    return None if table is None else open_log(*table, "").latest


class TableFollower:
    """The table at ``key`` in the folder ``root``, or the table of a catalog that ``root`` names.

    ``agreed`` gives the value that all workers use for a name. ``read_before`` has the files that
    any split has read one by one, as release 0.3 did. Commits after ``until`` are ignored. If the
    ``outputs`` have one reader, even the files of the first version are ordered by the log. If the
    log cannot tell, that is an error for outputs that need an order.
    """

    def __init__(
        self,
        root: str,
        key: str,
        lanes: Mapping[str, Lane],
        agreed: Callable[[str, Json], Json],
        read_before: Callable[[], Collection[str]],
        *,
        skip_changes: bool,
        on_repeat: OnRepeat,
        outputs: Outputs,
        until: Version | None,
    ) -> None:
        self._on_repeat, self._outputs = on_repeat, outputs
        self._root, self._key, self._lanes = root, key, lanes
        self._location, self._until = _location(root, key), until
        self._agreed, self._read_before, self._skip_changes = agreed, read_before, skip_changes
        self._table: tuple[TableKind, str] | None = None
        self._opened: TableLog | None = None
        self._first: Json = None
        self.beyond_cursor: set[str] = set()
        """The names of the files, read or not, that :meth:`advance` moves the cursors past."""

    def unread(self) -> list[UnreadFile]:
        """The files with new rows, oldest first. Call :meth:`advance` when all are read."""
        if (log := self._reopened()) is None:
            return []
        if (doubt := self._doubt(log)) and self._is_skipped(str(self), doubt):
            self._opened = None
            return []
        groups: dict[str, list[Lane]] = {}
        for lane in self._lanes.values():
            if MISSING_SINCE in lane.tables.get(self._key, ()):
                cursor = dict(lane.tables.pop(self._key))
                del cursor[MISSING_SINCE]
                if cursor["version"][0] == log.latest[0]:
                    lane.tables[self._key] = cursor
            if self._key not in lane.tables:
                lane.tables[self._key] = {"version": self._start(log), "is_snapshot": True}
            cursor = lane.tables[self._key]
            groups.setdefault(json.dumps(cursor | {"file": None}, sort_keys=True), []).append(lane)
        streams = [self._files_of(log, lanes) for lanes in groups.values()]
        files = {file.name: file for _, file in heapq.merge(*streams, key=itemgetter(0))}
        self.beyond_cursor = set(files)
        return [file for file in files.values() if not self._is_read(file)]

    def advance(self) -> Iterator[Lane]:
        """Move the cursors past the files of :meth:`unread`, and yield the lanes that change."""
        if self._opened is None:
            return
        cursor = {"version": self._opened.latest}
        for lane in self._lanes.values():
            if lane.tables[self._key] != cursor:
                lane.tables[self._key] = cursor
                lane.forget(self.beyond_cursor)
                yield lane
        self.beyond_cursor = set()

    def __str__(self) -> str:
        return display_name(self._location) if is_uri(self._location) else self._location

    def _doubt(self, log: TableLog) -> str:
        """Why a table that would be read from its start may have rows that were read.

        The cursors cannot move with a table, because a file's path decides its split.
        """
        for lane in self._lanes.values():
            own = lane.tables.get(self._key)
            if own and (own["version"][0] == log.latest[0] or MISSING_SINCE not in own):
                continue
            for key, cursor in lane.tables.items():
                if cursor["version"][0] == log.latest[0]:
                    return f"is the table that was read at {key}, or a copy of it"
            if own:
                return "has replaced a table that was read"
        return ""

    def _is_skipped(self, place: str, doubt: str) -> bool:
        """Raises :class:`~laminar.errors.InputError` unless the user has decided."""
        if self._on_repeat == "fail":
            raise may_repeat(place, doubt, is_movable=place == str(self) and self._key != ".")
        return self._on_repeat == "skip"

    def _is_read(self, file: UnreadFile) -> bool:
        version = file.lane.done.get(file.name)
        if version and missing_since(version) is not None:
            return self._is_skipped(f"{self}: {file.name}", "has the name of a file that was read")
        return file.name in file.lane.done

    def _reopened(self) -> TableLog | None:
        """None if the table has no later version, or no version yet."""
        table = self._table
        if table is None or table[0] == "Iceberg":  # the name may be that of its metadata file
            table = table_of(self._location)
        if table is None:
            return None
        if self._opened and table == self._table and self._call(self._opened.is_current):
            return None
        self._opened = open_log(*table, self._part_of(table[1]), self._until)
        self._table, self._first = table, None
        return self._opened

    def _part_of(self, table: str) -> str:
        """The followed folder if it is inside ``table``; empty for the whole table."""
        if self._location.startswith("iceberg:"):
            return ""
        folder = canonical_name(self._location)
        if is_uri(self._location):
            is_root = f"{canonical_name(table)}/".startswith(f"{folder}/")
        else:
            is_root = any(os.path.isdir(f"{folder}/{log}") for log in ("_delta_log", "metadata"))
        return "" if is_root else folder

    def _start(self, log: TableLog) -> Json:
        if self._first is None:
            names = {below(self._root, name) for name in self._read_before()}
            names |= set(map(os.path.realpath, names))
            first = self._call(partial(log.last_adding, names))
            self._first = self._agreed(f"{self._key} {log.latest[0]}", first)
        return self._first

    def _files_of(
        self, log: TableLog, lanes: Sequence[Lane]
    ) -> Iterator[tuple[tuple[tuple[int, ...], int], UnreadFile]]:
        """The files after the version that all ``lanes`` are at, with their order in the log."""
        cursor = lanes[0].tables[self._key]
        own = {lane.name: lane for lane in lanes}
        migrated = MigratedCursors({lane.name: lane.tables[self._key] for lane in lanes})
        commits = self._call(partial(log.commits, cursor["version"]))
        if cursor.get("is_snapshot"):
            snapshot = partial(log.snapshot, cursor["version"])
            if self._outputs.has_one_reader and not migrated:
                snapshot = partial(self._ordered_snapshot, log, cursor["version"])
            commits.insert(0, Commit(cursor["version"], (), snapshot))
        for commit in commits:
            is_skipped = self._skips(log, commit, warns="0" in own)
            if is_skipped and not migrated:
                continue
            files = {self._name(file): file for file in self._call(commit.added)}
            if not migrated.are_within(files):
                break
            for number, (name, file) in enumerate(files.items()):
                lane = lane_of(name)
                if not migrated.has_read(lane, name) and lane in own and not is_skipped:
                    yield (commit.order, number), UnreadFile(own[lane], name, file.size_bytes, file)
        if migrated:
            raise self._lost("files that were being read are no longer in its log")

    def _ordered_snapshot(self, log: TableLog, version: Version) -> list[SourceFile]:
        files, orders = log.snapshot(version), log.append_orders(version)
        if self._outputs.needs_order and any(file.name not in orders for file in files):
            why = "rows were rewritten, or commits expired, before the job first read it"
            raise unordered(str(self), why)
        return sorted(files, key=lambda file: orders.get(file.name, ()))

    def _skips(self, log: TableLog, commit: Commit, *, warns: bool) -> bool:
        """Whether a commit is skipped. Stops at one that changes rows, or may repeat some."""
        if commit.change and not self._skip_changes:
            raise InputError(
                f"{self}: {commit.change} updates or deletes rows, but a stream can only follow "
                f"appends: pass skip_changes=True to ignore such commits, or {START_OVER}"
            )
        if self._skip_changes and (commit.change or commit.restore):
            effect = "updates or deletes rows" if commit.change else "brings back deleted rows"
            if warns:
                _log.warning(
                    "%s: skipped %s, which %s", self, commit.change or commit.restore, effect
                )
            return True
        if commit.restore and self._has_skipped_changes(log):
            doubt = "brings back rows whose deletion was skipped"
            return self._is_skipped(f"{self}: {commit.restore}", doubt)
        return bool(commit.doubt) and self._is_skipped(f"{self}:", commit.doubt)

    def _has_skipped_changes(self, log: TableLog) -> bool:
        """Otherwise, all deleted rows were gone before the job started, and are new to it."""
        try:
            commits = self._call(partial(log.commits, self._start(log)))
        except InputError:  # the log no longer tells
            return True
        return any(commit.change for commit in commits)

    def _name(self, file: SourceFile) -> str:
        """The name of a file as the folder has it, whatever links lead there."""
        if is_uri(self._root):  # without the credentials, which may change
            return canonical_name(file.name).removeprefix(f"{canonical_name(self._root)}/")
        if self._root.startswith("iceberg:") or is_uri(file.name):
            return file.name.partition("?")[0]
        folder, name = os.path.split(file.name)
        inside = os.path.relpath(os.path.realpath(folder), os.path.realpath(self._location))
        if inside.startswith(".."):
            return file.name.partition("?")[0]
        return os.path.normpath(os.path.join(self._key, inside, name))

    def _call(self, read: Callable[[], T]) -> T:
        try:
            return guarded(*(self._table or ("Delta", self._root)), read)
        except HistoryError as error:
            raise self._lost(str(error)) from error

    def _lost(self, why: str) -> InputError:
        return InputError(f"cannot tell the new rows of {self}, because {why}: {START_OVER}")


def _location(root: str, key: str) -> str:
    return root if key == "." else below(root, key)
