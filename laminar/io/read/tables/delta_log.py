"""The commits of a Delta table.

A version is the table's id, the version number and, if known, a checksum of that commit: a table
that was restored from a backup gives the same numbers to other commits.
"""

from __future__ import annotations

import json
import os
import zlib
from collections.abc import Collection, Iterator
from functools import partial
from typing import Any

from laminar.io.location import below
from laminar.io.naming import DELTA_LOG, natural_key
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.listing import remote_names
from laminar.io.read.sources import SourceFile, canonical_name, locate
from laminar.io.read.tables.delta import DeltaVersion, file_name
from laminar.io.read.tables.versions import Commit, HistoryError, Version
from laminar.storage.cloud.request_threads import side_by_side
from laminar.support.paths import is_uri


class DeltaLog:
    """See :class:`~.versions.TableLog`."""

    def __init__(self, table: str, part: str, until: Version | None) -> None:
        self._table, self._part = table, part and os.path.join(part, "")
        local_stamp = None if is_uri(table) else self._stamp_of_log()
        self._opened = DeltaVersion(table)
        self.latest: Version = [self._opened.id, self._opened.number]
        if until is not None and until[0] == self._opened.id and until[1] <= self.latest[1]:
            self.latest = until[:2]
        file = self._commit_file(self.latest[1])
        self.latest += [_checksum(file)] if file else []
        self._stamp = local_stamp or (file and file.fingerprint())
        self._latest_files: dict[str, tuple[int, SourceFile]] | None = None
        self._same_columns_since = 0
        """No commit that was read after this version has changed the table's metadata."""

    def is_current(self) -> bool:
        is_same = self._stamp == self._stamp_of_log()
        return is_same and self._commit_file(self.latest[1] + 1) is None

    def snapshot(self, version: Version) -> list[SourceFile]:
        self._check(version)
        return self._files(version[1], None)

    def append_orders(self, version: Version) -> dict[str, tuple[int, ...]]:
        orders: dict[str, tuple[int, ...]] = {}
        numbers = range(version[1], -1, -1)
        for number, actions in zip(numbers, side_by_side(self._actions, numbers), strict=True):
            if actions is None:
                break
            if _is_overwrite(actions) or not any("remove" in action for action in actions):
                orders |= dict.fromkeys(self._added(actions), (number,))
        return orders

    def commits(self, after: Version) -> list[Commit]:
        self._check(after)
        numbers = range(after[1] + 1, self.latest[1] + 1)
        return list(map(self._commit, numbers, side_by_side(self._actions, numbers)))

    def last_adding(self, names: Collection[str]) -> Version:
        for number in range(self.latest[1], -1, -1) if names else ():
            if (actions := self._actions(number)) is None:  # so a checkpoint has the files
                return [self.latest[0], number] if self._has_checkpoint(number) else self.latest
            if any(name in names for name in self._added(actions)):
                return [self.latest[0], number]
        return self.latest

    def _check(self, version: Version) -> None:
        if version[0] != self.latest[0] or version[1] > self.latest[1]:
            raise HistoryError("it was replaced by another table")
        is_comparable = len(version) > 2 and version != self.latest
        file = self._commit_file(version[1]) if is_comparable else None
        if file and _checksum(file) != version[2]:
            raise HistoryError(
                f"version {version[1]} has changed, as after a restore from a backup"
            )

    def _commit(self, number: int, actions: list[dict[str, Any]] | None) -> Commit:
        if actions is None:
            raise HistoryError(f"its log no longer has version {number}")
        added, operation, is_change = set(), "", False
        for action in actions:
            if "metaData" in action:
                self._same_columns_since = max(self._same_columns_since, number)
            operation = action.get("commitInfo", {}).get("operation") or operation
            file = action.get("add") or action.get("remove")
            if not (file and file.get("dataChange", True)):
                continue
            name = file_name(self._table, file["path"])
            if self._is_in_part(name):
                is_change |= "remove" in action
                if "add" in action:
                    added.add(name)
        label = f"version {number} ({operation})" if operation else f"version {number}"
        commit = Commit([self.latest[0], number], (number,), partial(self._files, number, added))
        if is_change:
            return commit._replace(change=label)
        return commit._replace(restore=label) if operation == "RESTORE" and added else commit

    def _files(self, number: int, names: Collection[str] | None) -> list[SourceFile]:
        if names is not None and not names:
            return []
        timed = self._still_live(number, names) or self._loaded(number).timed_files(names)
        ordered = sorted(timed, key=lambda pair: (pair[0], natural_key(pair[1].name)))
        return [file for _, file in ordered if self._is_in_part(file.name)]

    def _still_live(
        self, number: int, names: Collection[str] | None
    ) -> list[tuple[int, SourceFile]] | None:
        """A commit's files from the latest version, if all are unchanged: loading one is slow."""
        if names is None or not self._same_columns_since <= number < self.latest[1]:
            return None
        if self._latest_files is None:
            timed = self._loaded(self.latest[1]).timed_files()
            self._latest_files = {pair[1].name: pair for pair in timed if not pair[1].deleted}
        if not all(name in self._latest_files for name in names):
            return None
        return [self._latest_files[name] for name in names]

    def _loaded(self, number: int) -> DeltaVersion:
        if self._opened.number != number:
            self._opened.load(number)
        return self._opened

    def _is_in_part(self, name: str) -> bool:
        return (canonical_name(name) if is_uri(name) else name).startswith(self._part)

    def _actions(self, number: int) -> list[dict[str, Any]] | None:
        """The actions of a commit; None if the log lacks the commit."""
        if (file := self._commit_file(number)) is None:
            return None
        return [json.loads(line) for line in file.last(file.size).splitlines() if line.strip()]

    def _added(self, actions: list[dict[str, Any]]) -> Iterator[str]:
        paths = (action["add"]["path"] for action in actions if "add" in action)
        return map(partial(file_name, self._table), paths)

    def _commit_file(self, number: int) -> InputFile | None:
        try:
            return InputFile(below(self._table, f"{DELTA_LOG}/{number:020}.json"))
        except FileNotFoundError:
            return None

    def _has_checkpoint(self, number: int) -> bool:
        log = below(self._table, DELTA_LOG)
        names = remote_names(log, locate(log)[1])
        return any(name.startswith(f"{number:020}.checkpoint") for name in names)

    def _stamp_of_log(self) -> object:
        """A value that changes if another table replaces this one."""
        if is_uri(self._table):
            file = self._commit_file(self.latest[1])
            return file and file.fingerprint()
        status = os.stat(os.path.join(self._table, DELTA_LOG))
        return status.st_ino, status.st_ctime_ns


def _is_overwrite(actions: list[dict[str, Any]]) -> bool:
    """Whether a commit replaces files without copying any of their rows, as a predicate would."""
    info: dict[str, Any] = next(filter(None, (action.get("commitInfo") for action in actions)), {})
    predicate = (info.get("operationParameters") or {}).get("predicate")
    return info.get("operation") == "WRITE" and not predicate


def _checksum(file: InputFile) -> int:
    return zlib.crc32(file.last(file.size))
