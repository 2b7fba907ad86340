"""Recognises, validates and deletes the folders of earlier outputs.

Only files that a run of this command can have written are ever deleted. Any other entry is foreign,
and a folder that contains one is never replaced.
"""

from __future__ import annotations

import logging
import os
import re
import shutil
import stat
import sys
from collections.abc import Container, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from laminar.errors import ColumnTypeError, ExtremeValueError, OutputError, PartitioningError
from laminar.io.commit.file_operations import folder_lock, is_locked, rename
from laminar.io.naming import (
    LOCK,
    MANIFEST,
    MAP_MANIFEST_START,
    UNFINISHED,
    hidden_name,
    hidden_pid,
    is_part,
    is_values,
    partition_of,
)

_log = logging.getLogger(__name__)

LOST_AND_FOUND: Final = "lost+found"
"""Belongs to the file system of a mount point; it is not user data."""

MISLED: Final = (ColumnTypeError, ExtremeValueError, PartitioningError)
"""After these errors a job starts over, because the files that it has finished may be wrong."""

_IN_USE: Final[set[Path]] = set()
"""The staging folders of this process's runs, for file systems without locks."""

UNFINISHED_TEXT: Final = b"""\
laminar shuffle was killed while it published its files here: some are missing, and files of
an earlier output may remain. Run it again with --overwrite.
"""


