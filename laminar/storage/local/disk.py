"""``Disk``: small files that are written in place, with explicit syncs.

The log and the superblock write through this interface, so that a simulation can inject lost, torn
and misdirected writes. Calls block.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from laminar.errors import ConfigError, NotDurableError, StoreError
from laminar.support.access import file_mode_in, make_own_folder
from laminar.support.durable import replace_file
from laminar.support.forks import Descriptor, open_private

_FS_IOC_GETVERSION: Final = 0x80087601
"""Linux: gets an inode's generation, which distinguishes files that reuse an inode number."""
_FULL: Final = (errno.ENOSPC, errno.EDQUOT)
_synchronise: Final = getattr(os, "fdatasync", os.fsync)  # macOS has no fdatasync


class Disk(Protocol):
    """A flat namespace of files.

    Every method raises :class:`~laminar.errors.StoreError`, naming the file, if the disk fails, and
    :class:`~laminar.errors.NotDurableError` if earlier writes may be lost. The process must then
    exit, because the state on disk is unknown.
    """

    def read(self, name: str) -> bytes | None:
        """The content of ``name``, or ``None`` if the file does not exist."""

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write into an existing file. A crash before :meth:`sync` may lose any part of it."""

    def sync(self, name: str) -> None:
        """Make all writes to ``name`` durable."""

    def replace(self, name: str, content: bytes) -> None:
        """Atomically replace the content of ``name``, durable on return."""

    def fingerprint(self, name: str) -> str:
        """An identifier that distinguishes the file ``name`` from any copy of it."""


class FolderDisk:
    """The files of a folder, which is created if needed and locked against other processes."""

    def __init__(self, path: str | Path) -> None:
        """Raises :class:`~laminar.errors.ConfigError` when another process uses the folder."""
        self._path = Path(path).absolute()
        self._files: dict[str, int] = {}
        with failing_as("use", self._path):
            make_own_folder(self._path)
            self._lock = open_private(lambda: Descriptor(self._path, os.O_RDONLY))
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            self._lock.close()
            raise ConfigError(
                f"another process uses {self._path}: stop it, or give each node its own folder"
            ) from error

    def __str__(self) -> str:
        return str(self._path)

    def close(self) -> None:
        """Close the files and release the folder's lock."""
        for name in list(self._files):
            self._forget(name)
        self._lock.close()

    def read(self, name: str) -> bytes | None:
        """See :meth:`Disk.read`."""
        with failing_as("read", self._path / name), suppress(FileNotFoundError):
            return (self._path / name).read_bytes()
        return None

    def write(self, name: str, offset: int, data: bytes) -> None:
        """See :meth:`Disk.write`."""
        with failing_as("write", self._path / name):
            file, left = self._open(name), memoryview(data)
            while left:
                written = os.pwrite(file, left, offset)
                offset, left = offset + written, left[written:]

    def sync(self, name: str) -> None:
        """See :meth:`Disk.sync`."""
        with failing_as("open", self._path / name):
            file = self._open(name)
        try:
            _synchronise(file)
        except OSError as error:
            raise _not_durable(self._path / name, error) from error

    def replace(self, name: str, content: bytes) -> None:
        """See :meth:`Disk.replace`."""
        with failing_as("write", self._path / name):
            try:
                replace_file(self._path / name, content, file_mode_in(self._path))
            except OSError as error:
                if error.errno not in _FULL:
                    raise _not_durable(self._path / name, error) from error
                raise
        self._forget(name)

    def fingerprint(self, name: str) -> str:
        """See :meth:`Disk.fingerprint`: the inode, and its generation where there is one."""
        with failing_as("read", self._path / name):
            file = self._open(name)
            inode = os.fstat(file).st_ino
        if sys.platform == "linux":
            with suppress(OSError):  # not every file system has inode generations
                answer = fcntl.ioctl(file, _FS_IOC_GETVERSION, bytes(8))
                return f"{inode}.{struct.unpack('=q', answer)[0]}"
        return str(inode)

    def _open(self, name: str) -> int:
        if name not in self._files:
            self._files[name] = os.open(self._path / name, os.O_RDWR)
        return self._files[name]

    def _forget(self, name: str) -> None:
        file = self._files.pop(name, None)
        if file is not None:
            os.close(file)


@contextmanager
def failing_as(action: str, path: Path) -> Iterator[None]:
    """Raise an ``OSError`` of the block as a :class:`~laminar.errors.StoreError`."""
    try:
        yield
    except OSError as error:
        raise StoreError(f"cannot {action} {path}: {error.strerror or error}") from error


def _not_durable(path: Path, error: OSError) -> NotDurableError:
    return NotDurableError(
        f"the disk may have lost what was written to {path}: {error.strerror}; check the disk "
        "before you restart the node"
    )
