"""Expands ``~`` in the paths that users give."""

from __future__ import annotations

import glob
import logging
import os
from functools import lru_cache
from pathlib import Path

_log = logging.getLogger(__name__)


def expand_home(path: str | os.PathLike[str], base: str | Path = "") -> str:
    """Replace a leading ``~`` or ``~user`` by the home folder. ``delta:`` may precede the path.

    Releases before 0.7 created a folder named ``~`` in ``base``, by default the working directory.
    A path that belongs there stays, with a warning, so that no job starts again from zero.
    """
    text = os.fspath(path)
    if text[:7] == "delta:~":
        return "delta:" + expand_home(text.removeprefix("delta:"), base)
    expanded = os.path.expanduser(text)
    if expanded == text or not _is_in_literal_folder(Path(text), Path(base)):
        return expanded
    tilde = Path(text).parts[0]
    _warn_once(text, os.path.abspath(Path(base, tilde)), os.path.expanduser(tilde))
    return text


def _is_in_literal_folder(path: Path, base: Path) -> bool:
    """The longest part of ``path`` that exists decides, so a data set is not split.

    An entirely new path stays with its siblings, which a glob may read together with it.
    """
    if not any(files for _, _, files in os.walk(base / path.parts[0])):
        return False
    for part in (path, *path.parents[:-2]):
        if _exists(base / part):
            return True
        if _exists(os.path.expanduser(part)):
            return False
    return True


def _exists(pattern: str | Path) -> bool:
    return os.path.lexists(pattern) or any(glob.iglob(os.fspath(pattern)))


@lru_cache
def _warn_once(path: str, folder: str, home: str) -> None:
    _log.warning(
        "%s stays in the folder '%s', which has files. To use the home "
        "folder, let the job finish, move the contents of that folder to %s, and remove it with "
        "rmdir. To keep the files where they are without this warning, start the path with ./",
        path,
        folder,
        home,
    )
