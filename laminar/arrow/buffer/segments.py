"""Segments: batches that are sorted by partition, and their merge. Pure.

Invariant: sorting and merging keep the order of the rows of each partition. Their cost follows the
bytes: where a partition has few rows in a segment, many partitions are moved in one call.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.arrow.codec import Piece, size_of
from laminar.arrow.concatenation import Concatenator
from laminar.partition.gather import gather_rows
from laminar.partition.row_numbers import stable_order

Numbers: TypeAlias = npt.NDArray[Any]

GROUP_BYTES: Final = 4 << 20
"""Small partitions are merged in groups of about this size."""

SEARCHED_ROWS_MIN: Final = 64
"""With so many rows per partition, searching for the end of each is faster than a scan."""

UNCOPIED_GRAINS: Final = 16
"""Copying a larger piece of a partition costs more than its reader spends on one more batch."""


class PartitionIndex:
    """Where each partition is among rows that are sorted by partition."""

    __slots__ = ("_partitions", "_starts", "partitions", "starts")

    def __init__(self, partitions: Numbers, rows: Numbers) -> None:
        self.partitions = narrowed(partitions)
        """The partitions that have rows, ascending."""
        starts = np.zeros(len(rows) + 1, np.uint64)
        rows.cumsum(dtype=np.uint64, out=starts[1:])
        self.starts = narrowed(starts)
        """The first row of each, and then the number of rows."""
        # Views yield Python integers, ten times as fast as the arrays do.
        self._partitions, self._starts = self.partitions.data, self.starts.data

    @property
    def rows(self) -> Numbers:
        """The number of rows of each of :attr:`partitions`."""
        return self.starts[1:] - self.starts[:-1]

    @property
    def size_bytes(self) -> int:
        """The memory of the index."""
        return self.partitions.nbytes + self.starts.nbytes

    def span(self, first: int, stop: int) -> tuple[int, int]:
        """The range of rows of the partitions from ``first`` up to ``stop``."""
        known, starts = self._partitions, self._starts
        return starts[bisect_left(known, first)], starts[bisect_left(known, stop)]

    def numbers(self, first: int, stop: int) -> Numbers:
        """The partition of each row of that range."""
        low, high = bisect_left(self._partitions, first), bisect_left(self._partitions, stop)
        rows = self.starts[low + 1 : high + 1] - self.starts[low:high]
        return self.partitions[low:high].repeat(rows)


class Segment(NamedTuple):
    """At least one row, sorted by partition."""

    batch: pa.RecordBatch
    by_partition: PartitionIndex
    size_bytes: int

    @property
    def partition_bytes(self) -> Numbers:
        """The estimated size of each partition of the index."""
        return self.by_partition.rows * (self.size_bytes / self.batch.num_rows)


class Step(NamedTuple):
    """Rows that are sorted by partition at once."""

    batches: list[pa.RecordBatch]
    numbers: Numbers
    """The partition of each row."""


def narrowed(numbers: Numbers) -> Numbers:
    """Integers in the smallest unsigned type of up to 32 bits that holds them, or as int64."""
    largest = int(numbers.max(initial=0))
    fits = largest < 1 << 32 and (numbers.dtype.kind == "u" or numbers.min(initial=0) >= 0)
    return numbers.astype(np.min_scalar_type(largest) if fits else np.int64)


def segment_of(batch: pa.RecordBatch, numbers: Numbers) -> Segment:
    """Sort ``batch`` by the partition ``numbers`` of its rows. A sorted one is not copied."""
    order = None
    if (numbers[1:] < numbers[:-1]).any():
        numbers = narrowed(numbers)
        order = stable_order(numbers)
        batch = gather_rows(batch, order) if batch.num_columns else batch
    low, high = (numbers[[0, -1]] if order is None else numbers[order[[0, -1]]]).tolist()
    if (high - low) * SEARCHED_ROWS_MIN < len(numbers):
        partitions = np.arange(low, high + 1).astype(numbers.dtype)
        ends = numbers.searchsorted(partitions, "right", order)
    else:
        numbers = numbers if order is None else numbers[order]
        ends = np.append(np.flatnonzero(numbers[1:] != numbers[:-1]) + 1, len(numbers))
        partitions = numbers[ends - 1]
    rows = ends.copy()
    rows[1:] -= ends[:-1]
    return Segment(batch, PartitionIndex(partitions[rows > 0], rows[rows > 0]), size_of(batch))


def segments_of(
    step: Step,
    concatenator: Concatenator,
    convert: Callable[[pa.RecordBatch], pa.RecordBatch] = lambda batch: batch,
) -> Iterator[Segment]:
    """Sort ``step``, into one segment if possible. Its list of batches is emptied to free them."""
    batches, numbers = concatenator.join(step.batches)[::-1], step.numbers
    step.batches.clear()
    while batches:
        rows = len(batches[-1])
        yield segment_of(convert(batches.pop()), numbers[:rows])
        numbers = numbers[rows:]


def totals(partitions: Sequence[Numbers], *values: Sequence[Numbers]) -> list[Numbers]:
    """The distinct ``partitions``, ascending, and for each of ``values`` its sums by partition."""
    distinct, places = np.unique(np.concatenate(partitions), return_inverse=True)
    sums = (np.bincount(places, np.concatenate(weights), len(distinct)) for weights in values)
    return [distinct, *(np.rint(float_sums).astype(np.int64) for float_sums in sums)]


def slices(segments: Iterable[Segment], first: int, stop: int) -> Iterator[Piece]:
    """The rows that each segment has in the partitions from ``first`` up to ``stop``.

    Their sizes are estimates: measuring a slice of a view array reads all its rows.
    """
    for batch, index, size in segments:
        start, end = index.span(first, stop)
        if start < end:
            yield Piece(batch.slice(start, end - start), size * (end - start) // batch.num_rows)


def sized(batches: Iterable[pa.RecordBatch]) -> Iterator[Piece]:
    """Decoded blocks, as :func:`joined` takes them."""
    return (Piece(batch, size_of(batch)) for batch in batches)


def joined(
    pieces: Iterable[Piece], concatenator: Concatenator, bytes_max: int, alone_bytes: float = inf
) -> Iterator[pa.RecordBatch]:
    """Concatenate consecutive batches up to ``bytes_max``.

    One of more than a third of that, or more than ``alone_bytes``, is not copied.
    """
    group: list[pa.RecordBatch] = []
    total = 0
    for batch, own in pieces:
        size = bytes_max if 3 * own > bytes_max or own > alone_bytes else own
        if group and total + size > bytes_max:
            yield from concatenator.join(group)
            group, total = [], 0
        group.append(batch)
        total += size
    yield from concatenator.join(group)


def merged(
    segments: Sequence[Segment], first: int, stop: int, concatenator: Concatenator
) -> Segment | None:
    """The partitions from ``first`` up to ``stop`` as one segment, if they can be concatenated."""
    batch, *others = concatenator.join([piece.rows for piece in slices(segments, first, stop)])
    if others:
        return None
    numbers = [segment.by_partition.numbers(first, stop) for segment in segments]
    return segment_of(batch, np.concatenate(numbers))


def merge_blocks(
    segments: Sequence[Segment], concatenator: Concatenator, block_bytes: int, shared_bytes: int
) -> tuple[PartitionIndex, Iterator[pa.RecordBatch]]:
    """All rows in order of partition, cut into the batches that are stored as blocks.

    A batch has one partition, or about ``shared_bytes`` of neighbours that are too small for a
    batch each.
    """
    indexes = [segment.by_partition for segment in segments]
    partitions, rows, sizes, counts = totals(
        [index.partitions for index in indexes],
        [index.rows for index in indexes],
        [segment.partition_bytes for segment in segments],
        [np.ones(len(index.partitions)) for index in indexes],
    )
    grain = concatenator.grain_bytes
    alone_bytes = max(grain, shared_bytes // 4)
    is_large = sizes >= np.maximum(alone_bytes, grain * counts)
    joined_max = block_bytes * 7 // 8  # or an estimate that is too low would split the block again

    def batches() -> Iterator[pa.RecordBatch]:
        for low, high in _groups(sizes, is_large, GROUP_BYTES):
            group = partitions[low:high].tolist()
            if len(group) > 1 and (
                combined := merged(segments, group[0], group[-1] + 1, concatenator)
            ):
                starts, small = combined.by_partition.starts.tolist(), sizes[low:high]
                for first, stop in _groups(small, small >= alone_bytes, shared_bytes):
                    yield combined.batch.slice(starts[first], starts[stop] - starts[first])
                continue
            for number in group:
                yield from joined(slices(segments, number, number + 1), concatenator, joined_max)

    return PartitionIndex(partitions, rows), batches()


def _groups(sizes: Numbers, alone: Numbers, group_bytes: int) -> Iterator[tuple[int, int]]:
    """Ranges of neighbours of about ``group_bytes``; those marked ``alone`` join none."""
    buckets = (np.cumsum(sizes) - sizes) // group_bytes
    cuts = np.flatnonzero((buckets[1:] != buckets[:-1]) | alone[1:] | alone[:-1]) + 1
    return pairwise([0, *cuts.tolist(), len(sizes)])
