"""The time at which a file was created, which Python's ``os.stat`` lacks on Linux."""

from __future__ import annotations

import ctypes
import os
import struct
from typing import Final

_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76xqI164x")
"""Of ``struct statx``: the mask of valid fields, and the seconds and nanoseconds of the birth."""


def birth_ns(path: str) -> int | None:
    """None if the system does not record it, or the file is gone."""
    statx = getattr(ctypes.CDLL(None), "statx", None)
    status = ctypes.create_string_buffer(_STATX.size)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, status):
        return None
    mask, seconds, nanoseconds = _STATX.unpack(status.raw)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else None
