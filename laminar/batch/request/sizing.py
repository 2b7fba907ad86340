"""Chooses the workers, threads and memory limit of a batch job, where the user has not.

For example, on a machine with 32 cores and enough memory::

    Sizing().on_this_machine()            # 8 workers, each with 4 threads and 4 GiB
    Sizing(workers=32).on_this_machine()  # 32 workers, each with 1 thread and 1 GiB
"""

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
from laminar.support.option_names import spell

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
"""The memory limit needed per peer; an eighth of the limit is for the peers' credit windows."""

THREAD_BYTES: Final = 1 << 30
"""The default memory limit per thread, so that a core has as much however cores are grouped."""

THREAD_BYTES_MIN: Final = 256 << 20
"""With less memory per thread, more processes are faster: each has its own limit."""


@dataclass(frozen=True, slots=True)
class Sizing:
    """The size that the user has asked for; the methods choose a value for each None.

    Raises :class:`~laminar.errors.ConfigError` for a value that is out of range.
    """

    workers: int | None = None
    threads: int | None = None
    memory_limit_bytes: int | None = None
    partitions: int = 1
    """The number of partitions whose files are open at the same time."""

    def __post_init__(self) -> None:
        _check_range(spell("--partitions"), self.partitions, 1, PARTITIONS_MAX)
        _check_range(spell("--workers"), self.workers, 1, SHUFFLE_WORKERS_MAX)
        _check_range(spell("--threads"), self.threads, 1, THREADS_MAX)
        _check_range(f"{spell('--memory-limit')}, in bytes,", self.memory_limit_bytes, 0, 1 << 60)

    def on_cluster(self, cores: Sequence[int], core_bytes: float = math.inf) -> WorkerSize:
        """Size the workers, given the free ``cores`` of each machine and the memory per core.

        The method is a :data:`~laminar.hosting.cores.Sizer`.
        """
        threads = self.threads or 1
        if self.workers is None and self.threads is None:
            threads = choose_threads(cores, partial(self._has_enough_memory, cores))
        workers = self.workers or workers_for(cores, threads)
        if workers == 0 and any(cores):
            workers = 1
        size = self._worker_size(workers, threads)
        return self._cap_default_memory(size, process_bytes=threads * core_bytes)

    def on_this_machine(self) -> WorkerSize:
        """Size the workers for the cores and the memory of this machine or container.

        Unlike on a cluster, a given number of workers gets more threads if there are spare cores.
        """
        cores = default_workers()
        available_bytes = memory_limit_bytes() - FIXED_PART_BYTES
        size = self.on_cluster([cores])
        if self.workers is None:
            process_bytes_min = FIXED_PART_BYTES + (self.memory_limit_bytes or THREAD_BYTES_MIN)
            workers = int(min(size.workers, available_bytes / process_bytes_min))
            size = size._replace(workers=max(1, workers))
        elif self.threads is None:
            threads = min(THREADS_TYPICAL, cores // self.workers)
            size = size._replace(threads=max(1, threads))
        return self._cap_default_memory(size, process_bytes=available_bytes / size.workers)

    def resumed(self, chosen: WorkerSize, workers: int) -> WorkerSize:
        """Divide the cores of the ``chosen`` size among the ``workers`` of an interrupted run.

        The default worker count depends on the machine and the release, but partitions must keep
        their owners. A worker count that the user has given is not changed.
        """
        if self.workers is not None:
            return chosen
        threads = self.threads
        if threads is None:
            cores = chosen.workers * chosen.threads
            threads = max(1, min(THREADS_MAX, cores // workers))
        return self._worker_size(workers, threads)

    def _worker_size(self, workers: int, threads: int) -> WorkerSize:
        """Complete a size with the user's memory limit, or with the default one."""
        if self.memory_limit_bytes is None:
            return WorkerSize(workers, threads, threads * THREAD_BYTES)
        return WorkerSize(workers, threads, self.memory_limit_bytes)

    def _cap_default_memory(self, size: WorkerSize, process_bytes: float) -> WorkerSize:
        """Lower a default memory limit to fit ``process_bytes``, down to the job's minimum."""
        if self.memory_limit_bytes is not None:
            return size
        required_bytes = least_memory_bytes(self.partitions, max(1, size.workers))
        cap_bytes = max(required_bytes, process_bytes - FIXED_PART_BYTES)
        return size._replace(memory_limit_bytes=int(min(size.memory_limit_bytes, cap_bytes)))

    def _has_enough_memory(self, cores: Sequence[int], threads: int) -> bool:
        """Whether the memory limit suffices if each worker has this many threads."""
        size = self._worker_size(workers_for(cores, threads), threads)
        required_bytes = least_memory_bytes(self.partitions, size.workers)
        return size.memory_limit_bytes >= max(required_bytes, threads * THREAD_BYTES_MIN)


def least_memory_bytes(partitions: int, workers: int) -> int:
    """The minimum memory limit with this many open partitions; the input may need more."""
    partitions_per_worker = math.ceil(partitions / workers)
    bytes_for_partitions = MEMORY_LIMIT_BYTES_MIN // 2 + partitions_per_worker * PARTITION_BYTES_MIN
    bytes_for_peers = workers * PEER_BYTES_MIN
    return max(MEMORY_LIMIT_BYTES_MIN, bytes_for_partitions, bytes_for_peers)


def _check_range(option: str, value: int | None, low: int, high: int) -> None:
    if value is not None and not low <= value <= high:
        raise ConfigError(f"{option} must be between {low:,} and {high:,}, got {value:,}")
