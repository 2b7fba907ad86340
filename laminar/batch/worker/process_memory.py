"""Memory usage of this process, as reported by the operating system.

Only workers import this. They import ``psutil`` at their start: a function's fork would wait
forever for a module that another thread was importing.
"""

from __future__ import annotations

import os
import re
import resource
import sys
from functools import cache
from pathlib import Path

import psutil

_process = cache(psutil.Process)


def rss_bytes() -> int:
    """The current resident set size of this process."""
    return _process(os.getpid()).memory_info().rss


def peak_rss_bytes() -> int:
    """The peak resident set size of this process, which psutil does not know."""
    # Linux's ru_maxrss includes the parent's usage. Sandboxes such as gVisor omit VmHWM.
    status = Path("/proc/self/status").read_bytes() if sys.platform == "linux" else b""
    if size_kib := re.search(rb"\nVmHWM:\s*(\d+)", status):
        return int(size_kib[1]) * 1024
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024
