"""Names of files and folders as users give them: paths of this machine, and URIs."""

from __future__ import annotations

import os
import re
from pathlib import Path
from urllib.parse import quote

_URI = re.compile(r"^[A-Za-z][A-Za-z0-9+.-]*://")


def is_uri(name: str) -> bool:
    """Whether ``name`` is a URI rather than a local path."""
    return _URI.match(name) is not None


def shown(place: Path | str) -> str:
    """A place for people to read: of a URI neither its options nor a password."""
    if isinstance(place, Path):
        return str(place)
    scheme, _, rest = place.partition("?")[0].partition("://")
    return f"{scheme}://{rest.rpartition('@')[2]}"


def below(folder: str, path: str) -> str:
    """The name of ``path`` in a local folder or at a URI, where it is percent-encoded."""
    if not is_uri(folder):
        return os.path.join(folder, path)
    place, question, query = folder.partition("?")
    return f"{place.removesuffix('/')}/{quote(path, safe='/=')}{question}{query}"


def location(name: str) -> Path | str:
    """A local path as one; a URI stays text."""
    return name if is_uri(name) else Path(name)
