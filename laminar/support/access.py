"""The modes of the folders and files that Laminar creates. All functions raise ``OSError``.

Invariant: what Laminar keeps for itself is closed to other users, unless it is in a folder that the
user has shared. An existing folder keeps its mode. Results follow the umask instead.
"""

from __future__ import annotations

import os
import shutil
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

PRIVATE_FOLDER: Final = 0o700
PRIVATE_FILE: Final = 0o600
ANY_FILE: Final = 0o666

_LIKE_TMP: Final = stat.S_ISVTX | stat.S_IWOTH


def make_own_folder(folder: Path, mode: int = PRIVATE_FOLDER) -> None:
    """Create ``folder`` unless it exists. Its parents follow the umask: they may get results."""
    folder.mkdir(mode, parents=True, exist_ok=True)
    check_not_planted(folder)


def folder_mode_in(folder: Path) -> int:
    """The mode, before the umask, of Laminar's own folders in ``folder``.

    A folder is shared with its group if it is setgid, group-writable or closed only to others, and
    with all if they can write to it. The usual 0755 and the 1777 of ``/tmp`` share nothing.
    """
    mode = folder.stat().st_mode
    if mode & _LIKE_TMP == _LIKE_TMP:
        return PRIVATE_FOLDER
    if mode & stat.S_IWOTH:
        return 0o777
    if mode & (stat.S_ISGID | stat.S_IWGRP) or not mode & stat.S_IRWXO:
        return PRIVATE_FOLDER | mode & stat.S_IRWXG
    return PRIVATE_FOLDER


def file_mode_in(folder: Path) -> int:
    """Like :func:`folder_mode_in`, for files."""
    return folder_mode_in(folder) & ANY_FILE


def is_planted(path: Path) -> bool:
    """Whether a stranger has created ``path`` in a place such as ``/tmp``, where anyone can."""
    try:
        entry, parent = path.lstat(), path.parent.stat()
    except OSError:  # the caller reports it when it opens the path
        return False
    if parent.st_mode & _LIKE_TMP != _LIKE_TMP or entry.st_uid in (0, parent.st_uid, os.geteuid()):
        return False
    is_group_only = entry.st_mode & (stat.S_IWGRP | stat.S_IWOTH) == stat.S_IWGRP
    is_of_team = is_group_only and entry.st_gid in (os.getegid(), *os.getgroups())
    return not is_of_team and not os.path.ismount(path)


def planted_message(path: Path) -> str:
    """Why a path is refused if it :func:`is_planted`."""
    return (
        f"another user has created {path}, where anyone can: choose another name, or share it "
        "through a group"
    )


def check_not_planted(folder: Path) -> None:
    """Refuse a folder or link that :func:`is_planted`."""
    if is_planted(folder):
        error = PermissionError(planted_message(folder))
        error.strerror = str(error)  # with an error number, callers would show that number's text
        raise error


def copy_access(existing: Path, replacement: Path) -> None:
    """Give the folder that will replace ``existing`` its group, mode and access control lists."""
    old, new = existing.stat(), replacement.stat()
    if (old.st_mode, old.st_gid) == (new.st_mode, new.st_gid):
        return
    mode = stat.S_IMODE(old.st_mode) | stat.S_IRWXU
    with suppress(OSError):  # the user may not be in that group
        os.chown(replacement, -1, old.st_gid)
    if replacement.stat().st_gid != old.st_gid:  # another group gets no more than others had
        mode &= ~stat.S_IRWXG | (mode & stat.S_IRWXO) << 3
    try:
        shutil.copystat(existing, replacement)
        os.utime(replacement)
        replacement.chmod(mode)
    except PermissionError:
        if new.st_uid == os.geteuid():  # else a teammate has created it, and it is shared already
            raise


def copy_owner(existing: Path, replacement: Path) -> None:
    """Keep the owner, whom a private mode would otherwise lock out. Only root can do so."""
    with suppress(OSError):  # also if the owner is not mapped into a container
        os.chown(replacement, existing.stat().st_uid, -1)
