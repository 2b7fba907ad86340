"""Stops a job before its state makes the kernel kill a worker.

The limit is what the machine and the process's control groups have left, so it takes all other
processes into account. Cached files do not count: the kernel drops them first.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from laminar.errors import StateTooLargeError
from laminar.support.control_groups import MEMORY_LIMITS, folders, text_of

RESERVE_BYTES: Final = 64 << 20
"""For a worker's batches, and for what its state can gain between two checks."""

STATE_BYTES_MIN: Final = 16 << 20
"""A smaller state is not the reason for a lack of memory."""

CHECK_INTERVAL_S: Final = 0.02
BYTES_PER_S_MAX: Final = 16 << 30
"""Memory is not taken faster, so with much of it free, the kernel's files are read less often."""

REMEDY: Final = (
    "bound the state with ttl(), a window or within=, or run the job with more memory or on more "
    "machines"
)

_USAGE: Final = {1: ("memory.usage_in_bytes", "total_"), 2: ("memory.current", "")}
"""By version of control groups: the file with the usage, and a prefix of statistics."""

_log = logging.getLogger(__name__)


class MemoryGuard:
    """Watches the state of one of ``workers`` on this machine. Thread-safe."""

    def __init__(self, workers: int, sizes: Callable[[], Iterator[tuple[str, int]]]) -> None:
        """``sizes`` yields a description and the bytes of each step's state."""
        self._workers = workers
        self._sizes = sizes
        self._next_check_at = -math.inf
        self._warn_at_bytes = STATE_BYTES_MIN

    def check(self, needed_bytes: int = 0) -> None:
        """Raise :class:`~laminar.errors.StateTooLargeError` unless ``needed_bytes`` more fit."""
        now = time.monotonic()
        if needed_bytes < STATE_BYTES_MIN and now < self._next_check_at:
            return
        self._next_check_at = now + CHECK_INTERVAL_S
        sizes = sorted(self._sizes(), key=lambda entry: -entry[1])
        state_bytes = sum(size for _, size in sizes)
        if state_bytes + needed_bytes < STATE_BYTES_MIN:
            return
        free = free_bytes()
        if free is None:
            return
        free //= self._workers
        self._next_check_at += min(1.0, max(0, free - needed_bytes) / BYTES_PER_S_MAX)
        largest = f", most of it for {sizes[0][0]}" if state_bytes else ""
        text = f"this worker has {_mib(state_bytes)} of state{largest}, and {_mib(free)} free"
        if needed_bytes + RESERVE_BYTES > free:
            raise StateTooLargeError(
                f"{text}, but needs {_mib(needed_bytes + RESERVE_BYTES)}: {REMEDY}. It then "
                "resumes from its last checkpoint"
            )
        # A snapshot or a larger index can take as much again.
        if state_bytes >= self._warn_at_bytes and 2 * state_bytes + RESERVE_BYTES > free:
            self._warn_at_bytes = state_bytes * 5 // 4
            _log.warning("%s. The job fails when that runs out: %s", text, REMEDY)


def free_bytes(root: Path = Path("/")) -> int | None:
    """The memory that this process can still get; None where Linux's files do not tell."""
    machine = _numbers(root / "proc/meminfo")
    if "MemAvailable:" not in machine:
        return None
    free = (machine["MemAvailable:"] + machine.get("SwapFree:", 0)) << 10
    for version, folder in folders("memory", root):
        usage, prefix = _USAGE[version]
        allowed = text_of(folder / MEMORY_LIMITS[version]).strip()
        used = text_of(folder / usage).strip()
        if allowed.isdigit() and used.isdigit() and int(allowed) - int(used) < free:
            stat = _numbers(folder / "memory.stat")
            cached = stat.get(f"{prefix}active_file", 0) + stat.get(f"{prefix}inactive_file", 0)
            free = min(free, max(0, int(allowed) - int(used) + cached))
    return free


def _numbers(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, text_of(path).splitlines())}


def _mib(size: int) -> str:
    return f"{size / (1 << 20):,.0f} MiB"
