"""Memory usage of this process, as reported by the operating system."""

from __future__ import annotations

import resource
import sys
from pathlib import Path

_STATUS = Path("/proc/self/status")


def rss_bytes() -> int:
    """The current resident set size of this process; the peak, on systems other than Linux."""
    try:
        # Workers poll this function, and statm is the cheapest file to read.
        with open("/proc/self/statm", "rb", buffering=0) as file:
            resident_pages = int(file.read(128).split()[1])
    except FileNotFoundError:
        return _rusage_peak_bytes()
    return resident_pages * resource.getpagesize()


def peak_rss_bytes() -> int:
    """The peak resident set size of this process.

    Linux's ``ru_maxrss`` includes the parent's usage when it started this process, so the
    high-water mark of the address space is preferred.
    """
    return _high_water_mark_bytes() or _rusage_peak_bytes()


def _high_water_mark_bytes() -> int:
    """Linux's ``VmHWM``, or 0 if it is not available."""
    try:
        lines = _STATUS.read_text(encoding="ascii").splitlines()
    except FileNotFoundError:
        return 0
    for line in lines:
        if line.startswith("VmHWM:"):
            size_kib = int(line.split()[1])
            return size_kib * 1024
    return 0


def _rusage_peak_bytes() -> int:
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    unit_bytes = 1 if sys.platform == "darwin" else 1024
    return peak * unit_bytes
