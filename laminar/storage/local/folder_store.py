"""An object store in a local or shared folder.

An object is written to a temporary file, which is then hard-linked to the object's name: unlike a
rename, a link never overwrites. The file is synced before the folder, so an acknowledged name
refers to the complete content, even after a power loss.
"""

from __future__ import annotations

import errno
import os
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import pyarrow as pa

from laminar.errors import CorruptObjectError, NotDurableError, NotFoundError, StoreError
from laminar.storage.local.disk import failing_as
from laminar.storage.store import Data, check_name, check_same, is_name, parts_of
from laminar.support.access import check_not_planted, file_mode_in, folder_mode_in, make_own_folder
from laminar.support.durable import sync_folder

_UNFINISHED: Final = ".unfinished"  # no part of a name starts with a dot
_ABANDONED_AFTER_S: Final = 3600.0  # a temporary file unmodified for this long has no writer
_NO_LINKS: Final = (errno.EPERM, errno.ENOTSUP, errno.ENOSYS)


class FolderStore:
    """A store in the local folder ``path``, which is created on the first write.

    An object name cannot be a parent folder of another. Opening the store deletes temporary files
    that dead processes have left behind.

    The store is private, unless its folder exists and is shared with a group. For a store in a
    subfolder that Laminar has named, ``root`` is the folder that the user has named.
    """

    def __init__(self, path: str | Path, *, root: str | Path | None = None) -> None:
        self._path = Path(path).absolute()
        self._root = self._path if root is None else Path(root).absolute()
        with failing_as("use", self._path):
            for folder in {self._root, self._path}:
                check_not_planted(folder)
        self._unfinished = self._path / _UNFINISHED
        self._made: set[Path] = set()
        self._delete_abandoned()

    def __str__(self) -> str:
        return str(self._path)

    def create(self, name: str, data: Data | Sequence[Data]) -> None:
        """See :meth:`laminar.storage.store.Store.create`.

        Raises :class:`~laminar.errors.NotDurableError` if syncing to disk fails.
        """
        self._store(name, data, _link)

    def write(self, name: str, data: Data | Sequence[Data]) -> None:
        """Like :meth:`create` for a name that has one writer, which needs no hard link."""
        self._store(name, data, os.replace)

    def _store(
        self, name: str, data: Data | Sequence[Data], publish: Callable[[Path, Path], None]
    ) -> None:
        path = self._path_of(name)
        with failing_as("write", path):
            self._make_folder(path.parent)
            self._make_folder(self._unfinished)
            temporary = self._unfinished / secrets.token_hex(8)
            try:
                _write(temporary, parts_of(data), file_mode_in(self._root))
                publish(temporary, path)
            except FileExistsError:
                check_same(str(path), _read(path, 0, None), data)
            finally:
                temporary.unlink(missing_ok=True)
            _sync(path.parent)

    def read(self, name: str, start: int = 0, size: int | None = None) -> pa.Buffer:
        """See :meth:`laminar.storage.store.Store.read`."""
        path = self._path_of(name)
        with failing_as("read", path):
            try:
                content = _read(path, start, size)
            except FileNotFoundError as error:
                raise NotFoundError(f"{path} does not exist") from error
            # The writer may not have synced the folder yet.
            _sync(path.parent)
        return content

    def names(self, prefix: str = "") -> list[str]:
        """See :meth:`laminar.storage.store.Store.names`."""
        within = prefix.rpartition("/")[0]
        top = self._path_of(within) if within else self._path
        names = []
        with failing_as("list", top):
            for folder, _, files in os.walk(top, onerror=_raise_unless_missing):
                relative = Path(folder).relative_to(self._path)
                names += [(relative / file).as_posix() for file in files]
        return sorted(name for name in names if name.startswith(prefix) and is_name(name))

    def delete(self, name: str) -> None:
        """See :meth:`laminar.storage.store.Store.delete`."""
        path = self._path_of(name)
        with failing_as("delete", path):
            path.unlink(missing_ok=True)

    def delete_all(self, names: Sequence[str]) -> None:
        """Delete those of ``names`` that exist."""
        for name in names:
            self.delete(name)

    def remove_if_empty(self) -> None:
        """Delete the temporary files, which fails their writes, and the folder if that is all."""
        with failing_as("delete", self._path):
            for path in self._unfinished.glob("*"):
                path.unlink(missing_ok=True)
            for folder in (self._unfinished, self._path):
                try:
                    folder.rmdir()
                except OSError as error:
                    if error.errno not in (errno.ENOENT, errno.ENOTEMPTY, errno.EEXIST):
                        raise
        self._made.clear()

    def _path_of(self, name: str) -> Path:
        return self._path.joinpath(*check_name(name).split("/"))

    def _make_folder(self, folder: Path) -> None:
        """Durably create ``folder`` and its ancestors that are missing or inside the store."""
        if folder in self._made:
            return
        if self._path in folder.parents or not folder.exists():
            self._make_folder(folder.parent)
            if folder == self._root:
                make_own_folder(folder)
            elif self._root in folder.parents:
                make_own_folder(folder, folder_mode_in(self._root))
            else:
                folder.mkdir(exist_ok=True)
            _sync(folder.parent)
        elif folder in (self._root, self._path):
            check_not_planted(folder)
        self._made.add(folder)

    def _delete_abandoned(self) -> None:
        """Delete abandoned temporary files; after an error, the next open retries."""
        oldest = time.time() - _ABANDONED_AFTER_S
        with suppress(OSError), os.scandir(self._unfinished) as entries:
            for entry in entries:
                if entry.stat().st_mtime < oldest:
                    os.unlink(entry.path)


def _write(path: Path, parts: Sequence[Data], mode: int) -> None:
    with open(path, "xb", opener=partial(os.open, mode=mode)) as file:
        file.writelines(parts)
        file.flush()
        with _not_durable_if_failing(path):
            os.fsync(file.fileno())


def _link(temporary: Path, path: Path) -> None:
    try:
        os.link(temporary, path)
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        raise StoreError(
            f"cannot create {path}: its file system has no hard links, without which two writers "
            "could both succeed; keep the store on another file system, or in an object store"
        ) from error


def _sync(folder: Path) -> None:
    with _not_durable_if_failing(folder):
        sync_folder(folder)


@contextmanager
def _not_durable_if_failing(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise NotDurableError(
            f"the disk may have lost what was written to {path}: {error.strerror}; check the "
            "disk before you continue"
        ) from error


def _read(path: Path, start: int, size: int | None) -> pa.Buffer:
    with pa.OSFile(str(path), "r") as file:
        held = file.size()
        wanted = max(held - start, 0) if size is None else size
        if start + wanted > held:
            raise CorruptObjectError(
                f"{path} is truncated: it has {held:,} bytes, not the {start + wanted:,} or more "
                "that were written"
            )
        file.seek(start)
        return file.read_buffer(wanted)


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
