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


def current(
    table: str, names: Collection[str], hint: str | None, *, inside: bool
) -> tuple[str, str | None]:
    """The metadata file to read, and a note if other readers may choose another one.

    ``inside`` means that the user named files of the table, so the newest version is good enough:
    it has every committed delete. Raises :class:`~laminar.errors.InputError` if it is unknown.
    """
    hint = hint and hint.strip()
    matches = filter(None, map(_VERSION.fullmatch, names))
    versions = sorted((int(match[1]), match[0]) for match in matches)
    newest = versions[-1][1]
    stems = (f"v{hint}", f"v{hint}.gz", hint, f"{hint}.gz")
    forms = (hint, *(f"{stem}.metadata.json" for stem in stems))
    hinted = next((name for name in forms if name and name in names), None)
    if hinted == newest:
        return newest, None
    reads = f"the Iceberg table {table} is read as of"
    if all(_RENAMED.fullmatch(name) for _, name in versions):
        why = "it has no version hint" if hint is None else f"its version hint {hint!r} is stale"
        return newest, f"{reads} its latest commit, {newest}: {why}"
    if hinted:
        return hinted, f"{reads} its version hint, {hinted}; to read {newest}, name that file"
    numbers = [number for number, _ in versions]
    # A repeated number means that commits raced, or that a table was recreated in this folder.
    if inside and numbers.count(numbers[0]) == numbers.count(numbers[-1]) == 1:
        return newest, f"{reads} {newest}, its newest metadata file"
    raise InputError(
        f"{table} is an Iceberg table, and only its catalog knows which files are current: use "
        "iceberg:CATALOG.NAMESPACE.TABLE as the input, or one of its metadata/*.metadata.json files"
    )
