"""The limits of this process's control groups, which are those of its container."""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from laminar.support.interrupts import raise_if_interrupt

MEMORY_LIMITS: Final = {1: "memory.limit_in_bytes", 2: "memory.max"}
"""The file with the limit, by version of the interface."""

ROOT: Final = Path("/")


def folders(controller: str, root: Path = ROOT) -> Iterator[tuple[int, Path]]:
    """The version and folder of each group that limits this process; some may not exist."""
    for line in text_of(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            version, top = (1, controller) if controllers else (2, "")
            group = PurePosixPath(path.lstrip("/"))
            # In a container, the top folder is its own group, and the path may not exist.
            for ancestor in (group, *group.parents):
                yield version, root / "sys/fs/cgroup" / top / ancestor


def cpu_limit(root: Path = ROOT) -> float:
    """The CPUs of the smallest quota; infinite without one."""
    limit = math.inf
    for version, folder in folders("cpu", root):
        names = ["cpu.max"] if version == 2 else ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
        words = [word for name in names for word in text_of(folder / name).split()]
        if len(words) == 2 and all(map(str.isdigit, words)):
            limit = min(limit, int(words[0]) / int(words[1]))
    return limit


def memory_limit_bytes(root: Path = ROOT) -> float:
    """The smallest limit; infinite without one."""
    texts = (text_of(at / MEMORY_LIMITS[version]) for version, at in folders("memory", root))
    return min((int(text) for text in texts if text.strip().isdigit()), default=math.inf)


def text_of(path: Path) -> str:
    """A file of the kernel; empty if it does not exist here, or is hidden from this process."""
    try:
        return path.read_text()
    except OSError as error:
        raise_if_interrupt(error)
        return ""
