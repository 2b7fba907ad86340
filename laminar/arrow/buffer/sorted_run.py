"""A run whose rows stay as they were sorted, until they spill or leave. Pure.

Encoding copies all rows into fresh memory. A reader's rows are instead encoded when it asks for
them, which needs only a buffer that is still in the CPU's cache.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np

from laminar.arrow.buffer.blocks import BLOCK_OVERHEAD_BYTES, Block, BlockSlice, Run
from laminar.arrow.buffer.segments import Numbers, Segment, narrowed
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.row_sizes import byte_offsets

STRIDE_BYTES: Final = 64 << 10
"""The mean distance between the rows at which a partition can be cut by size."""

SEPARATE_PIECE_BYTES_MIN: Final = 128 << 10
"""Segments with less per partition are merged, or each read would pay for each of them."""

_VIEW_EXCESS_BYTES: Final = 12
"""How much larger a view is than the offset that replaces it in a sorted batch."""


class SortedRun(Run):
    """The rows of ``segment``. Its blocks are slices of it, of up to about ``block_bytes``."""

    def __init__(self, segment: Segment, concatenator: Concatenator, block_bytes: int) -> None:
        super().__init__(segment.by_partition, ())
        self.segment: Segment | None = segment
        """``None`` once the rows are on the disk."""
        batch, starts = segment.batch, self.index.starts.astype(np.int64)
        stride = max(1, len(batch) * min(STRIDE_BYTES, block_bytes) // segment.size_bytes)
        edges = np.union1d(starts, np.arange(0, len(batch), stride))
        offsets = byte_offsets(batch.columns, edges)
        offsets += _VIEW_EXCESS_BYTES * concatenator.count_plain_views(batch) * edges - offsets[0]
        self._edges, self._offsets = narrowed(edges).data, narrowed(offsets).data
        self._partition_bytes = narrowed(np.diff(offsets[edges.searchsorted(starts)]))
        self._block_bytes = block_bytes
        self.stored_bytes = self.size_bytes = int(offsets[-1])
        self.largest_bytes = min(self.size_bytes, max(block_bytes, int(np.diff(offsets).max())))
        self.memory_bytes = segment.size_bytes + BLOCK_OVERHEAD_BYTES * batch.num_columns

    def move_to(self, spilled: Run) -> None:
        self._starts = spilled._starts
        super().move_to(spilled)
        self.segment = None  # last, because other threads may be reading

    def slices(self, start: int, stop: int, bytes_max: int = 0) -> Iterator[BlockSlice]:
        edges, offsets = self._edges, self._offsets
        bytes_max = min(bytes_max or self._block_bytes, self._block_bytes)
        while start < stop:
            if (segment := self.segment) is None:
                yield from super().slices(start, stop)
                return
            low, high, end = bisect_right(edges, start) - 1, bisect_left(edges, stop), stop
            if offsets[high] - offsets[low] > bytes_max:
                high = max(low + 1, bisect_right(offsets, offsets[low] + bytes_max) - 1)
                end = min(stop, edges[high])
            rows, size = end - start, offsets[high] - offsets[low]
            block = Block(segment.batch.slice(start, rows), 0, size, size, 0, rows, 0)
            del segment  # a paused caller must not keep it in memory after a spill
            yield BlockSlice(block, None, 0, rows)
            start = end

    def partition_bytes(self) -> Numbers:
        return self._partition_bytes.astype(np.int64)

    def shared_header_bytes(self) -> int:
        return 0

    def shared_block_bytes(self) -> int:
        return 0


def sorted_runs(
    segments: Sequence[Segment], concatenator: Concatenator, block_bytes: int
) -> list[SortedRun]:
    """A run for each of the ``segments``, or none if their rows are better encoded at once."""
    pieces = sum(len(segment.by_partition.partitions) for segment in segments)
    size_bytes = sum(segment.size_bytes for segment in segments)
    needs_merge = len(segments) > 1 and size_bytes < pieces * SEPARATE_PIECE_BYTES_MIN
    if needs_merge or not concatenator.has_flat_rows:
        return []
    runs = [SortedRun(segment, concatenator, block_bytes) for segment in segments]
    # Views that share their values have no size of their own.
    return runs if sum(run.size_bytes for run in runs) <= 2 * size_bytes else []
