"""The current version of an Iceberg table without a catalog, from its metadata folder. No I/O.

A Hadoop catalog commits by renaming a file to ``vN.metadata.json`` and updates the version hint
afterwards, so the hint may be stale. Other catalogs write ``0000N-UUID.metadata.json`` before they
commit, so such a file may belong to a failed commit.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from laminar.errors import InputError

HINT: Final = "version-hint.text"
HINT_BYTES_MAX: Final = 1024

_VERSION: Final = re.compile(r"v?(\d+).*\.metadata\.json(\.gz)?")
_RENAMED: Final = re.compile(r"v(\d+)(\.gz)?\.metadata\.json")


def is_table(names: Collection[str]) -> bool:
    """Whether a folder with these names holds Iceberg metadata."""
    return any(map(_VERSION.fullmatch, names))


def current(table: str, names: Collection[str], hint: str | None) -> str:
    """The metadata file to read. Raises :class:`~laminar.errors.InputError` if it is unknown."""
    hint = hint and hint.strip()
    matches = filter(None, map(_VERSION.fullmatch, names))
    versions = sorted((int(match[1]), match[0]) for match in matches)
    newest = versions[-1][1]
    stems = (f"v{hint}", f"v{hint}.gz", hint, f"{hint}.gz")
    is_hinted = newest in (hint, *(f"{stem}.metadata.json" for stem in stems))
    if is_hinted or all(_RENAMED.fullmatch(name) for _, name in versions):
        return newest
    raise InputError(
        f"{table} is an Iceberg table, and only its catalog knows which files are current: use "
        "iceberg:CATALOG.NAMESPACE.TABLE as the input, or one of its metadata/*.metadata.json files"
    )
