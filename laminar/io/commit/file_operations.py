"""File operations that commit an output. All raise ``OSError``.

A network file system repeats a request whose response was lost, and then reports the failure of
the repetition. These functions look at the outcome instead.
"""

from __future__ import annotations

import errno
import fcntl
import os
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from laminar.support.forks import Descriptor, open_private

_NO_LOCKS: Final = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP, errno.EBADF)
"""Some network file systems lock only what is open for writing, which a folder cannot be."""

_AT_FDCWD: Final = -100
_RENAME_EXCHANGE: Final = 2
"""The flag of Linux. ``RENAME_SWAP`` of macOS has the same value."""


def rename(source: Path, target: Path) -> None:
    """Rename a file or folder."""
    identity = os.lstat(source)
    try:
        os.rename(source, target)
    except OSError:
        if not _is_at(target, identity):
            raise


def exchange(source: Path, target: Path) -> bool:
    """Swap two folders atomically. Returns False if both are still in their places.

    Systems that cannot do this report it with many different errors. The caller then renames the
    folders, which reports any real fault.
    """
    import ctypes  # slow to import

    sys.audit("os.rename", source, target, -1, -1)
    identity, paths = os.lstat(source), (os.fsencode(source), os.fsencode(target))
    libc = ctypes.CDLL(None)
    if hasattr(libc, "renameat2"):
        libc.renameat2(_AT_FDCWD, paths[0], _AT_FDCWD, paths[1], _RENAME_EXCHANGE)
    elif hasattr(libc, "renamex_np"):
        libc.renamex_np(*paths, _RENAME_EXCHANGE)
    return _is_at(target, identity)


def link(source: Path, target: Path) -> None:
    """Create a hard link."""
    try:
        os.link(source, target)
    except OSError:
        if not _is_at(target, os.lstat(source)):
            raise


@contextmanager
def file_lock(path: Path) -> Iterator[None]:
    """Exclude other processes and threads, if the file system has locks. Leaves no file."""
    while True:
        with closing(open_private(lambda: _open_lock(path))) as file:
            descriptor = file.fileno()
            _lock(descriptor)
            if _is_at(path, os.fstat(descriptor)):  # else the previous holder has deleted it
                try:
                    yield
                finally:
                    with suppress(FileNotFoundError, PermissionError):  # a sticky folder
                        os.unlink(path)
                return


@contextmanager
def folder_lock(path: Path) -> Iterator[None]:
    """Lock a folder, if the file system has locks; see :func:`is_locked`."""
    with closing(open_private(lambda: Descriptor(path, os.O_RDONLY))) as folder:
        _lock(folder.fileno())
        yield


def is_locked(path: Path) -> bool | None:
    """Whether a process on this machine holds a :func:`folder_lock`; None if that is unknown."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except (FileNotFoundError, PermissionError):
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError as error:
        if error.errno not in _NO_LOCKS:
            raise
        return None
    finally:
        os.close(descriptor)
    return False


def _open_lock(path: Path) -> Descriptor:
    try:
        return Descriptor(path, os.O_RDWR | os.O_CREAT)
    except PermissionError:  # the file of another user
        return Descriptor(path, os.O_RDONLY | os.O_CREAT)


def _lock(descriptor: int) -> None:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    except OSError as error:
        if error.errno not in _NO_LOCKS:
            raise


def _is_at(path: Path, identity: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.lstat(path), identity)
    except FileNotFoundError:
        return False
