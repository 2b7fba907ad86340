"""Durable file updates: a rename is durable only after its folder is synced."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

from laminar.support.access import ANY_FILE


def replace_file(path: Path, content: bytes, mode: int = ANY_FILE) -> None:
    """Atomically replace the file: a crash leaves either ``content`` or the previous content.

    The new file has ``mode``, less the umask. Raises ``OSError``.
    """
    beside = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        beside.unlink(missing_ok=True)  # an existing file would keep its owner and mode
        with open(beside, "xb", opener=partial(os.open, mode=mode)) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        beside.replace(path)
        sync_folder(path.parent)
    except OSError:
        beside.unlink(missing_ok=True)
        raise


def sync_file(path: Path) -> None:
    """Sync a file's content to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def start_writeback(descriptor: int, start: int, stop: int) -> None:
    """Ask the system to write a range that was just written to disk now, without waiting for it.

    Linux otherwise keeps gigabytes in the cache, and a later sync idles until they are written.
    Python lacks ``sync_file_range``; on dirty pages, this advice has the same effect.
    """
    if sys.platform == "linux":
        with suppress(OSError):  # only a hint: the sync reports write errors
            os.posix_fadvise(descriptor, start, stop - start, os.POSIX_FADV_DONTNEED)


def sync_folder(folder: Path) -> None:
    """Sync the entries of ``folder`` to disk."""
    sync_file(folder)
