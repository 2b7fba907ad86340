"""Controls how much freed memory the allocators keep."""

from __future__ import annotations

import ctypes
import sys
from functools import cache
from typing import Final

import pyarrow as pa

MAPPED_BYTES_MIN: Final = 2 << 20

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def set_malloc_thresholds(*, mmap_bytes: int, trim_bytes: int) -> None:
    """Set glibc's ``M_MMAP_THRESHOLD`` and ``M_TRIM_THRESHOLD``; no effect with other libraries."""
    if sys.platform == "linux" and (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)):
        mallopt(_M_MMAP_THRESHOLD, mmap_bytes)
        mallopt(_M_TRIM_THRESHOLD, trim_bytes)


def trim_heaps() -> None:
    """Return the free pages of glibc's heaps, including those of threads that have ended."""
    if sys.platform == "linux" and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)):
        trim(0)


def release_freed_memory() -> None:
    """Return Arrow's unused memory to the system, and from now on glibc's large blocks."""
    pa.default_memory_pool().release_unused()
    _fix_mmap_threshold()


@cache
def _fix_mmap_threshold() -> None:
    """Pin glibc's mmap threshold, or it grows and large blocks stay in every thread's heap."""
    set_malloc_thresholds(mmap_bytes=MAPPED_BYTES_MIN, trim_bytes=2 * MAPPED_BYTES_MIN)
