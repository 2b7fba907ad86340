"""The version check that every stored format shares."""

from __future__ import annotations

from laminar.errors import NewerFormatError


def check_version(name: str, where: object, found: int, supported: int) -> None:
    """Refuse data at ``where`` whose format ``name`` is newer than this release can read."""
    if found > supported:
        raise NewerFormatError(
            f"{where} has {name} format version {found}, but this release reads up to version "
            f"{supported}: upgrade Laminar. The data was not modified"
        )
