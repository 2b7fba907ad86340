"""Holds a worker's buckets, in memory and on disk, and reads each back in order of position.

Invariant: the rows of a bucket are returned only if each of its positions occurs exactly once.
Memory follows the bytes of the rows, however wrong the planner's estimate of their size was.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool, PartitionBuffer, SpillFolders
from laminar.arrow.codec import size_of
from laminar.arrow.unifying import concat
from laminar.errors import JobError
from laminar.partition.gather import gather_rows
from laminar.partition.numbered_partitioner import numbers_of
from laminar.repartition.seeded.partitioner import part_numbers, part_of

BUFFERS: Final = 4
"""A buffer takes no rows while it is spilled, so several take turns."""

PARTS_MAX: Final = 16
"""A few wide rows at the start of a bucket must not cut its other rows into thousands of parts."""


class Buckets:
    """Rows are added by one thread at a time, and then read by any. Methods raise ``SpillError``.

    The rows take ``memory_bytes``. A reading thread orders ``bucket_bytes_max`` of them at a time.
    """

    def __init__(self, memory_bytes: int, bucket_bytes_max: int, folders: SpillFolders) -> None:
        self._pool = BufferPool(memory_bytes, folders)
        self._bucket_bytes_max = bucket_bytes_max
        self._buffers: deque[PartitionBuffer] = deque()
        """The first buffer takes the new rows, and the second has the oldest ones."""

    def add(
        self, batch: pa.RecordBatch, runs: Sequence[tuple[int, int, int]]
    ) -> PartitionBuffer | None:
        """Add the ``runs`` of a batch. Returns a buffer that another thread should spill now."""
        if not self._buffers:
            self._buffers.extend(self._pool.buffer(batch.schema) for _ in range(BUFFERS))
        self._buffers[0].add(batch, runs)
        if self._buffers[0].memory_bytes < self._pool.memory_limit_bytes // BUFFERS:
            return None
        self._buffers.rotate(-1)
        return self._buffers[1]

    def read(self, bucket: int, positions: range) -> Iterator[pa.RecordBatch]:
        """The rows of a bucket in order, without the column of their ``positions``."""
        batches = chain.from_iterable(buffer.reader(bucket) for buffer in self._buffers)
        return self._in_order(batches, positions)

    def close(self) -> None:
        """Free the memory and the disk space."""
        self._pool.close()

    def _in_order(
        self, batches: Iterable[pa.RecordBatch], positions: range
    ) -> Iterator[pa.RecordBatch]:
        unread = filter(len, batches)
        held: list[pa.RecordBatch] = []
        held_bytes = 0
        for batch in unread:
            held.append(batch)
            held_bytes += size_of(batch)
            if held_bytes > self._bucket_bytes_max and len(positions) > 1:
                yield from self._in_parts(held, unread, positions)
                return
        if held or positions:
            yield _ordered(held, positions)

    def _in_parts(
        self, held: list[pa.RecordBatch], unread: Iterator[pa.RecordBatch], positions: range
    ) -> Iterator[pa.RecordBatch]:
        """Divide a bucket whose first rows, ``held``, already fill the memory."""
        row_bytes = sum(map(size_of, held)) / sum(map(len, held))
        wanted_parts = 2 * len(positions) * row_bytes / self._bucket_bytes_max
        parts = max(2, min(len(positions), round(wanted_parts), PARTS_MAX))
        with closing(self._pool.buffer(held[0].schema)) as buffer:
            while (batch := held.pop() if held else next(unread, None)) is not None:
                numbers = part_numbers(numbers_of(batch), positions, parts)
                buffer._add_rows(batch, numbers, borrowed=True)
            for number in range(parts):
                yield from self._in_order(buffer.reader(number), part_of(positions, parts, number))


def _ordered(batches: list[pa.RecordBatch], positions: range) -> pa.RecordBatch:
    """Empty ``batches``. No sort is needed, because the positions have no gaps."""
    if sum(map(len, batches)) == len(positions):
        rows = concat(batches) if batches[1:] else batches[0]
        batches.clear()
        order = np.full(len(positions), -1)
        order[numbers_of(rows) - positions.start] = np.arange(len(positions))
        if order.min() >= 0:
            return gather_rows(rows.remove_column(rows.num_columns - 1), order)
    raise JobError(
        f"rows {positions.start:,} to {positions.stop:,} of the shuffled order have not arrived "
        "exactly once; nothing was published"
    )
