"""Follows the log of a table in a watched folder: first a version's rows, then those appended.

All splits start at one version, since a compaction moves rows between files and so between splits.
A split's cursor is the version that it has completed and the last file that it has read after it;
while ``is_snapshot``, the file is one of that version itself.
"""

from __future__ import annotations

import heapq
import json
import logging
import os
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

from laminar.errors import InputError
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.connectors.watching.lanes import Lane, lane_of
from laminar.io.read.discovery import table_at
from laminar.io.read.sources import Kinds, SourceFile
from laminar.io.read.tables.opening import guarded, open_log
from laminar.io.read.tables.versions import Commit, HistoryError, TableKind, TableLog
from laminar.state.snapshot import Json

T = TypeVar("T")

CATALOG_INTERVAL_S: Final = 1.0

_log = logging.getLogger(__name__)


class Step(NamedTuple):
    """A file for a lane to read, if any, and its cursor afterwards."""

    order: tuple[tuple[int, ...], int]
    lane: Lane
    name: str
    file: SourceFile | None
    cursor: Json
    change: str = ""


class TableFollower:
    """The table at ``key`` in the folder ``root``, or the table of a catalog that ``root`` names.

    ``agreed`` gives the value that all workers use for a name. ``read_before`` has the files that
    any split has read one by one, as release 0.3 did.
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
    ) -> None:
        self._root, self._key, self._lanes = root, key, lanes
        self._folder = "" if root.startswith("iceberg:") else os.path.normpath(f"{root}/{key}")
        self._agreed, self._read_before, self._skip_changes = agreed, read_before, skip_changes
        self._table: tuple[TableKind, str] | None = None
        self._opened: TableLog | None = None
        self._opened_at = 0.0
        self._first: Json = None

    def steps(self) -> Iterator[Step]:
        """What is new, oldest first. The caller stores the cursor of each step before the next."""
        if (log := self._reopened()) is None:
            return
        groups: dict[str, list[Lane]] = {}
        for lane in self._lanes.values():
            if self._key not in lane.tables:
                lane.tables[self._key] = {"version": self._start(log), "is_snapshot": True}
            cursor = lane.tables[self._key]
            groups.setdefault(json.dumps(cursor | {"file": None}, sort_keys=True), []).append(lane)
        streams = [self._steps_of(log, lanes) for lanes in groups.values()]
        for step in heapq.merge(*streams, key=lambda it: it.order):
            if not step.change:
                yield step
            elif not self._skip_changes:
                raise InputError(
                    f"{self}: {step.change} updates or deletes rows, but a stream can only follow "
                    f"appends: pass skip_changes=True to ignore such commits, or {START_OVER}"
                )
            elif step.lane.name == "0":
                _log.warning("%s: skipped %s, which updates or deletes rows", self, step.change)
        for lane in self._lanes.values():
            if lane.tables[self._key] != (cursor := {"version": log.latest}):
                yield Step(((), 0), lane, "", None, cursor)

    def __str__(self) -> str:
        return self._folder or self._root

    def _reopened(self) -> TableLog | None:
        """None if it has no later version, or no version yet."""
        table, kinds = self._table, Kinds()
        if not self._folder:
            if time.monotonic() < self._opened_at + CATALOG_INTERVAL_S and self._opened:
                return None
            table = "Iceberg", self._root
        elif table is None or table[0] == "Iceberg":  # the name is that of its metadata file
            table = table_at(self._folder, kinds)
        if table is None or (
            self._opened and table == self._table and self._call(self._opened.is_current)
        ):
            return None
        for note in kinds.notes if self._opened is None and "0" in self._lanes else ():
            _log.warning("%s", note)
        is_root = not self._folder or any(
            os.path.isdir(f"{self._folder}/{it}") for it in ("_delta_log", "metadata")
        )
        self._opened = open_log(*table, "" if is_root else os.path.realpath(self._folder))
        self._table, self._opened_at, self._first = table, time.monotonic(), None
        return self._opened

    def _start(self, log: TableLog) -> Json:
        if self._first is None:
            names = {os.path.join(self._root, name) for name in self._read_before()}
            names |= set(map(os.path.realpath, names))
            first = self._call(partial(log.last_adding, names))
            self._first = self._agreed(f"{self._key} {log.latest[0]}", first)
        return self._first

    def _steps_of(self, log: TableLog, lanes: Sequence[Lane]) -> Iterator[Step]:
        """Those of lanes that have completed the same version."""
        cursor = {key: it for key, it in lanes[0].tables[self._key].items() if key != "file"}
        own = {lane.name: lane for lane in lanes}
        last = {it.name: it.tables[self._key].get("file") for it in lanes}
        commits = self._call(partial(log.commits, cursor["version"]))
        if cursor.get("is_snapshot"):
            commits.insert(
                0, Commit(cursor["version"], (), partial(log.snapshot, cursor["version"]))
            )
        for commit in commits:
            files = {
                self._name(it): it for it in (() if commit.change else self._call(commit.added))
            }
            if commit.change:
                yield Step((commit.order, 0), own.get("0", lanes[0]), "", None, None, commit.change)
            if not all(name in files for name in filter(None, last.values())):
                break
            for number, (name, file) in enumerate(files.items()):
                if (lane := lane_of(name)) in own and not last.get(lane):
                    yield Step(
                        (commit.order, number), own[lane], name, file, cursor | {"file": name}
                    )
                elif last.get(lane) == name:
                    del last[lane]
            cursor = {"version": commit.version}
        if any(last.values()):
            raise self._lost("files that were being read are no longer in its log")

    def _name(self, file: SourceFile) -> str:
        """As the folder has it, whatever links lead there."""
        folder, name = os.path.split(file.name)
        inside = os.path.relpath(os.path.realpath(folder), os.path.realpath(self._folder))
        if not self._folder or "://" in file.name or inside.startswith(".."):
            return file.name.partition("?")[0]
        return os.path.normpath(os.path.join(self._key, inside, name))

    def _call(self, read: Callable[[], T]) -> T:
        try:
            return guarded(*(self._table or ("Delta", self._root)), read)
        except HistoryError as error:
            raise self._lost(str(error)) from error

    def _lost(self, why: str) -> InputError:
        return InputError(f"cannot tell the new rows of {self}, because {why}: {START_OVER}")
