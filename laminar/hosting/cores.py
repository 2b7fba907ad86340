"""Divides the free cores of one or more machines into workers and their threads."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeAlias

from laminar.config import WORKERS_MAX
from laminar.support.control_groups import cpu_limit

THREADS_TYPICAL: Final = 4
"""More threads per process save little more CPU time, and make the loss of a worker costlier."""

THREADS_TRIED: Final = (THREADS_TYPICAL, 3, 5, 2)
USED_SHARE_MIN: Final = 0.85


class WorkerSize(NamedTuple):
    """What a job reserves."""

    workers: int
    threads: int = 1
    """Cores per worker."""
    memory_limit_bytes: int = 0
    """The limit for row data per worker; 0 if the job has none."""


Sizer: TypeAlias = Callable[[Sequence[int], float], WorkerSize]
"""Sizes a job's workers, given the free cores of each machine, and the bytes of memory per core."""


def default_workers() -> int:
    """The number of cores this process may run on, within the CPU quota of its container."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return math.ceil(min(WORKERS_MAX, cores or 1, cpu_limit()))


def workers_for(cores: Sequence[int], threads: int) -> int:
    """How many workers of ``threads`` cores fit on machines with these free ``cores``."""
    return min(WORKERS_MAX, sum(free // threads for free in cores))


def one_per_core(workers: int | None) -> Sizer:
    """Single-threaded workers: as many as requested, or else one per free core."""
    return lambda cores, _: WorkerSize(workers or workers_for(cores, 1))


def choose_threads(cores: Sequence[int], fits: Callable[[int], bool]) -> int:
    """About four threads per worker: a number that ``fits`` the job and leaves few cores idle."""
    for threads in THREADS_TRIED:
        used = sum(free - free % threads for free in cores)
        if used and used >= USED_SHARE_MIN * sum(cores) and fits(threads):
            return threads
    return 1
