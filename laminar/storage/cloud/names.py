"""Tells remote locations from local ones. Pure."""

from __future__ import annotations

import re
from typing import Final

CATALOG_PREFIX: Final = "iceberg:"
_REMOTE: Final = re.compile(rf"{CATALOG_PREFIX}|(?i:(?!file:)[a-z][a-z0-9+.-]*)://")


def is_remote(name: str) -> bool:
    """Whether access to a path, a URI or a table of a catalog may take requests."""
    return _REMOTE.match(name) is not None
