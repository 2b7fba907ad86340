"""File and folder names as users give them: local paths and URIs."""

from __future__ import annotations

import os
import re
from pathlib import Path
from urllib.parse import quote

from laminar.storage.cloud.azure_account import SCHEMES as AZURE_SCHEMES
from laminar.support.redaction import without_secrets

_URI = re.compile(r"^[A-Za-z][A-Za-z0-9+.-]*://")


def is_uri(name: str) -> bool:
    """Whether ``name`` is a URI rather than a local path."""
    return _URI.match(name) is not None


def display_name(place: Path | str) -> str:
    """A location for messages: a URI loses its options and credentials."""
    if isinstance(place, Path):
        return str(place)
    scheme, _, address = without_secrets(place).partition("?")[0].partition("://")
    if scheme.lower() not in AZURE_SCHEMES:  # where the user is the container
        address = re.sub(r"^[^/]*@", "", address)
    return f"{scheme}://{address}"


def shown_name(name: str) -> str:
    """The :func:`display_name` of a URI; a local path stays as the user wrote it."""
    return display_name(name) if is_uri(name) else name


def below(folder: str, path: str) -> str:
    """The name of ``path`` in a local folder or at a URI, where it is percent-encoded."""
    if not is_uri(folder):
        return os.path.join(folder, path)
    place, question, query = folder.partition("?")
    return f"{place.removesuffix('/')}/{quote(path, safe='/=')}{question}{query}"


def location(name: str) -> Path | str:
    """A ``Path`` for a local path; a URI stays a string."""
    return name if is_uri(name) else Path(name)
