"""Finds the new files of a folder tree without examining all old ones.

A poll checks the modification time of each directory, and lists only those that changed. A file
that was overwritten in place changes no directory, so each poll also checks a few known files in
turn. Polling, unlike inotify, also works on network file systems.
"""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from typing import Final

from laminar.errors import InputError
from laminar.flow.connectors.watching.contents import BLOCK_BYTES
from laminar.flow.connectors.watching.file_filter import ALL_FILES, FileFilter
from laminar.flow.connectors.watching.names import uncompressed, unrotated
from laminar.io.naming import DELTA_LOG, natural_key
from laminar.io.read.discovery import FILE_LOGS, is_in_table, plain_file
from laminar.io.read.globs import is_hidden
from laminar.io.read.plan import SourceFormat
from laminar.io.read.sources import Kinds, SourceFile, format_of, unknown_format
from laminar.state.snapshot import Json

NOTES_MAX: Final = 100
CLOCK_SKEW_S_MAX: Final = 60.0
RECHECKS_PER_POLL: Final = 64
SETTLE_S: Final = 2.0
"""Timestamps can be this coarse: a directory may change again and keep its modification time."""


@dataclass(slots=True)
class _Directory:
    stamp: tuple[int, int] = (0, 0)
    settles_at: float = 0.0
    settled: bool = False
    inodes: dict[str, int] = field(default_factory=dict)
    """The inode of each of the directory's files, by path."""
    children: list[str] = field(default_factory=list)
    is_table: bool = False
    """Whether the directory is a table's root, or inside one. The log then gives its files."""


class _KindsWithRotated(Kinds):
    def of(self, name: str) -> SourceFormat | None:
        return format_of(name) or format_of(unrotated(name)) or super().of(name)


class Watcher(ABC):
    """The input files of a folder or a prefix, by their relative names. Methods block."""

    def __init__(self, prefix: str, input_format: SourceFormat | None, wanted: FileFilter) -> None:
        self.departed: dict[str, tuple[int, int]] = {}
        """The former :meth:`trace` and time of files that the last poll found gone or replaced."""
        self.clock_ns = 0
        """The latest change that the last poll has seen, by the clock of the storage."""
        self._prefix, self._wanted = prefix, wanted
        self._stamps: dict[str, tuple[int, ...]] = {}
        """By ``prefix`` and name: the size, time and any inode of each input; empty if unknown."""
        self._young: set[str] = set()
        """The files that a later poll will report, once they are old enough."""
        self._kinds = _KindsWithRotated(input_format)
        self.unread_logs: set[str] = set()
        """The commit logs of unsupported formats that a poll has seen."""
        self._notes: list[str] = []
        self._noted: set[str] = set()
        """The cases that need no further note."""

    @abstractmethod
    def poll(self) -> list[str]:
        """The files that are new or modified: oldest first, then in natural order."""

    @property
    @abstractmethod
    def tables(self) -> list[str]:
        """The directories that are, or are in, a table; ``.`` for the root."""

    @abstractmethod
    def exists(self, name: str) -> bool:
        """Whether a file is still there, and so must be remembered."""

    @abstractmethod
    def trace(self, name: str) -> int:
        """What a move preserves: the inode of a file, or the size of an object."""

    @abstractmethod
    def file(self, name: str) -> SourceFile:
        """Describe a file that :meth:`poll` has reported."""

    @abstractmethod
    def identified(
        self, name: str, size_bytes: int | None = None
    ) -> tuple[SourceFile, Json] | None:
        """A file as it is now, and its version; None if it is gone.

        With ``size_bytes``, both describe only the start of a local file.
        """

    def __contains__(self, name: str) -> bool:
        """Whether the last poll has seen a file."""
        return self._prefix + name in self._stamps

    def __iter__(self) -> Iterator[str]:
        """The files that the last poll has seen."""
        return (path.removeprefix(self._prefix) for path in self._stamps)

    def stamp(self, name: str) -> list[int]:
        """The size and modification time of a file at the last poll."""
        return list(self._stamps[self._prefix + name][:2] or (0, 0))

    def format_of(self, name: str) -> SourceFormat | None:
        """The format of a file of that name, if it is known."""
        return self._kinds.of(name)

    def is_unchanged(self, name: str, version: Json) -> bool:
        """Whether the last poll has seen a file with the size and time of ``version``."""
        return name in self and self.stamp(name) == version[:2]

    def is_ready(self, name: str) -> bool:
        """Whether the last poll has seen a file, and does not hold it back for its age."""
        return name in self and name not in self._young

    def has_links(self, name: str) -> bool:
        """Whether a file has several hard links."""
        return False

    def names_of(self, inode: int) -> list[str]:
        """The names under which the last poll has seen a local file."""
        return []

    def take_notes(self) -> list[str]:
        """The new notes on files that are skipped."""
        notes, self._notes = self._notes, []
        return notes

    def _is_too_young(self, name: str, modified_ns: int) -> bool:
        if not self._wanted.is_too_young(modified_ns):
            return False
        if modified_ns / 1e9 > time.time() + CLOCK_SKEW_S_MAX and self._is_new("future"):
            self._notes.append(
                f"min_age_s holds back files that are dated in the future, such as {name}"
            )
        return True

    def _is_output(self, name: str) -> bool:
        """Whether a file or folder is where the job writes, or has written."""
        if f"{name}/".startswith(self._wanted.excluded):
            return True
        former = next(filter(f"{name}/".startswith, self._wanted.former_outputs), None)
        if former and self._is_new(former):
            self._notes.append(
                f"{former} is skipped, because it was an output of this job: to read its files, "
                "give it another name"
            )
        return former is not None

    def _is_wanted(self, name: str, path: str) -> bool:
        """Raises :class:`~laminar.errors.InputError` for rows of an unknown format."""
        current = name if unrotated(name) == name else uncompressed(unrotated(name))
        if not (self._wanted.matches(name) or self._wanted.matches(current)):
            return False
        if not self._kinds.may_have_rows(current):
            return False
        if not self._kinds.of(name):
            raise unknown_format(path, "`pattern`")
        return True

    def _is_new(self, kind: str) -> bool:
        is_new = kind not in self._noted and len(self._noted) < NOTES_MAX
        if is_new:
            self._noted.add(kind)
        return is_new


