"""Memory usage of this process, as reported by the operating system.

psutil does not know the peak on Linux, and its import would delay the start of every worker.
"""

from __future__ import annotations

import re
import resource
import sys
from pathlib import Path


def rss_bytes() -> int:
    """The current resident set size of this process; the peak, on systems other than Linux."""
    return _resident_bytes(b"VmRSS")


def peak_rss_bytes() -> int:
    """The peak resident set size of this process."""
    return _resident_bytes(b"VmHWM")


def _resident_bytes(field: bytes) -> int:
    """Linux's ``ru_maxrss`` includes the parent's usage, so the process's status is preferred."""
    status = Path("/proc/self/status").read_bytes() if sys.platform == "linux" else b""
    if size_kib := re.search(rb"\n%b:\s*(\d+)" % field, status):
        return int(size_kib[1]) * 1024
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024
