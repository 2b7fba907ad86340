"""Temporary folders for large files. Those of a killed process are deleted at the next start."""

from __future__ import annotations

import fcntl
import glob
import logging
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from laminar.support.exits import at_exit, cancel_at_exit
from laminar.support.forks import open_private, unless_forked
from laminar.support.interrupts import passes_interrupts

_log = logging.getLogger(__name__)

PLACE: Final = "/var/tmp"
"""The folder for temporary files that may be large; ``/tmp`` is often in memory."""

PREFIX: Final = "laminar-"
LOCK: Final = f".lock-{os.uname().nodename}"
"""A file that the folder's owner keeps locked. Other machines may not see the lock."""


def temporary_place() -> str:
    """The directory for large temporary files."""
    return os.environ.get("TMPDIR") or (PLACE if os.path.isdir(PLACE) else tempfile.gettempdir())


@contextmanager
def temporary_folder(place: str | None = None) -> Iterator[Path]:
    """An empty folder in ``place``, by default :func:`temporary_place`, deleted on exit."""
    place = place or temporary_place()
    delete_abandoned(place)
    root = Path(tempfile.mkdtemp(prefix=PREFIX, dir=place))
    stack = ExitStack()
    delete = unless_forked(stack.close)
    try:
        stack.callback(_delete, root)
        at_exit(delete)
        # The file gets its name only once it is locked, so a sweep never finds it free.
        owned = stack.enter_context(open_private(lambda: (root / "new").open("wb")))
        # It loses its name before it is unlocked, or a sweep would race us.
        stack.callback((root / LOCK).unlink, missing_ok=True)
        try:
            fcntl.flock(owned, fcntl.LOCK_EX)
        except OSError as error:  # a file system without locks
            _log.info("%s will not be deleted if this process is killed: %s", root, error)
        else:
            (root / "new").rename(root / LOCK)
        (root / "files").mkdir()
        yield root / "files"
    finally:
        cancel_at_exit(delete)
        delete()


@passes_interrupts
def _delete(root: Path) -> None:
    try:
        with suppress(FileNotFoundError):  # a cleaner of old temporary files was first
            shutil.rmtree(root)
    finally:
        shutil.rmtree(root, ignore_errors=True)  # the rest, if a signal handler has raised


def delete_abandoned(place: str | None = None) -> None:
    """Delete the temporary folders of this user's killed processes on this machine."""
    for lock in Path(place or temporary_place()).glob(f"{PREFIX}*/{glob.escape(LOCK)}"):
        try:
            if lock.parent.lstat().st_uid == os.getuid():
                with lock.open("r+b") as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(lock.parent)
        except (BlockingIOError, FileNotFoundError):
            continue  # in use, or another process is deleting it
        except OSError as error:
            _log.warning("cannot delete %s, which a killed process left: %s", lock.parent, error)