class FolderWatcher(Watcher):
    """Watches a local folder. A file is reported under one name, whatever links it has."""

    def __init__(
        self, root: str, input_format: SourceFormat | None = None, wanted: FileFilter = ALL_FILES
    ) -> None:
        self._root = os.path.join(root, "")
        super().__init__(self._root, input_format, wanted)
        self._directories: dict[str, _Directory] = {}
        self._links: dict[str, str] = {}
        """The targets of files that are reached through a link."""
        self._aliases: set[str] = set()
        """The links that are skipped."""
        self._rechecks: list[str] = []
        self._by_inode: dict[int, list[str]] | None = None
        """The names of the files, once they were needed after a poll."""

    def exists(self, name: str) -> bool:
        """See :class:`Watcher`. A listing can miss a file that is renamed meanwhile."""
        return name in self or os.path.exists(self._root + name)

    def trace(self, name: str) -> int:
        return (self._stamps[self._root + name] or (0, 0, 0))[2]

    def file(self, name: str) -> SourceFile:
        return plain_file(self._root + name, self._kinds)

    def identified(
        self, name: str, size_bytes: int | None = None
    ) -> tuple[SourceFile, Json] | None:
        """See :class:`Watcher`. The file that was listed is also gone if another has its name."""
        if not os.path.exists(self._root + name):
            return None
        described, digest = self.file(name), sha256()
        with open(described.name, "rb") as file:
            status = os.fstat(file.fileno())
            # Two mounts of one folder may disagree on its inodes.
            has_stamp = self.stamp(name) == [status.st_size, status.st_mtime_ns]
            if not has_stamp and self.trace(name) != status.st_ino:
                return None
            size_bytes = status.st_size if size_bytes is None else size_bytes
            for start in range(0, size_bytes, BLOCK_BYTES):
                digest.update(file.read(min(BLOCK_BYTES, size_bytes - start)))
        return described, [size_bytes, status.st_mtime_ns, status.st_ino, digest.hexdigest()[:16]]

    def is_unchanged(self, name: str, version: Json) -> bool:
        """See :class:`Watcher`. A file that has left a link behind has moved."""
        return super().is_unchanged(name, version) and self._root + name not in self._aliases

    def is_ready(self, name: str) -> bool:
        path = self._root + name
        return (
            bool(self._stamps.get(path)) and path not in self._young and path not in self._aliases
        )

    def has_links(self, name: str) -> bool:
        status = _status(self._root + name)
        return status is not None and status.st_nlink > 1

    def names_of(self, inode: int) -> list[str]:
        if self._by_inode is None:
            self._by_inode = {}
            for path, stamp in self._stamps.items():
                if stamp and path not in self._aliases:
                    self._by_inode.setdefault(stamp[2], []).append(path.removeprefix(self._root))
        return self._by_inode.get(inode, [])

    @property
    def tables(self) -> list[str]:
        paths = (path for path, directory in self._directories.items() if directory.is_table)
        return sorted(path.removeprefix(self._root) or "." for path in paths)

    def poll(self) -> list[str]:
        self._rechecks = self._rechecks or list(self._stamps)
        suspects = {*self._rechecks[-RECHECKS_PER_POLL:], *self._young}
        self._young, self._by_inode, self.departed = set(), None, {}
        del self._rechecks[-RECHECKS_PER_POLL:]
        changed, resolved = [], cache(self._resolved)
        try:
            known = len(suspects)
            self._scan(suspects, relists_unsettled=True)
            if len(suspects) > known:  # a file may have come from a directory that was listed first
                self._scan(suspects, relists_unsettled=False)
            for path in sorted(filter(self._stamps.__contains__, suspects)):
                status = _status(path)
                stamp = (status.st_size, status.st_mtime_ns, status.st_ino) if status else ()
                self.clock_ns = max(self.clock_ns, status.st_ctime_ns if status else 0)
                if stamp and self._is_too_young(path, stamp[1]):
                    self._young.add(path)
                    continue
                if not stamp or stamp[0] < (self._stamps[path] or stamp)[0]:  # or truncated
                    self._note_departure(path)
                if stamp and stamp != self._stamps[path] and not self._is_alias(path, resolved):
                    name = path.removeprefix(self._root)
                    changed.append((stamp[1], natural_key(name), name))
                self._stamps[path] = stamp
        except OSError as error:
            raise InputError(f"{error.filename}: {error.strerror}") from error
        return [name for *_, name in sorted(changed)]

    def _scan(self, suspects: set[str], *, relists_unsettled: bool) -> None:
        before, self._directories, pending = self._directories, {}, [self._root]
        while pending:
            path = pending.pop()
            directory = before.get(path) or _Directory()
            try:
                status, now = os.stat(path), time.monotonic()
                stamp = status.st_ctime_ns, status.st_ino
                self.clock_ns = max(self.clock_ns, status.st_ctime_ns)
                if has_changed := directory.stamp != stamp:
                    directory.stamp, directory.settles_at = stamp, now + SETTLE_S
                    directory.settled = False
                if has_changed or (relists_unsettled and not directory.settled):
                    directory.settled = now >= directory.settles_at
                    suspects.update(self._update(directory, self._list(path, directory)))
            except FileNotFoundError:
                if path == self._root:
                    raise
                continue  # moved away since its parent was listed
            self._directories[path] = directory
            pending += directory.children
        for path in before.keys() - self._directories.keys():
            self._update(before[path], {})

    def _list(self, path: str, directory: _Directory) -> dict[str, int]:
        with os.scandir(path) as listing:
            entries = {entry.name: entry for entry in listing}
        directory.is_table = DELTA_LOG in entries or is_in_table(path)
        if directory.is_table:
            directory.children = []
            return {}
        visible = [entry for name, entry in entries.items() if not is_hidden(name)]
        if self._wanted.excluded or self._wanted.former_outputs:
            root = self._root
            visible = [entry for entry in visible if not self._is_output(entry.path[len(root) :])]
        directory.children = [entry.path for entry in visible if entry.is_dir()]
        self.unread_logs.update(log for log in FILE_LOGS if log in entries)
        return {
            entry.path: entry.inode()
            for entry in visible
            if not entry.is_dir()
            if entry.path in directory.inodes or self._is_wanted(entry.name, entry.path)
        }

    def _update(self, directory: _Directory, inodes: dict[str, int]) -> list[str]:
        """Record a listing, and return the paths that are new or were replaced."""
        for path, _ in directory.inodes.items() - inodes.items():
            self._note_departure(path)
        for path in directory.inodes.keys() - inodes.keys():
            for known in (self._stamps, self._links):
                known.pop(path, None)
            self._aliases.discard(path)
        new = [path for path, _ in inodes.items() - directory.inodes.items()]
        self._stamps |= dict.fromkeys(new, ())
        directory.inodes = inodes
        return new

    def _note_departure(self, path: str) -> None:
        if known := self._stamps.get(path):
            self.departed[path.removeprefix(self._root)] = known[2], known[1]

    def _resolved(self, path: str) -> str:
        """``path`` without the links below the root."""
        inside = os.path.relpath(os.path.realpath(path), os.path.realpath(self._root))
        return self._root if inside == "." else self._root + inside

    def _is_alias(self, path: str, resolved: Callable[[str], str]) -> bool:
        """Whether ``path`` leads to a file that is known under its own name, or another link's."""
        folder, name = os.path.split(path)
        own = resolved(path) if os.path.islink(path) else os.path.join(resolved(folder), name)
        self._links.pop(path, None)
        self._aliases.discard(path)
        if own == path:
            return False
        if own in self._stamps or own in self._links.values():
            self._aliases.add(path)
            if self._is_new("link"):
                self._notes.append(f"links to files that are read are skipped, such as {path}")
            return True
        self._links[path] = own
        return False


def _status(path: str) -> os.stat_result | None:
    """None for a file that was moved away; a broken link is an error."""
    try:
        return os.stat(path)
    except FileNotFoundError:
        if os.path.islink(path):
            raise
        return None
