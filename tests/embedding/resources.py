"""What this process has open."""

import os
from contextlib import suppress

import pytest

if not os.path.isdir("/proc/self/fd"):
    pytest.skip("needs Linux's /proc", allow_module_level=True)


def descriptors():
    """What each open descriptor refers to, such as a path or ``socket:[inode]``; sorted."""
    targets = []
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # that of the listing
            targets.append(os.readlink(f"/proc/self/fd/{number}"))
    return sorted(targets)
