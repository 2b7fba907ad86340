"""Decides how much of a local text file is complete, if it does not end with a line end.

Invariant: the last line is read only if it is a whole JSON object, or if no program has the file
open for writing and the file has stopped changing.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import BinaryIO, Final

from laminar.io.read.sources import SourceFile
from laminar.io.read.text.json_blocks import is_divisible
from laminar.io.read.text.records import TextFile

QUIET_S: Final = 1.0
QUIET_IF_UNKNOWN_S: Final = 10.0
"""How long a file must be unmodified, if the system cannot tell whether it is open."""
CHECK_INTERVAL_S: Final = 0.05
BLOCK_BYTES: Final = 64 << 10


def complete_bytes(source: SourceFile, size_bytes: int) -> int:
    """How many of a file's first bytes are whole rows. May wait. Raises ``OSError``."""
    with open(source.name, "rb") as file:
        size_bytes = min(size_bytes, os.fstat(file.fileno()).st_size)
        end = _last_line_end(file, size_bytes)
        if end == size_bytes:
            return size_bytes
        if source.format == "json" and size_bytes - end <= BLOCK_BYTES:
            line = os.pread(file.fileno(), size_bytes - end, end)
            if _is_object(line):
                return size_bytes
        if _is_finished(file, size_bytes):
            return size_bytes
    # Neither a JSON document nor UTF-16 can be cut at a line feed.
    return end if is_divisible(TextFile(source.name)) else 0


def _last_line_end(file: BinaryIO, size_bytes: int) -> int:
    for stop in range(size_bytes, 0, -BLOCK_BYTES):
        start = max(0, stop - BLOCK_BYTES)
        block = os.pread(file.fileno(), stop - start, start)
        if end := max(block.rfind(b"\n"), block.rfind(b"\r")) + 1:
            return start + end
    return 0


def _is_object(line: bytes) -> bool:
    try:
        return line.startswith(b"{") and isinstance(json.loads(line), dict)
    except (ValueError, RecursionError):
        return False


def _is_finished(file: BinaryIO, size_bytes: int) -> bool:
    """Waits in place, so that the rows of later files do not overtake the last one of this."""
    began = time.monotonic()
    while True:
        is_open, status = _is_open_for_writing(file), os.fstat(file.fileno())
        if is_open or status.st_size != size_bytes:
            return False
        # A file may be dated in the future.
        quiet_s = max(time.time() - min(status.st_mtime, status.st_ctime), time.monotonic() - began)
        if quiet_s >= (QUIET_IF_UNKNOWN_S if is_open is None else QUIET_S):
            return True
        time.sleep(CHECK_INTERVAL_S)


def _is_open_for_writing(file: BinaryIO) -> bool | None:
    """Linux grants a read lease only if no process is writing; None if that cannot be asked."""
    if sys.platform != "linux":
        return None
    try:
        # A writer that opens the file now causes a signal. The default one would end the process.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except BlockingIOError:
        return None if _is_on_network(file) else True
    except OSError:  # such as a file of another user
        return None
    fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return False


def _is_on_network(file: BinaryIO) -> bool:
    """NFS and SMB refuse leases on files that nobody writes to as well."""
    device = os.fstat(file.fileno()).st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    mounts = Path("/proc/self/mountinfo").read_text(errors="replace").splitlines()
    kinds = (mount.partition(" - ")[2] for mount in mounts if mount.split()[2] == number)
    return any(kind.startswith(("nfs", "cifs", "smb")) for kind in kinds)
