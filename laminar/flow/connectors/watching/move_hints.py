"""What a moved file keeps if its content can no longer be compared. Pure.

A departed file leaves hints, and a new file that has one of them gets a warning. A ``stamp`` starts
with a file's size and modification time.
"""

from __future__ import annotations

import os
from collections.abc import Hashable, Iterator
from typing import Final

from laminar.io.hive import keys_of
from laminar.io.read.sources import COMPRESSED
from laminar.state.snapshot import Json

DISTINCTIVE_BYTES_MIN: Final = 1024
"""Smaller files have equal sizes too often for that to suggest a move."""


def name_hint(name: str) -> Hashable:
    """What a file with the same rows has in another folder."""
    return "name", os.path.basename(name), keys_of(name)


def copy_hint(name: str, stamp: Json) -> Hashable:
    """Like :func:`name_hint`, with the size."""
    return name_hint(name), stamp[0]


def hints_left(name: str, stamp: Json) -> Iterator[Hashable]:
    """All hints of a departed file."""
    yield name_hint(name)
    yield from hints_of_copy(name, stamp)
    yield _time_hint(stamp, is_compressed=_is_compressed(name))


def hints_of_copy(name: str, stamp: Json) -> Iterator[Hashable]:
    """The hints that the original of an exact copy would have left."""
    yield copy_hint(name, stamp)
    if stamp[0] >= DISTINCTIVE_BYTES_MIN:
        yield "size", stamp[0]


def hints_of_recoding(name: str, stamp: Json) -> Iterator[Hashable]:
    """The hints that a file would have left before it was compressed or decompressed."""
    if _is_compressed(name):
        yield name_hint(os.path.splitext(name)[0])
    else:
        yield from (name_hint(name + suffix) for suffix in COMPRESSED)
    yield _time_hint(stamp, is_compressed=not _is_compressed(name))  # gzip keeps the time


def _time_hint(stamp: Json, *, is_compressed: bool) -> Hashable:
    return "time", stamp[1] // 10**9, is_compressed


def _is_compressed(name: str) -> bool:
    return os.path.splitext(name)[1].lower() in COMPRESSED
