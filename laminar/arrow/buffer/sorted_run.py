"""A run whose rows stay as they were sorted, until they spill or leave. Pure.

Encoding copies all rows into fresh memory. A reader's rows are instead encoded when it asks for
them, which needs only a buffer that is still in the CPU's cache.
"""

from __future__ import annotations

import sys
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.blocks import BLOCK_OVERHEAD_BYTES, Found, Run
from laminar.arrow.buffer.segments import Numbers, Segment, narrowed
from laminar.arrow.codec import Piece, has_dictionaries
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.row_sizes import byte_offsets
from laminar.partition.gather import is_plain, is_view, ranges
from laminar.support.schema_cache import once_per_schema

STRIDE_BYTES: Final = 64 << 10
"""The mean distance between the rows at which a partition can be cut by size."""

SEPARATE_PIECE_BYTES_MIN: Final = 128 << 10
"""Segments with less per partition are merged, or each read would pay for each of them."""

_VIEW_EXCESS_BYTES: Final = 12
"""How much larger a view is than the offset that replaces it in a sorted batch."""


class _Sorted(NamedTuple):
    segment: Segment
    edges: memoryview
    """The ascending rows at which the run can be cut by size."""
    offsets: memoryview
    """The bytes before each of them."""


class SortedRun(Run):
    """The rows of ``segment``. They are read in slices of up to about ``block_bytes``."""

    def __init__(self, segment: Segment, concatenator: Concatenator, block_bytes: int) -> None:
        super().__init__(segment.by_partition, ())
        batch, starts = segment.batch, self.index.starts.astype(np.int64)
        stride = max(1, len(batch) * min(STRIDE_BYTES, block_bytes) // segment.size_bytes)
        edges = np.sort(np.concatenate([starts, np.arange(0, len(batch), stride)]), kind="stable")
        offsets = byte_offsets(batch.columns, edges)
        (wide,) = (offsets[1:] - offsets[:-1] > block_bytes).nonzero()
        if len(wide):  # a few large values among many small ones
            edges = np.union1d(edges, ranges(edges[wide], edges[wide + 1] - edges[wide]))
            offsets = byte_offsets(batch.columns, edges)
        offsets += _VIEW_EXCESS_BYTES * concatenator.count_plain_views(batch) * edges - offsets[0]
        self._sorted: _Sorted | None = _Sorted(segment, edges.data, offsets.data)
        ends = offsets[edges.searchsorted(starts)]
        self._partition_bytes = narrowed(ends[1:] - ends[:-1])
        self._block_bytes = block_bytes
        self.stored_bytes = self.size_bytes = int(offsets[-1])
        largest_bytes = int((offsets[1:] - offsets[:-1]).max())
        self.largest_bytes = min(self.size_bytes, max(block_bytes, largest_bytes))
        overhead_bytes = 2 * edges.nbytes + BLOCK_OVERHEAD_BYTES * batch.num_columns
        self.memory_bytes = segment.size_bytes + overhead_bytes

    @property
    def segment(self) -> Segment | None:
        """The rows; ``None`` once they are on the disk."""
        return None if self._sorted is None else self._sorted.segment

    def move_to(self, spilled: Run) -> None:
        self._starts = spilled._starts
        super().move_to(spilled)
        self._sorted = None  # last, because other threads may be reading

    def slices(self, start: int, stop: int, bytes_max: int = sys.maxsize) -> Iterator[Found]:
        bytes_max = min(bytes_max, self._block_bytes)
        while start < stop and (rows := self._sorted) is not None:
            segment, edges, offsets = rows
            low, high, end = bisect_right(edges, start) - 1, bisect_left(edges, stop), stop
            if offsets[high] - offsets[low] > bytes_max:
                high = max(low + 1, bisect_right(offsets, offsets[low] + bytes_max) - 1)
                end = min(stop, edges[high])
            found = [(segment.batch.slice(start, end - start), offsets[high] - offsets[low])]
            del rows, segment  # a paused caller must not keep it in memory after a spill
            yield tuple.__new__(Piece, found.pop())
            start = end
        if start < stop:
            yield from super().slices(start, stop)

    def partition_bytes(self) -> Numbers:
        return self._partition_bytes.astype(np.int64)

    def shared_headers(self) -> set[tuple[int, int]]:
        return set()

    def shared_block_bytes(self) -> int:
        return 0


def sorted_runs(
    segments: Sequence[Segment], concatenator: Concatenator, block_bytes: int
) -> list[SortedRun]:
    """A run for each of the ``segments``, or none if their rows are better encoded at once."""
    pieces = sum(len(segment.by_partition.partitions) for segment in segments)
    size_bytes = sum(segment.size_bytes for segment in segments)
    needs_merge = len(segments) > 1 and size_bytes < pieces * SEPARATE_PIECE_BYTES_MIN
    if needs_merge or not _can_stay_sorted(concatenator.schema):
        return []
    runs = [SortedRun(segment, concatenator, block_bytes) for segment in segments]
    # Views that share their values have no size of their own.
    return runs if sum(run.size_bytes for run in runs) <= 2 * size_bytes else []


@once_per_schema
def _can_stay_sorted(schema: pa.Schema) -> bool:
    """Whether sorting copies all values. Nested views and dictionaries stay the caller's memory."""
    kinds = schema.types
    is_copied = all(is_plain(kind) or is_view(kind) for kind in kinds)
    return bool(kinds) and is_copied and not has_dictionaries(schema)