def check_replaceable(
    place: object,
    foreign: str | None,
    unfinished: bool,
    *,
    overwrite: bool,
    resume: bool,
    append: bool = False,
) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless the output may be replaced or added to.

    ``foreign`` names an entry that no run of this command wrote.
    """
    if foreign is not None and (overwrite or append):
        verb = "append to" if append else "replace"
        raise OutputError(
            f"cannot {verb} {place}: it holds {foreign!r}, which is not output of laminar shuffle"
        )
    if not overwrite and not (append and not unfinished):
        what = "is not empty"
        if unfinished:
            what = "contains the incomplete output of a killed run"
        elif resume and foreign is None:
            what = "contains a complete output: nothing is left to resume"
        raise OutputError(f"{place} exists and {what} (see --overwrite)")


def resumes(
    manifest: bytes,
    place: object,
    *,
    resume: bool,
    overwrite: bool,
    is_shuffle: bool,
    remedy: str = "--overwrite starts over",
) -> bool:
    """Whether a run continues the stopped one that has left ``manifest``, or starts over.

    Raises :class:`~laminar.errors.OutputError` if the user must choose. Programs rely on running a
    failed ``map`` again as it is, so its work is no reason to refuse.
    """
    is_from_map = manifest.startswith(MAP_MANIFEST_START)
    if resume and is_shuffle != is_from_map:
        return True
    if not (overwrite or is_from_map):
        command = "--resume" if is_shuffle else "laminar shuffle --resume"
        raise OutputError(
            f"a run into {place} was stopped after a checkpoint: {command} continues from there, "
            f"{remedy}"
        )
    if not overwrite:
        _log.warning("starting over: the finished partitions of a run into %s are deleted", place)
    return False


def entries(out: Path) -> Iterator[os.DirEntry[str]]:
    """The entries of a folder, except those of running jobs and a mount point's ``lost+found``.

    All functions here raise ``OSError``.
    """
    with os.scandir(out) as found:
        for entry in found:
            if entry.name == LOST_AND_FOUND and os.path.ismount(out):
                continue
            if entry.name != LOCK and hidden_pid(entry.name, None, "staging") is None:
                yield entry


def foreign(out: Path) -> str | None:
    """The name of an entry that no run of this command wrote, if any."""
    return min(_foreign(out), default=None)


def _foreign(folder: Path) -> Iterator[str]:
    for entry in entries(folder):
        if _holds_values(entry):
            yield from (f"{entry.name}/{name}" for name in _foreign(Path(entry.path)))
        elif not _is_ours(entry):
            yield entry.name


def is_unfinished(out: Path) -> bool:
    """Whether a run was killed while it published into this folder."""
    return any(entry.name.startswith(UNFINISHED) for entry in entries(out))


def delete_output(out: Path) -> None:
    """Delete an earlier output and its folder. Foreign entries, and their folders, are kept."""
    for entry in list(entries(out)):
        if _holds_values(entry):
            delete_output(Path(entry.path))
        elif _is_ours(entry):
            if entry.is_dir(follow_symlinks=False):
                shutil.rmtree(entry.path)
            else:
                os.unlink(entry.path)
    os.rmdir(out)


def files_in(folder: Path) -> Iterator[str]:
    """The paths of all files in a folder and the folders in it."""
    with os.scandir(folder) as found:
        for entry in found:
            if entry.is_dir(follow_symlinks=False):
                yield from (f"{entry.name}/{name}" for name in files_in(Path(entry.path)))
            else:
                yield entry.name


def parts_in(folder: Path) -> set[str]:
    """The paths of the data files of an output, which need not exist."""
    names = files_in(folder) if folder.exists() else ()
    return {name for name in names if partition_of(name) is not None}


def restore_interrupted(out: Path) -> None:
    """Bring back an output that a killed run had moved aside, but not replaced yet."""
    for name in () if out.exists() else os.listdir(out.parent):
        if (pid := hidden_pid(name, out.name, "old")) is not None:
            staging = hidden_name(out.name, "staging", pid, name.rpartition("-")[2])
            if out.with_name(staging).exists():
                rename(out.with_name(name), out)
                return


def delete_begun(folder: Path, partitions: Container[int], finished: Container[str]) -> None:
    """Delete the files of ``partitions`` that are not ``finished``; they cannot be resumed.

    Raises :class:`~laminar.errors.OutputError`.
    """
    try:
        for name in files_in(folder):
            if partition_of(name) in partitions and name not in finished:
                os.unlink(folder / name)
    except OSError as error:
        raise OutputError(f"cannot clean up {folder}: {error.strerror}") from error


@contextmanager
def in_use(staging: Path) -> Iterator[None]:
    """Keep other runs from resuming or removing a staging folder."""
    with folder_lock(staging):
        _IN_USE.add(staging)
        try:
            yield
        finally:
            _IN_USE.discard(staging)


def resumable(folder: Path, out: str | None, *, resume: bool) -> Path | None:
    """The newest staging folder of a killed run that has a manifest, if any."""
    found = [path for path in _abandoned(folder, out, resume) if (path / MANIFEST).exists()]
    return max(found, key=lambda path: (path / MANIFEST).stat().st_mtime_ns, default=None)


def remove_leftovers(folder: Path, out: str | None, *, but: Path | None = None) -> None:
    """Remove the staging folders of killed runs. An old output is kept: it may be the only copy."""
    for path in _abandoned(folder, out):
        if path != but:
            shutil.rmtree(path, ignore_errors=True)


def _abandoned(folder: Path, out: str | None, resume: bool = False) -> Iterator[Path]:
    """The staging folders whose runs have ended.

    A pid alone cannot tell: it is reused after a reboot, and means nothing in another container.
    Not every release locks its folder, so only a request to resume overrules a live pid.
    """
    for name in os.listdir(folder):
        pid, path = hidden_pid(name, out, "staging"), folder / name
        if pid is None or path in _IN_USE or (locked := is_locked(path)):
            continue
        if (resume and locked is not None) or not _is_alive(pid):
            yield path


def is_fixed(folder: Path) -> bool:
    """Whether this process cannot rename an existing folder."""
    parent = folder.parent
    if _is_mount_point(folder) or not os.access(parent, os.W_OK | os.X_OK):
        return True
    around = parent.stat()
    ours = os.geteuid() in (0, around.st_uid, folder.stat().st_uid)
    return bool(around.st_mode & stat.S_ISVTX) and not ours


def _is_mount_point(folder: Path) -> bool:
    """Unlike ``os.path.ismount``, this detects bind mounts within one file system."""
    if sys.platform != "linux":
        return os.path.ismount(folder)
    escaped = re.sub(rb"[\s\\]", lambda match: b"\\%03o" % ord(match[0]), os.fsencode(folder))
    with open("/proc/self/mountinfo", "rb") as mounts:
        return any(line.split()[4] == escaped for line in mounts)


def _holds_values(entry: os.DirEntry[str]) -> bool:
    return entry.is_dir(follow_symlinks=False) and is_values(entry.name)


def _is_ours(entry: os.DirEntry[str]) -> bool:
    if entry.is_dir(follow_symlinks=False):
        pid = hidden_pid(entry.name, None, "old")
        return pid is not None and not _is_alive(pid)
    return entry.is_file(follow_symlinks=False) and is_part(entry.name)


def _is_alive(pid: int) -> bool:
    if pid == os.getpid():  # an earlier run had this pid: containers reuse the same pids
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
