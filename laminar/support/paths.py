"""The one rule for the paths that users give: ``~`` is the home folder, ``..`` follows links.

A path is expanded once, where its argument enters. Expanding it again could turn a folder that is
really named ``~`` into the home folder.
"""

from __future__ import annotations

import os
import re
from typing import Final

_URI: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")


def is_uri(name: str) -> bool:
    """Whether ``name`` is a URI rather than a local path."""
    return _URI.match(name) is not None


def absolute_path(name: str | os.PathLike[str]) -> str:
    """Like ``os.path.abspath``, which names another file if ``..`` follows a symbolic link.

    Links stay in the path wherever possible, because plans and manifests store these names.
    """
    start, dots, rest = f"{os.fspath(name)}/".rpartition("/../")
    parent = start + dots
    if dots and os.path.realpath(parent) != os.path.realpath(os.path.abspath(parent)):
        name = f"{os.path.realpath(parent)}/{rest}"
    return os.path.abspath(name)


def user_path(given: str | os.PathLike[str]) -> str:
    """A path that means the same in every working directory; a URI is returned unchanged."""
    name = os.path.expanduser(given)
    return name if is_uri(name) else absolute_path(name)
