"""The version check that every stored format shares."""

from __future__ import annotations

import re

from laminar.errors import NewerFormatError


def check_version(name: str, where: object, found: int, supported: int) -> None:
    """Refuse data at ``where`` whose format ``name`` is newer than this release can read."""
    if found > supported:
        raise NewerFormatError(
            f"{where} has {name} format version {found}, but this release reads up to version "
            f"{supported}: upgrade Laminar. The data was not modified"
        )


def check_header(name: str, where: object, data: bytes, supported: int) -> None:
    """Check the version if ``data`` starts with ``laminar NAME VERSION``.

    Formats whose first version has no header introduce this one with their second.
    """
    if header := re.match(rb"laminar %b (\d{1,9})\s" % name.encode(), data):
        check_version(name, where, int(header[1]), supported)
