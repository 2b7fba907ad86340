"""Spill file: temporary on-disk storage for rows that do not fit in memory."""

from __future__ import annotations

import logging
import mmap
import os
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock
from typing import Final

import pyarrow as pa

from laminar.arrow.buffer.mapped import MappedFile
from laminar.errors import SpillError
from laminar.support.forks import (
    inherited_error,
    is_free,
    is_inherited,
    open_private,
    refuse_after_fork,
    share_with_children,
)
from laminar.support.interrupts import raise_if_interrupt

_log = logging.getLogger(__name__)

PREFETCH_BYTES: Final = 32 << 20


class SpillFile:
    """A file without a name, in extents that are freed singly. Writing raises ``OSError``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.extents: dict[int, int] = {}
        """The end of each extent, by its start; the last one grows."""
        self._file = open_private(lambda: TemporaryFile(dir=folder))  # noqa: SIM115 - see close()
        self._lock = Lock()  # a descriptor that is closed during a read may be reused
        self._reads_cached = hasattr(os, "RWF_NOWAIT")
        self._is_shared = False
        refuse_after_fork(self, "spill file", unless=SpillFile._is_readable_in_child)

    def share(self) -> None:
        """Let forked children read this file. They still cannot change it."""
        self._is_shared = True
        share_with_children(self._file)

    def _is_readable_in_child(self) -> bool:
        return self._is_shared and is_free(self._lock)

    def __str__(self) -> str:
        return f"a spill file in {self.folder}"

    def begin(self) -> int:
        """Start an extent on a page of its own, and return its start."""
        if is_inherited(self):
            raise inherited_error("spill file")
        start = _next_page(next(reversed(self.extents.values()))) if self.extents else 0
        self.extents[start] = start
        return start

    def append(self, data: bytes | pa.Buffer) -> int:
        """Add ``data`` to the last extent, and return its offset."""
        start, offset = next(reversed(self.extents.items()))
        rest = memoryview(data)
        while rest:
            written = os.pwrite(self._file.fileno(), rest, self.extents[start])
            self.extents[start] += written
            rest = rest[written:]
        return offset

    def read(self, offset: int, size: int) -> pa.Buffer:
        """Exactly these bytes. Raises :class:`~laminar.errors.SpillError`."""
        data = pa.allocate_buffer(size)
        rest = memoryview(data)
        try:
            with self._lock:
                while rest and (count := os.preadv(self._file.fileno(), [rest], offset)):
                    rest, offset = rest[count:], offset + count
        except (OSError, ValueError) as error:  # ValueError: it is closed
            raise_if_interrupt(error)
            raise SpillError(f"cannot read {self}: {error}; check that disk") from error
        if rest:
            raise SpillError(f"{self} is truncated; check that disk")
        return data

    def read_cached(self, offset: int, size: int) -> pa.Buffer | None:
        """Exactly these bytes, or ``None`` if reading them could wait for the disk."""
        if not self._reads_cached or not self._lock.acquire(blocking=False):
            return None
        try:
            data = pa.allocate_buffer(size)
            count = os.preadv(self._file.fileno(), [memoryview(data)], offset, os.RWF_NOWAIT)
        except BlockingIOError:
            return None
        except (OSError, ValueError):  # unsupported here; read() reports any other cause
            self._reads_cached = False
            return None
        finally:
            self._lock.release()
        return data if count == size else None

    def prefetch(self) -> None:
        """Ask the system to load the start of the file into its cache, without waiting for it."""
        if sys.platform == "linux":
            with suppress(OSError, ValueError):  # only a hint; another thread may have closed it
                os.posix_fadvise(self._file.fileno(), 0, PREFETCH_BYTES, os.POSIX_FADV_WILLNEED)

    def map(self) -> MappedFile:
        """Map all bytes written so far into memory; the mapping outlasts :meth:`close`."""
        return MappedFile(self._file)

    def free_bytes(self) -> int:
        """The space that is left on the disk of this file."""
        disk = os.fstatvfs(self._file.fileno())
        return disk.f_bavail * disk.f_frsize

    def release(self, start: int) -> None:
        """Free an extent. Without holes in files, all but the last are freed by :meth:`close`."""
        is_last = start == next(reversed(self.extents))
        size = self.extents.pop(start) - start
        try:
            if is_last and self.extents:
                os.ftruncate(self._file.fileno(), start)
            elif not is_last and size and sys.platform == "linux":
                with mmap.mmap(self._file.fileno(), size, offset=start) as mapped:
                    mapped.madvise(mmap.MADV_REMOVE)
        except (OSError, ValueError) as error:
            raise_if_interrupt(error)
            _log.info("%s keeps %d unused bytes until it is closed: %s", self, size, error)

    def close(self) -> None:
        """Close the file, which deletes it."""
        if is_inherited(self):
            return
        with self._lock:
            self._file.close()


def _next_page(offset: int) -> int:
    return (offset // mmap.ALLOCATIONGRANULARITY + 1) * mmap.ALLOCATIONGRANULARITY
