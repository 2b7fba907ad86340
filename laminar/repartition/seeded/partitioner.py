"""Gives each row its position in the output, and divides the positions into shards. Pure.

With ``n`` rows, shard ``s`` of ``k`` has the positions ``p`` for which ``p * k // n == s``. The
sizes of the shards thus differ by at most one. Each shard is divided into *buckets* in the same
way. The pipeline routes and counts rows by bucket, as it otherwise does by partition.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import InputError
from laminar.partition.gather import array_of
from laminar.partition.numbered_partitioner import numbers_of
from laminar.partition.permutation import Numbers, Permutation
from laminar.repartition.placement import owners
from laminar.repartition.protocol import Assignment, Work

BUCKET_BYTES: Final = 8 << 20
"""A bucket is put in order at once, which is fastest while it fits the CPU's cache."""

BUCKETS_PER_WORKER_MAX: Final = 4096
BUCKETS_MAX: Final = 65_536
"""Each bucket has a cost per batch. Beyond these limits buckets grow, and are divided again when
they are written."""


class RandomPartitioner:
    """The buckets of a job. A batch has the positions of its rows in an extra, last column."""

    def __init__(self, job: Assignment, seed: int, bucket_bytes_max: int) -> None:
        shards, workers = job.spec.partitions, job.spec.workers
        self._rows = job.rows
        self._permutation = Permutation(seed, job.rows)
        bucket_bytes = min(BUCKET_BYTES, bucket_bytes_max // 2)  # the row size is an estimate
        wanted = math.ceil(job.rows * job.layout.row_bytes / bucket_bytes / shards)
        allowed = min(BUCKETS_MAX, BUCKETS_PER_WORKER_MAX * workers, job.rows) // shards
        self.buckets_per_shard = max(1, min(wanted, allowed))
        self.vnode_count = shards * self.buckets_per_shard
        """The number of buckets."""
        self.nodes = range(workers)
        self.placement = np.repeat(owners(shards, workers), self.buckets_per_shard)
        """The owner of each bucket."""

    def with_positions(
        self, work: Work, batches: Iterator[pa.RecordBatch]
    ) -> Iterator[pa.RecordBatch]:
        """Add the positions to all batches of a read.

        Raises :class:`~laminar.errors.InputError` unless the read has the rows that were counted.
        """
        start, stop = work.row_numbers
        for batch in batches:
            first, start = start, start + batch.num_rows
            if start > stop:
                break
            positions = self._permutation.positions(first, start)
            ready = [batch.append_column("position", array_of(positions))]
            del batch
            yield ready.pop()  # this frame must not keep the rows alive
        if start != stop:
            raise InputError(
                f"the row count of {work.splits[0].source}, or of a file after it, has changed "
                "since the rows were counted: run the job again when the input is complete"
            )

    def vnodes(self, batch: pa.RecordBatch) -> Numbers:
        """The bucket of each row."""
        return part_numbers(numbers_of(batch), range(self._rows), self.vnode_count)

    def buckets_of(self, shard: int) -> Iterator[tuple[int, range]]:
        """The buckets of a shard in order, each with its positions."""
        first = shard * self.buckets_per_shard
        for bucket in range(first, first + self.buckets_per_shard):
            yield bucket, part_of(range(self._rows), self.vnode_count, bucket)


def part_numbers(positions: Numbers, whole: range, parts: int) -> Numbers:
    """The part of each position, if the range ``whole`` is cut into equal ``parts``."""
    numbers = positions.astype(np.int64)
    numbers -= whole.start
    numbers *= parts
    numbers //= len(whole)
    return numbers


def part_of(whole: range, parts: int, number: int) -> range:
    """The positions for which :func:`part_numbers` gives ``number``."""
    start = -(-number * len(whole) // parts)
    stop = -(-(number + 1) * len(whole) // parts)
    return whole[start:stop]
