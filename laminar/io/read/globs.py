"""Globs and hidden names, on any listing."""

from __future__ import annotations

import fnmatch
import os
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import PurePosixPath
from typing import Final

from laminar.io.read.listing import Entry, Listing
from laminar.support.paths import absolute_path

WILDCARD: Final = re.compile(r"[*?\[]")
ANY_DEPTH: Final = "**"


def is_hidden(name: str) -> bool:
    """Spark's rule. ``_day=1`` is a partition folder, and Hadoop uploads to ``._COPYING_``."""
    underscored = name.startswith("_") and "=" not in name
    return underscored or name.startswith(".") or name.endswith("._COPYING_")


def matches_of(
    listing: Listing, was_read: Callable[[str], bool], path: str, pattern: Sequence[str]
) -> Iterator[str]:
    """As in a shell; a wildcard matches a hidden name only after that name's ``.`` or ``_``."""
    entry = listing.entry(path)
    if entry and not pattern:
        yield path
    if not (entry and entry.is_folder and pattern):
        return
    head, rest = pattern[0], pattern[1:]
    if not WILDCARD.search(head):
        yield from matches_of(listing, was_read, os.path.join(path, head), rest)
        return
    if head == ANY_DEPTH:
        yield from matches_of(listing, was_read, path, rest)
    for name, child in listing.entries(path).items():
        found = os.path.join(path, name)
        if is_hidden(name) and not head.startswith((".", "_")) and not was_read(found):
            continue
        if head != ANY_DEPTH:
            if fnmatch.fnmatchcase(name, head):
                yield from matches_of(listing, was_read, found, rest)
        elif (rest or was_read(found)) and child.is_folder and not leads_back(found, child):
            yield from matches_of(listing, was_read, found, pattern)


def leads_back(path: str, entry: Entry) -> bool:
    """Whether a path is a link to a folder that it passes through."""
    if not (entry.is_link and entry.is_folder):
        return False
    parents = PurePosixPath(absolute_path(path)).parents
    return os.path.realpath(path) in map(os.path.realpath, parents)
