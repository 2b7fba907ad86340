"""The workers, threads and memory limit of a batch job: their limits and their defaults."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from laminar.errors import ConfigError
from laminar.hosting.cores import (
    THREADS_TYPICAL,
    WorkerSize,
    choose_threads,
    default_workers,
    workers_for,
)
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.support.control_groups import memory_limit_bytes

PARTITIONS_MAX: Final = 100_000
"""File names have five digits for the partition."""

SHUFFLE_WORKERS_MAX: Final = 1000
"""Each worker has a connection to and from every other one."""

THREADS_MAX: Final = 256

MEMORY_LIMIT_BYTES_MIN: Final = 64 << 20
"""Below this a worker cannot hold a few Parquet pages of every column and still make progress."""

PARTITION_BYTES_MIN: Final = 512 << 10
"""Additional memory per owned partition: its file writer, and enough rows for a row group."""

PEER_BYTES_MIN: Final = 1 << 20
"""An eighth of the limit is for the windows to and from all other workers."""

THREAD_BYTES: Final = 1 << 30
"""The default memory limit per thread, so that a core has as much however cores are grouped."""

THREAD_BYTES_MIN: Final = 256 << 20
"""With less memory per thread, more processes are faster: each has its own limit."""


@dataclass(frozen=True, slots=True)
class Sizing:
    """The user's options; None is chosen here. Raises :class:`~laminar.errors.ConfigError`."""

    workers: int | None = None
    threads: int | None = None
    memory_limit_bytes: int | None = None
    partitions: int = 1
    """The partitions whose files are open at the same time."""

    def __post_init__(self) -> None:
        for option, value, low, high in (
            ("--partitions", self.partitions, 1, PARTITIONS_MAX),
            ("--workers", self.workers, 1, SHUFFLE_WORKERS_MAX),
            ("--threads", self.threads, 1, THREADS_MAX),
            ("--memory-limit, in bytes,", self.memory_limit_bytes, 0, 1 << 60),
        ):
            if value is None:
                continue
            if not hasattr(value, "__index__"):
                raise ConfigError(f"{option} must be a whole number, got {value!r}")
            if not low <= value <= high:
                raise ConfigError(f"{option} must be between {low:,} and {high:,}, got {value:,}")

    @classmethod
    def of_function(
        cls, workers: int | None, threads: int | None, memory_limit_bytes: int | None
    ) -> Sizing:
        """A user's function may hold the GIL, so its job has one process per core by default."""
        return cls(workers, 1 if threads is None else threads, memory_limit_bytes)

    def on_cluster(self, cores: Sequence[int], core_bytes: float = math.inf) -> WorkerSize:
        """See :data:`~laminar.hosting.cores.Sizer`."""
        threads = self.threads or 1
        if self.workers is None and self.threads is None:
            threads = choose_threads(cores, partial(self._fits, cores))
        workers = self.workers or workers_for(cores, threads) or int(any(cores))
        return self._within(self._size(workers, threads), threads * core_bytes)

    def on_this_machine(self) -> WorkerSize:
        """As on a cluster, except that a given number of workers also uses spare cores."""
        cores, room_bytes = default_workers(), memory_limit_bytes() - FIXED_PART_BYTES
        size = self.on_cluster([cores])
        if self.workers is not None and self.threads is None:
            size = size._replace(threads=max(1, min(THREADS_TYPICAL, cores // self.workers)))
        elif self.workers is None:
            least = FIXED_PART_BYTES + (self.memory_limit_bytes or THREAD_BYTES_MIN)
            size = size._replace(workers=max(1, int(min(size.workers, room_bytes / least))))
        return self._within(size, room_bytes / size.workers)

    def _within(self, size: WorkerSize, process_bytes: float) -> WorkerSize:
        """Lower a default memory limit to what a process may use, if the job can run with that."""
        if self.memory_limit_bytes is not None:
            return size
        least = least_memory_bytes(self.partitions, max(1, size.workers))
        room_bytes = max(least, process_bytes - FIXED_PART_BYTES)
        return size._replace(memory_limit_bytes=int(min(size.memory_limit_bytes, room_bytes)))

    def resumed(self, chosen: WorkerSize, workers: int) -> WorkerSize:
        """The ``chosen`` cores divided among the ``workers`` of a resumed run, unless given.

        The default depends on the machine and the release, but partitions must keep their owners.
        """
        if self.workers is not None:
            return chosen
        cores = chosen.workers * chosen.threads
        return self._size(workers, self.threads or max(1, min(THREADS_MAX, cores // workers)))

    def _size(self, workers: int, threads: int) -> WorkerSize:
        limit = self.memory_limit_bytes
        return WorkerSize(workers, threads, threads * THREAD_BYTES if limit is None else limit)

    def _fits(self, cores: Sequence[int], threads: int) -> bool:
        size = self._size(workers_for(cores, threads), threads)
        least = least_memory_bytes(self.partitions, size.workers)
        return size.memory_limit_bytes >= max(least, threads * THREAD_BYTES_MIN)


def least_memory_bytes(partitions: int, workers: int) -> int:
    """The minimum memory limit with this many open partitions; the input may need more."""
    return max(
        MEMORY_LIMIT_BYTES_MIN,
        (MEMORY_LIMIT_BYTES_MIN >> 1) + -(-partitions // workers) * PARTITION_BYTES_MIN,
        workers * PEER_BYTES_MIN,
    )
