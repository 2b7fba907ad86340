"""Folders of earlier outputs: recognised, refused when anything else is in them, deleted.

Only files that a run of this command can have written are ever deleted. What else is in a
folder is foreign, and a folder with something foreign in it is nobody's to replace.
"""

from __future__ import annotations

import os
import re
import shutil
import stat
import sys
from collections.abc import Container, Iterator
from pathlib import Path
from typing import Final

from laminar.errors import OutputError
from laminar.io.naming import (
    MANIFEST,
    UNFINISHED,
    hidden_pid,
    is_part,
    is_values,
    partition_of,
)

LOST_AND_FOUND: Final = "lost+found"
"""Belongs to the file system of a mount point, not to anybody's data."""

UNFINISHED_TEXT: Final = b"""\
laminar shuffle was killed while it put its files in this place: some are missing, and some of
an earlier output may still be here. Run it again with --overwrite.
"""


def check_replaceable(
    shown: object,
    foreign: str | None,
    unfinished: bool,
    *,
    overwrite: bool,
    resume: bool,
    append: bool = False,
) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless what is there may be replaced, or added to.

    ``foreign`` is something in it that no run of this command wrote.
    """
    if foreign is not None and (overwrite or append):
        what = "added to" if append else "replaced"
        raise OutputError(
            f"{shown} is not {what}: it holds {foreign!r}, which is not output of laminar shuffle"
        )
    if not overwrite and not (append and not unfinished):
        what = "is not empty"
        if unfinished:
            what = "contains the incomplete output of a killed run"
        elif resume and foreign is None:
            what = "contains a complete output: nothing is left to resume"
        raise OutputError(f"{shown} exists and {what} (see --overwrite)")


def stopped_run(shown: object, anew: str = "--overwrite starts over") -> OutputError:
    """What to say when nobody has said what to do with a run that was stopped."""
    return OutputError(
        f"a run into {shown} was stopped after a checkpoint: --resume continues from there, {anew}"
    )


def entries(out: Path) -> Iterator[os.DirEntry[str]]:
    """What is in a folder, but for what runs stage there and what belongs to its file system.

    All functions here raise ``OSError``.
    """
    with os.scandir(out) as found:
        for entry in found:
            if entry.name == LOST_AND_FOUND and os.path.ismount(out):
                continue
            if hidden_pid(entry.name, None, "staging") is None:
                yield entry


def foreign(out: Path) -> str | None:
    """The name of something in a folder that no run of this command wrote, if there is any."""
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
    """Delete an earlier output and its folder. What is foreign stays, as does the folder then."""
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


def delete_begun(folder: Path, partitions: Container[int], finished: Container[str]) -> None:
    """Delete the files of ``partitions`` that are not ``finished``: nobody goes on with them.

    Raises :class:`~laminar.errors.OutputError`.
    """
    try:
        for name in files_in(folder):
            if partition_of(name) in partitions and name not in finished:
                os.unlink(folder / name)
    except OSError as error:
        raise OutputError(f"cannot clean up {folder}: {error.strerror}") from error


def resumable(folder: Path, out: str | None) -> Path | None:
    """What a killed run has staged in a folder, if it says what is finished there; the newest."""
    found = [
        folder / name
        for name in os.listdir(folder)
        if (pid := hidden_pid(name, out, "staging")) is not None
        and not _is_alive(pid)
        and (folder / name / MANIFEST).exists()
    ]
    return max(found, key=lambda path: (path / MANIFEST).stat().st_mtime_ns, default=None)


def remove_leftovers(folder: Path, out: str | None, *, but: Path | None = None) -> None:
    """Remove what killed runs have staged in a folder; never an old output, perhaps the last."""
    for name in os.listdir(folder):
        pid = hidden_pid(name, out, "staging")
        if pid is not None and not _is_alive(pid) and folder / name != but:
            shutil.rmtree(folder / name, ignore_errors=True)


def is_fixed(folder: Path) -> bool:
    """Whether an existing folder has to stay where it is: nobody, or not we, may rename it."""
    parent = folder.parent
    if _is_mount_point(folder) or not os.access(parent, os.W_OK | os.X_OK):
        return True
    around = parent.stat()
    ours = os.geteuid() in (0, around.st_uid, folder.stat().st_uid)
    return bool(around.st_mode & stat.S_ISVTX) and not ours


def _is_mount_point(folder: Path) -> bool:
    """Unlike ``os.path.ismount`` this knows folders of one file system mounted in another place."""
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
    if pid == os.getpid():  # of a run before this one: containers count from 1 again and again
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
