"""Which worker owns which partition."""

from __future__ import annotations

from collections.abc import Sequence


def owners(partitions: int, workers: int, spread: Sequence[int] = ()) -> list[int]:
    """The owner of each partition, assigned round-robin.

    Each worker also owns one share of every partition in ``spread``. Shares are numbered after the
    partitions, and rows are counted per share as they are per partition.
    """
    dealt = [partition % workers for partition in range(partitions)]
    return dealt + list(range(workers)) * len(spread)


def owned(worker: int, partitions: int, workers: int) -> range:
    """The partitions of one worker."""
    return range(worker, partitions, workers)


def shares(worker: int, partitions: int, workers: int, spread: Sequence[int]) -> dict[int, int]:
    """The number of a worker's share, for each partition in ``spread``."""
    return {partition: partitions + i * workers + worker for i, partition in enumerate(spread)}
