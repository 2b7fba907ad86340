"""File and folder names as users give them: local paths and URIs."""

from __future__ import annotations

import os
import re
from pathlib import Path
from urllib.parse import SplitResult, quote, urlsplit

from laminar.redaction import with_escaped_password, without_secrets
from laminar.storage.cloud.azure_account import SCHEMES as AZURE_SCHEMES
from laminar.storage.cloud.clients import ALIASES

_URI = re.compile(r"^[A-Za-z][A-Za-z0-9+.-]*://")


def is_uri(name: str) -> bool:
    """Whether ``name`` is a URI rather than a local path."""
    return _URI.match(name) is not None


def shown(place: Path | str) -> str:
    """A location for messages: a URI loses its options and credentials."""
    if isinstance(place, Path):
        return str(place)
    scheme, _, address = without_secrets(place).partition("?")[0].partition("://")
    if scheme.lower() not in AZURE_SCHEMES:  # where the user is the container
        address = re.sub(r"^[^/]*@", "", address)
    return f"{scheme}://{address}"


def below(folder: str, path: str) -> str:
    """The name of ``path`` in a local folder or at a URI, where it is percent-encoded."""
    if not is_uri(folder):
        return os.path.join(folder, path)
    place, question, query = folder.partition("?")
    return f"{place.removesuffix('/')}/{quote(path, safe='/=')}{question}{query}"


def with_access_of(table: str, name: str) -> str:
    """``name``, a location in the metadata of ``table``, with the table's credentials and options.

    They are passed on only within one service, and on Azure only within one account.
    """
    if not (is_uri(table) and is_uri(name)):
        return name
    given, file = urlsplit(with_escaped_password(table)), urlsplit(name)
    if _service(given) != _service(file):
        return name
    if given.password is not None:
        user = file.username or given.username  # on Azure, the container
        file = file._replace(netloc=f"{user}:{given.password}@{file.netloc.rpartition('@')[2]}")
    return file._replace(query=given.query).geturl()


def _service(uri: SplitResult) -> tuple[str, str]:
    if uri.scheme in AZURE_SCHEMES:
        return "az", (uri.hostname or "").partition(".")[0] if uri.username else ""
    return ALIASES.get(uri.scheme, uri.scheme), ""


def location(name: str) -> Path | str:
    """A ``Path`` for a local path; a URI stays a string."""
    return name if is_uri(name) else Path(name)
