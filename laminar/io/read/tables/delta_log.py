"""The commits of a local Delta table. A version is the table's id and the version number."""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Iterator
from functools import partial
from typing import Any

from laminar.io.naming import DELTA_LOG, natural_key
from laminar.io.read.sources import SourceFile
from laminar.io.read.tables.delta import DeltaVersion, file_name
from laminar.io.read.tables.versions import Commit, HistoryError, Version


class DeltaLog:
    """See :class:`~.versions.TableLog`."""

    def __init__(self, table: str, part: str) -> None:
        self._table, self._part = table, part and os.path.join(part, "")
        self._stamp = self._stamp_of_log()
        self._opened = DeltaVersion(table)
        self.latest: Version = [self._opened.id, self._opened.number]

    def is_current(self) -> bool:
        """See ``TableLog``. A table that replaces this one has another folder for its log."""
        is_same = self._stamp == self._stamp_of_log()
        return is_same and not os.path.exists(self._path(self.latest[1] + 1))

    def snapshot(self, version: Version) -> list[SourceFile]:
        """See ``TableLog``."""
        self._check(version)
        return self._files(version[1], None)

    def commits(self, after: Version) -> list[Commit]:
        """See ``TableLog``."""
        self._check(after)
        return [self._commit(number) for number in range(after[1] + 1, self.latest[1] + 1)]

    def last_adding(self, names: Collection[str]) -> Version:
        """See ``TableLog``."""
        for number in range(self.latest[1], -1, -1) if names else ():
            if not os.path.exists(self._path(number)):  # so a checkpoint has the files
                return [self.latest[0], number] if self._has_checkpoint(number) else self.latest
            if any(self._name(it["add"]) in names for it in self._actions(number) if "add" in it):
                return [self.latest[0], number]
        return self.latest

    def _check(self, version: Version) -> None:
        if version[0] != self.latest[0] or version[1] > self.latest[1]:
            raise HistoryError("it was replaced by another table")

    def _commit(self, number: int) -> Commit:
        if not os.path.exists(self._path(number)):
            raise HistoryError(f"its log no longer has version {number}")
        added, operation, is_change = set(), "", False
        for action in self._actions(number):
            operation = action.get("commitInfo", {}).get("operation") or operation
            file = action.get("add") or action.get("remove")
            if file and file.get("dataChange", True) and self._name(file).startswith(self._part):
                is_change |= "remove" in action
                added.update([file["path"]] if "add" in action else [])
        names = {file_name(self._table, path) for path in added}
        change = f"version {number}{f' ({operation})' * bool(operation)}" * is_change
        return Commit(
            [self.latest[0], number], (number,), partial(self._files, number, names), change
        )

    def _files(self, number: int, names: Collection[str] | None) -> list[SourceFile]:
        if names is not None and not names:
            return []
        if self._opened.number != number:
            self._opened.load(number)
        files = [it for it in self._opened.timed_files(names) if it[1].name.startswith(self._part)]
        return [file for _, file in sorted(files, key=lambda it: (it[0], natural_key(it[1].name)))]

    def _actions(self, number: int) -> Iterator[dict[str, Any]]:
        with open(self._path(number), "rb") as file:
            yield from map(json.loads, filter(bytes.strip, file))

    def _name(self, file: dict[str, Any]) -> str:
        return file_name(self._table, file["path"])

    def _path(self, number: int) -> str:
        return os.path.join(self._table, DELTA_LOG, f"{number:020}.json")

    def _has_checkpoint(self, number: int) -> bool:
        names = os.listdir(os.path.join(self._table, DELTA_LOG))
        return any(name.startswith(f"{number:020}.checkpoint") for name in names)

    def _stamp_of_log(self) -> tuple[int, int]:
        status = os.stat(os.path.join(self._table, DELTA_LOG))
        return status.st_ino, status.st_ctime_ns
