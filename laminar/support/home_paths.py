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
    A path that such a run has used is kept, with a warning, so that no job starts again from zero.
    """
    text = os.fspath(path)
    if text[:7] == "delta:~":
        return "delta:" + expand_home(text.removeprefix("delta:"), base)
    if os.path.expanduser(text) == text:
        return text
    if _is_used_literally(Path(text), Path(base)):
        folder = Path(text).parts[0]
        _warn_once(text, os.path.abspath(Path(base, folder)), os.path.expanduser(folder))
        return text
    return os.path.expanduser(text)


def _is_used_literally(path: Path, base: Path) -> bool:
    """The longest part of ``path`` that exists decides, so a glob follows its folder."""
    literal = base / path
    if any(literal.parent.glob(f".{glob.escape(literal.name)}.laminar*")):  # an unfinished output
        return True
    for part in (path, *path.parents[:-2]):
        if os.path.lexists(base / part):
            return True
        if os.path.lexists(os.path.expanduser(part)):
            return False
    return False


@lru_cache
def _warn_once(path: str, folder: str, home: str) -> None:
    _log.warning(
        "%s stays in the folder '%s', where an earlier run has left files. To use the home "
        "folder, let the job finish, move the contents of that folder to %s, and remove it with "
        "rmdir. To keep the files where they are without this warning, start the path with ./",
        path,
        folder,
        home,
    )
