"""Keeps the allocators from caching the copies of very long values."""

from __future__ import annotations

from functools import cache
from typing import Final

import pyarrow as pa

MAPPED_BYTES_MIN: Final = 2 << 20

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def release_freed_memory() -> None:
    """Return Arrow's unused memory to the system, and from now on glibc's large blocks."""
    pa.default_memory_pool().release_unused()
    _fix_mmap_threshold()


@cache
def _fix_mmap_threshold() -> None:
    """By default it grows with the blocks, which then stay in the heap of every thread."""
    import ctypes  # most inputs never get here

    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_MMAP_THRESHOLD, MAPPED_BYTES_MIN)
        mallopt(_M_TRIM_THRESHOLD, 2 * MAPPED_BYTES_MIN)
