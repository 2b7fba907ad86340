"""A compact set of output ids: the written outputs whose rows a handle contains. Pure.

A read compares these sets to refuse duplicate rows, as in a merged output and one of its sources.

An output's id is a token of its node's process, followed by a counter. The sources of a merge
mostly share the token and have nearby counters, so the set is stored as bitmaps. Its size, and the
time to compare two sets, then hardly depend on the number of sources. For example, three ids of
node ``a`` that differ only in their last bytes 1, 2 and 4 are::

    ((prefix, 0b10110, "a"),)
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeAlias

Origins: TypeAlias = tuple[tuple[bytes, int, str], ...]
"""Entries of (id without its last byte, bitmap of last bytes, node that held the outputs).

The entries are plain tuples because they are part of the pickled handle.
"""


def singleton(output_id: bytes, node: str) -> Origins:
    """Return the set that contains one output."""
    prefix = output_id[:-1]
    bitmap = 1 << output_id[-1]
    return ((prefix, bitmap, node),)


def union(sets: Iterable[Origins]) -> Origins:
    """Return the outputs that are in any of ``sets``."""
    bitmaps: dict[tuple[bytes, str], int] = {}
    for origins in sets:
        for prefix, bitmap, node in origins:
            bitmaps[prefix, node] = bitmaps.get((prefix, node), 0) | bitmap
    return tuple((prefix, bitmap, node) for (prefix, node), bitmap in bitmaps.items())


def members(origins: Origins) -> Iterator[tuple[bytes, str]]:
    """Yield the id and the node of each output in the set."""
    for prefix, bitmap, node in origins:
        for last_byte in range(bitmap.bit_length()):
            if (bitmap >> last_byte) & 1:
                yield prefix + bytes([last_byte]), node


def are_disjoint(sets: Iterable[Origins]) -> bool:
    """Return whether no output is in two of ``sets``."""
    seen_bitmaps: dict[bytes, int] = {}
    for origins in sets:
        for prefix, bitmap, _ in origins:
            seen = seen_bitmaps.get(prefix, 0)
            if seen & bitmap:
                return False
            seen_bitmaps[prefix] = seen | bitmap
    return True
