"""Memory usage of this process, as reported by the operating system."""

from __future__ import annotations

import resource
import sys
from pathlib import Path

_STATUS = Path("/proc/self/status")


def rss_bytes() -> int:
    """Resident memory now. Workers poll it, and ``statm`` is the cheapest to read."""
    try:
        with open("/proc/self/statm", "rb", buffering=0) as file:
            return int(file.read(128).split()[1]) * resource.getpagesize()
    except FileNotFoundError:  # not Linux
        return _peak()


def peak_rss_bytes() -> int:
    """The peak resident set size of this process.

    Linux's ``ru_maxrss`` includes the parent's usage when it started this process, so the
    high-water mark of the address space is preferred.
    """
    return _status("VmHWM:") or _peak()


def _status(key: str) -> int:
    try:
        lines = _STATUS.read_text(encoding="ascii").splitlines()
    except FileNotFoundError:  # not Linux
        return 0
    found = next((line for line in lines if line.startswith(key)), None)
    return int(found.split()[1]) << 10 if found else 0


def _peak() -> int:
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak << 10
