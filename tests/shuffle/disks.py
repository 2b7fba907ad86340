"""Spill folders that fill up or fail, and what the process really has in them."""

import errno
import os
from contextlib import suppress
from pathlib import Path

import pytest

needs_proc = pytest.mark.skipif(
    not Path("/proc/self/fd").exists(), reason="NOT TESTED: needs Linux's /proc"
)


def open_files(folder):
    """The descriptors of the process in ``folder``."""
    found = []
    for name in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # that of the listing
            if os.readlink(f"/proc/self/fd/{name}").startswith(f"{folder}/"):
                found.append(int(name))
    return found


def disk_bytes(folder):
    return sum(os.fstat(fd).st_blocks * 512 for fd in open_files(folder))


def flip_byte(fd, offset):
    os.pwrite(fd, bytes([os.pread(fd, 1, offset)[0] ^ 0x10]), offset)


def limit_disks(monkeypatch, capacities):
    """Give folders a size. As on a real disk, the write that fills one is a short one."""
    pwrite = os.pwrite

    def limited(fd, data, offset):
        folder = Path(os.readlink(f"/proc/self/fd/{fd}")).parent
        free = capacities[folder] - disk_bytes(folder) if folder in capacities else len(data)
        if free <= 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return pwrite(fd, data[:free], offset)

    monkeypatch.setattr(os, "pwrite", limited)


def folders_in(parent, count):
    folders = [parent / str(number) for number in range(count)]
    for folder in folders:
        folder.mkdir()
    return folders
