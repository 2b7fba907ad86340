"""Expands ``~`` in the paths that users give."""

from __future__ import annotations

import logging
import os
from functools import lru_cache
from pathlib import Path

_log = logging.getLogger(__name__)


def expand_home(path: str | os.PathLike[str], base: str | Path = "") -> str:
    """Replace a leading ``~`` or ``~user`` by the home folder. ``delta:`` may precede the path.

    Releases before 0.7 created a folder named ``~`` in ``base``, by default the working directory.
    While it has files, all paths stay there with a warning, so that no data set is split.
    """
    text = os.fspath(path)
    if text[:7] == "delta:~":
        return "delta:" + expand_home(text.removeprefix("delta:"), base)
    expanded = os.path.expanduser(text)
    if expanded == text:
        return text
    tilde = Path(text).parts[0]
    if not any(files for _, _, files in os.walk(Path(base, tilde))):
        return expanded
    _warn_once(text, os.path.abspath(Path(base, tilde)), os.path.expanduser(tilde))
    return text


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
