"""The endless input of the outage contest, and the lines that all engines print for it."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from pathlib import Path

KEYS = 100
TICK_S = 0.1


def tick(number: int) -> list[tuple[int, int, int]]:
    """One row per key: the key, the tick's number from 1, and the time in milliseconds."""
    now = time.time_ns() // 1_000_000
    return [(key, number, now) for key in range(KEYS)]


def emit(folder: str, rows: Iterable[Iterable[int]]) -> None:
    """Append ``[key, count, tick, time]`` lines to the file of this process."""
    with Path(folder, "out", str(os.getpid())).open("a") as out:
        out.writelines(f"{list(row)}\n" for row in rows)
