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
from collections.abc import Collection, Container, Iterator
from contextlib import contextmanager
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from laminar.errors import (
    ColumnTypeError,
    ExtremeValueError,
    OutputError,
    PartitioningError,
    ResumeError,
    StaleFilterError,
)
from laminar.io.commit.file_operations import folder_lock, is_locked
from laminar.io.commit.replacement import Removal
from laminar.io.naming import (
    DELTA_LOG,
    IN_A_TABLE,
    LOCK,
    MAP_MANIFEST_START,
    STAGED,
    UNFINISHED,
    hidden_pid,
    hidden_role,
    is_marker,
    is_part,
    is_values,
    partition_of,
)
from laminar.support.option_names import spell

_log = logging.getLogger(__name__)

LOST_AND_FOUND: Final = "lost+found"
"""Belongs to the file system of a mount point; it is not user data."""

MISLED: Final = (ColumnTypeError, ExtremeValueError, PartitioningError, StaleFilterError)
"""After these errors a job starts over, because the files that it has finished may be wrong."""

STARTS_OVER: Final = (*MISLED, ResumeError)
"""The errors that discard the unfinished work of a run."""

_IN_USE: Final[set[Path]] = set()
"""The staging folders of this process's runs, for file systems without locks."""

UNFINISHED_TEXT: Final = b"""\
A Laminar job is publishing its files here, or was killed while it did: some may be missing, and
files of an earlier output may remain. If the job has ended, run it again.
"""


class EarlierRuns(NamedTuple):
    """What other runs have left in the folder of a table's files."""

    files: set[str]
    records: dict[str, bytes]
    """The pending records of the runs that can no longer commit, by name."""


@dataclass(eq=False)
class Run:
    """The options and the state that a run has in a folder and in a bucket alike."""

    run_id: str
    _: KW_ONLY
    overwrite: bool
    resume: bool = False
    is_shuffle: bool = True
    for_table: bool = False
    belongs_to_table: bool = False
    append: bool = False
    replace_partitions: bool = False
    """Like ``append``, it only concerns a folder."""
    resumed: bool = field(default=False, init=False)
    removal: Removal | None = field(default=None, init=False)
    _published: bool = field(default=False, init=False)

    def _resumes(self, manifest: bytes, place: object) -> bool:
        """Whether this run takes over the work that ``manifest`` lists. If not, logs the reason."""
        is_same_kind = self.is_shuffle != manifest.startswith(MAP_MANIFEST_START)
        if self.resume and is_same_kind:
            return True
        reason = "it is from another kind of job" if self.resume else "this run does not resume"
        _log.warning("starting over: unfinished work for %s is deleted, because %s", place, reason)
        return False


@contextmanager
def failing(action: str, place: object) -> Iterator[None]:
    """Raise an ``OSError`` as :class:`~laminar.errors.OutputError`."""
    try:
        yield
    except OSError as error:
        raise OutputError(f"cannot {action} {place}: {error.strerror}") from error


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
    if foreign is not None and is_marker(foreign):
        raise OutputError(
            f"{place} is a partition of an output that was not published completely: run the job "
            "of that output again first"
        )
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
        raise OutputError(f"{place} exists and {what} (see {spell('--overwrite')})")


def check_table_folder(place: object, names: Collection[str]) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless a table may add files beside ``names``."""
    top_level = {name.partition("/")[0] for name in names}
    if top_level and top_level.isdisjoint([IN_A_TABLE, DELTA_LOG]):
        raise OutputError(
            f"{place} exists and is not empty, and no table refers to it: change or omit "
            f"{spell('--out')}"
        )


def entries(out: Path) -> Iterator[os.DirEntry[str]]:
    """The entries of a folder, except those of running jobs and a mount point's ``lost+found``.

    All functions here raise ``OSError``.
    """
    with os.scandir(out) as found:
        for entry in found:
            if entry.name == LOST_AND_FOUND and os.path.ismount(out):
                continue
            pids = {hidden_pid(entry.name, None, role) for role in ("staging", "commit")}
            if entry.name != LOCK and pids == {None}:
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
    return {name for name in names if partition_of(name) is not None and is_part(name)}


def delete_begun(folder: Path, partitions: Container[int], finished: Container[str]) -> None:
    """Delete the files of ``partitions`` that are not ``finished``; they cannot be resumed.

    Raises :class:`~laminar.errors.OutputError`.
    """
    with failing("clean up", folder):
        for staged_name in files_in(folder):
            name = staged_name.removesuffix(STAGED)
            if partition_of(name) in partitions and name not in finished:
                os.unlink(folder / staged_name)


@contextmanager
def in_use(staging: Path) -> Iterator[None]:
    """Keep other runs from resuming or removing a staging folder."""
    with folder_lock(staging):
        _IN_USE.add(staging)
        try:
            yield
        finally:
            _IN_USE.discard(staging)


def is_abandoned(path: Path, *, trusts_lock: bool) -> bool:
    """Whether the run of a hidden folder has ended.

    A pid alone cannot tell: it is reused after a reboot, and means nothing in another container.
    Not every release locks its folder, so a free lock overrules a live pid only on request.
    """
    if path in _IN_USE or (locked := is_locked(path)):
        return False
    pid = int(path.name.split("-")[-2])
    return (trusts_lock and locked is not None) or not _is_alive(pid)


def interrupted_partitions(out: Path) -> Iterator[Path]:
    """The partition folders in ``out`` that are outputs of their own, and have an open commit."""
    for entry in list(entries(out)):
        if hidden_role(entry.name) == "commit":
            name = entry.name[1:].rpartition(".")[0]
            if is_values(name):
                yield out / name
        elif _holds_values(entry) and os.path.exists(entry.path):
            yield from interrupted_partitions(Path(entry.path))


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
    """Besides data files, that covers what ended runs into a partition folder have left."""
    if entry.is_dir(follow_symlinks=False):
        if hidden_role(entry.name) == "staging":
            return is_abandoned(Path(entry.path), trusts_lock=False)
        pid = hidden_pid(entry.name, None, "old")
        return pid is not None and not _is_alive(pid)
    if not entry.is_file(follow_symlinks=False):
        return False
    return is_part(entry.name) or entry.name.endswith(LOCK)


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
