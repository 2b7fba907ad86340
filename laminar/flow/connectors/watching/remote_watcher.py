"""Finds the new objects and the tables below a prefix of a bucket.

Every poll lists the whole prefix. Neither the name nor the time of an object says whether it is
new: an upload appears when it is complete, with the time at which it began.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from laminar.errors import InputError
from laminar.flow.connectors.watching.file_filter import ALL_FILES, FileFilter
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.location import below
from laminar.io.naming import DELTA_LOG, natural_key
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.discovery import FILE_LOGS, table_at
from laminar.io.read.globs import is_hidden
from laminar.io.read.listing import objects_below
from laminar.io.read.plan import SourceFormat
from laminar.io.read.sources import SourceFile, reason
from laminar.io.read.tables import iceberg_versions
from laminar.state.snapshot import Json


class RemoteWatcher(Watcher):
    """Watches a URI, or stands for the table ``iceberg:CATALOG.NAMESPACE.TABLE``."""

    def __init__(
        self, root: str, input_format: SourceFormat | None = None, wanted: FileFilter = ALL_FILES
    ) -> None:
        super().__init__("", input_format, wanted)
        self._root = root
        self._others: set[str] = set()
        """The objects that are no input now, but may have been with another pattern."""
        is_table = root.startswith("iceberg:") or table_at(root) is not None
        self._tables = {"."} if is_table else set()

    @property
    def tables(self) -> list[str]:
        return sorted(self._tables)

    def poll(self) -> list[str]:
        """See :class:`.Watcher`. The data files of a table at the root are never listed."""
        if "." in self._tables:
            return []
        listed = objects_below(self._root)
        if self._wanted.excluded or self._wanted.former_outputs:
            listed = {name: listed[name] for name in listed if not self._is_output(name)}
        self._tables = set(_table_roots(listed))
        before = self._stamps
        self._stamps = {name: stamp for name, stamp in listed.items() if self._is_input(name)}
        self._others = listed.keys() - self._stamps.keys() if self._wanted.pattern else set()
        changed = [
            name
            for name, stamp in self._stamps.items()
            if before.get(name) != stamp or name in self._young
        ]
        self.departed = {
            name: (stamp[0], stamp[1])
            for name, stamp in before.items()
            if self._stamps.get(name) != stamp
        }
        self.clock_ns = max((modified_ns for _, modified_ns in self._stamps.values()), default=0)
        self._young = {name for name in changed if self._is_too_young(name, self._stamps[name][1])}
        ready = (name for name in changed if name not in self._young)
        return sorted(ready, key=lambda name: (self._stamps[name][1], natural_key(name)))

    def exists(self, name: str) -> bool:
        return name in self._stamps or name in self._others

    def trace(self, name: str) -> int:
        return self._stamps[name][0]

    def file(self, name: str) -> SourceFile:
        return self._described(name, self._stamps[name][0])

    def identified(
        self, name: str, size_bytes: int | None = None
    ) -> tuple[SourceFile, Json] | None:
        """See :class:`.Watcher`. The entity tag identifies the content, if the store has one."""
        uri = below(self._root, name)
        try:
            opened = InputFile(uri)
            fingerprint = opened.fingerprint()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise InputError(f"{uri}: {reason(error)}") from error
        tag = opened.remote.tag if opened.remote else ""
        return self._described(name, opened.size, tag), [*self._stamps[name], tag or fingerprint]

    def _described(self, name: str, size_bytes: int, tag: str = "") -> SourceFile:
        file_format = self._kinds.of(name)
        if file_format is None:
            raise KeyError(name)
        return SourceFile(below(self._root, name), file_format, size_bytes, tag=tag)

    def _is_input(self, name: str) -> bool:
        parts = name.split("/")
        for depth, part in enumerate(parts):
            if self._tables and _folder(parts[:depth]) in self._tables:
                return False
            if part in FILE_LOGS:
                self.unread_logs.add(part)
            if is_hidden(part):
                return False
        return self._is_wanted(parts[-1], name)


def _table_roots(names: Collection[str]) -> Iterator[str]:
    """The visible folders that have a Delta log or Iceberg metadata."""
    for name in names:
        *folders, last = name.split("/")
        parent = folders.pop() if folders else None
        is_iceberg = parent == "metadata" and iceberg_versions.is_table([last])
        if (parent == DELTA_LOG or is_iceberg) and not any(map(is_hidden, folders)):
            yield _folder(folders)


def _folder(parts: list[str]) -> str:
    return "/".join(parts) or "."
