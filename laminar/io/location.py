"""File and folder names as users give them: local paths and URIs."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Final
from urllib.parse import quote

from laminar.storage.cloud.azure_account import AZURE_SCHEMES
from laminar.support.paths import is_uri
from laminar.support.redaction import without_secrets

SMALL_INPUT_BYTES: Final = 1 << 20
_DATA_SUFFIXES: Final = (".parquet", ".arrow", ".arrows", ".feather", ".csv", ".tsv", ".jsonl")
_ENTRIES_MAX: Final = 256
_ENTRY_BYTES: Final = SMALL_INPUT_BYTES // _ENTRIES_MAX
"""Each file and folder counts with this overhead, which bounds the search."""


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


def are_small_files(names: Iterable[str]) -> bool:
    """Whether ``names`` are local files or folders that are too small for several workers.

    Globs, URIs and unreadable paths do not count as small. Nor do other kinds of files, such as
    the metadata of a table, which may refer to any amount of data.
    """
    unvisited, size_bytes = list(names), 0
    try:
        while unvisited and size_bytes + len(unvisited) * _ENTRY_BYTES <= SMALL_INPUT_BYTES:
            path = unvisited.pop()
            size_bytes += _ENTRY_BYTES + os.stat(path).st_size
            if os.path.isdir(path):
                with os.scandir(path) as entries:
                    unvisited += (entry.path for entry in islice(entries, _ENTRIES_MAX))
            elif not path.endswith(_DATA_SUFFIXES):
                return False
    except (OSError, ValueError):  # the job reports it
        return False
    return not unvisited and size_bytes <= SMALL_INPUT_BYTES
