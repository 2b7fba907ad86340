"""Input minimisation: remove byte ranges, and try each candidate in a child process."""

from __future__ import annotations

import faulthandler
import os
import resource
import time
import warnings
from collections.abc import Callable

Check = Callable[[bytes], None]


def wait_status(check: Check, data: bytes) -> int:
    """The wait status of a child process that checks ``data``: 0 on success."""
    with warnings.catch_warnings():
        # Python 3.12 warns of forks beside threads; this child waits for none of them.
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if child == 0:
        _silence_output()
        try:
            check(data)
        except BaseException:  # noqa: BLE001 - the exit status reports any error
            os._exit(1)
        os._exit(0)
    return os.waitpid(child, 0)[1]


def _silence_output() -> None:
    """Suppress the traceback and core file of an expected failure."""
    faulthandler.disable()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, 1)
    os.dup2(devnull, 2)


def minimise(check: Check, data: bytes, seconds_max: float) -> bytes:
    """Shrink ``data`` for as long as it fails in the same way; needs ``fork``."""
    deadline = time.monotonic() + seconds_max
    status = wait_status(check, data)
    if status == 0:
        return data  # only the state of a long run makes it fail
    size = len(data) // 2
    while size and time.monotonic() < deadline:
        start = 0
        while start < len(data) and time.monotonic() < deadline:
            shorter = data[:start] + data[start + size :]
            if wait_status(check, shorter) == status:
                data = shorter
            else:
                start += size
        size //= 2
    return data
