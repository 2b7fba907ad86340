"""The committed files of a folder that Spark Structured Streaming has written.

Its log has a file for each batch: a version, and then one line of JSON for each data file. A
``.compact`` file replaces all earlier ones.
"""

from __future__ import annotations

import json
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Final
from urllib.parse import unquote

from laminar.errors import InputError
from laminar.io.location import below
from laminar.io.read.sources import on_filesystem

LOG: Final = "_spark_metadata"

_BATCH: Final = re.compile(r"(\d+)(\.compact)?")


class CommittedFiles:
    """Reads the files ``names`` of the ``log``. Raises ``InputError`` or ``OSError``."""

    def __init__(self, log: str, names: Iterable[str]) -> None:
        self._paths: dict[str, dict[str, bool]] = defaultdict(dict)
        """By the file's name and path, whether its latest entry adds it."""
        batches = filter(None, map(_BATCH.fullmatch, names))
        for batch in sorted(batches, key=lambda batch: -int(batch[1])):
            name = below(log, batch[0])
            text = on_filesystem(name, lambda files, path: files.open_input_file(path).read())
            try:
                for entry in map(json.loads, reversed(text.splitlines()[1:])):
                    path, is_added = unquote(entry["path"]), entry.get("action") != "delete"
                    self._paths[posixpath.basename(path)].setdefault(f"/{path}", is_added)
            except (LookupError, TypeError, ValueError) as error:
                raise InputError(f"{name}: not a commit log of Spark: {error}") from error
            if batch[2]:
                break

    def __contains__(self, relative: str) -> bool:
        """The log has absolute paths, but the folder may have moved since."""
        paths = self._paths.get(posixpath.basename(relative), {})
        return any(paths[path] for path in paths if path.endswith(f"/{relative}"))
