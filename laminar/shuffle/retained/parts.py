"""Splits a read into *parts* of similar size, and groups parts into requests. Pure.

A part is the unit of prefetching. The sizes in the handles determine the parts: small partitions
of one output share a part, and a large partition is split by rows. With parts of 2 MiB::

    partition   0       1       2       3
    size        0.5     0.5     1       4 MiB
    parts       [---------------------] [first half] [second half]
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.segments import Numbers
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.messages import (
    PARTITIONS_MAX,
    PARTS_MAX,
    PartRequest,
    Ranges,
    Selection,
)
from laminar.shuffle.stored.index import BlockRows, Blocks, StoredIndex

PART_BYTES: Final = 2 << 20
"""The smallest size of a part that memory permits. Each part costs a request and several thread
switches, which take as long as copying 1 MiB."""

# The number of full-size parts that a read prefetches.
PARTS_AHEAD_MIN: Final = 2
PARTS_AHEAD_MAX: Final = 4

PART_REDUCTION_MAX: Final = 8
"""With the default budget, the smallest part then has one block."""

PART_TO_HEADER_RATIO_MIN: Final = 8
"""Each part may need all dictionaries of its output, which should stay a small share of it."""

PART_PARTITIONS_MAX: Final = 1024

STORED_PART_BYTES: Final = 16 << 20
"""The size of a part of a stored output, after decompression. Each request is billed."""

Delivery: TypeAlias = tuple[ShuffleOutput, list[BlockSlice]]
"""Fetched rows of one output, not yet decoded."""


@dataclass(slots=True, eq=False)
class Part:
    """Rows of one output that are requested together: a group of partitions, or a piece of one."""

    output: ShuffleOutput
    request: PartRequest
    group_rows: int
    """The row count of the requested partitions, including the rows of their other parts."""
    wanted_rows: range
    """The positions, among ``group_rows``, of the rows that the whole read delivers."""
    is_first: bool
    """Whether no earlier answer has rows of the same partitions."""
    selection: Selection | None = None
    """The holder's answer, once it has arrived."""
    on_whole_answer: Callable[[list[BlockSlice]], object] | None = None
    """Called with all ``group_rows``, including the unwanted ones, if one answer has them."""
    stored_rows: Sequence[BlockRows] = ()
    """For a stored output: the rows of its blocks."""
    decoded_bytes: int = 0
    """For a stored output: the size after decompression, which ``request`` does not include."""

    @classmethod
    def existence_check(cls, output: ShuffleOutput) -> Part:
        """Build a part without rows, which asks whether the holder still has ``output``."""
        request = PartRequest(output._location.id, ranges=[], start=0, stop=0, bytes_max=0)
        return cls(output, request, group_rows=0, wanted_rows=range(0), is_first=True)


@dataclass(slots=True)
class _PartitionGroup:
    """Non-empty partitions of one output: several that fit in a part, or a single larger one."""

    ranges: Ranges
    partitions: int = 0
    rows: int = 0
    size_bytes: int = 0


@dataclass(slots=True)
class _OpenRequest:
    """The parts that are collected for the next request to a holder."""

    parts: list[Part]
    partitions: int = 0
    size_bytes: int = 0


def part_size(prefetch_bytes: int) -> int:
    """Return the target size of the parts of a read that prefetches ``prefetch_bytes``."""
    smallest = max(1, prefetch_bytes // PARTS_AHEAD_MAX)
    largest = prefetch_bytes // PARTS_AHEAD_MIN
    return max(smallest, min(PART_BYTES, largest))


def part_size_among(open_reads: int, prefetch_bytes: int, outputs: Sequence[ShuffleOutput]) -> int:
    """Reduce :func:`part_size`, because each open read may hold a part whatever the budget."""
    usual, share = part_size(prefetch_bytes), prefetch_bytes // open_reads
    if share >= usual:
        return usual
    header_bytes = max((output._location.header_bytes for output in outputs), default=0)
    smallest = max(1, usual // PART_REDUCTION_MAX, PART_TO_HEADER_RATIO_MIN * header_bytes)
    return min(usual, max(share, smallest))


def split_into_parts(
    outputs: Sequence[ShuffleOutput], partitions: Numbers | None, rows: range, part_bytes: int
) -> Iterator[Part]:
    """Yield the parts of a read in the order of delivery, for the rows at positions ``rows``."""
    position = 0
    for output in outputs:
        if output._index is not None:
            numbers, row_counts, _ = output._partition_stats(partitions)
            wanted_rows = range(rows.start - position, rows.stop - position)
            yield from _stored_parts(output, output._index, numbers, wanted_rows)
            position += int(row_counts.sum())
            continue
        # Each part is sent with its dictionaries, so it should not be smaller than any block.
        target_bytes = max(part_bytes, output._location.largest_bytes)
        for group in _group_partitions(output, partitions, target_bytes):
            start = max(0, rows.start - position)
            stop = min(group.rows, rows.stop - position)
            position += group.rows
            if start < stop:
                yield from _split_group(output, group, range(start, stop), target_bytes)


def _stored_parts(
    output: ShuffleOutput, index: StoredIndex, partitions: Numbers, wanted_rows: range
) -> Iterator[Part]:
    """Divide the wanted rows of a stored output. Its index tells the exact blocks."""
    table = index.blocks
    collected: list[BlockRows] = []
    blocks: set[int] = set()
    decoded_bytes = position = 0
    for block, start, stop in index.rows_of(partitions):
        shift = start - position  # from a position in the read to a row of the block
        position += stop - start
        rows = range(max(start, wanted_rows.start + shift), min(stop, wanted_rows.stop + shift))
        if not rows:
            continue
        if block not in blocks:
            if decoded_bytes >= STORED_PART_BYTES:
                yield _stored_part(output, table, collected, blocks)
                collected, blocks, decoded_bytes = [], set(), 0
            # The first header does not count, because a smaller part would need it too.
            header = table.headers.item(block) - 1
            if header >= 0 and header not in blocks:
                decoded_bytes += table.size_bytes.item(header) if blocks else 0
                blocks.add(header)
            blocks.add(block)
            decoded_bytes += table.size_bytes.item(block)
        collected.append(BlockRows(block, rows.start, rows.stop))
    if collected:
        yield _stored_part(output, table, collected, blocks)


def _stored_part(
    output: ShuffleOutput, table: Blocks, stored_rows: list[BlockRows], blocks: set[int]
) -> Part:
    rows = sum(stop - start for _, start, stop in stored_rows)
    stored_bytes = sum(map(table.stored_bytes.item, blocks))
    request = PartRequest(output._location.id, [], 0, rows, stored_bytes)
    decoded_bytes = sum(map(table.size_bytes.item, blocks))
    part = Part(output, request, rows, range(rows), is_first=True)
    part.stored_rows, part.decoded_bytes = stored_rows, decoded_bytes
    return part


def _group_partitions(
    output: ShuffleOutput, wanted: Numbers | None, target_bytes: int
) -> Iterator[_PartitionGroup]:
    group = _PartitionGroup([])
    for partition, rows, size in _non_empty_partitions(output, wanted):
        is_full = group.size_bytes + size > target_bytes or group.partitions == PART_PARTITIONS_MAX
        if is_full and group.ranges:
            yield group
            group = _PartitionGroup([])
        first = partition
        if group.ranges and group.ranges[-1][1] == partition:  # extend the adjacent range
            first, _ = group.ranges.pop()
        group.ranges.append((first, partition + 1))
        group.partitions += 1
        group.rows += rows
        group.size_bytes += size
    if group.ranges:
        yield group


def _non_empty_partitions(
    output: ShuffleOutput, wanted: Numbers | None
) -> Iterable[tuple[int, int, int]]:
    """Return the number, the row count and the size of each wanted partition that has rows."""
    if wanted is not None and len(wanted) == 1 and output._selected is None:
        partition = wanted.item()  # the usual read; arrays would cost ten times as much
        rows = output._rows.item(partition)
        return [(partition, rows, output._sizes.item(partition))] if rows else []
    stats = output._partition_stats(wanted)
    (non_empty,) = stats[1].nonzero()
    partitions, row_counts, sizes = (values[non_empty].tolist() for values in stats)
    return zip(partitions, row_counts, sizes, strict=True)


def _split_group(
    output: ShuffleOutput, group: _PartitionGroup, wanted_rows: range, target_bytes: int
) -> Iterator[Part]:
    """Divide the wanted rows of ``group`` evenly into parts of about ``target_bytes``."""
    location = output._location
    wanted_bytes = group.size_bytes * len(wanted_rows) // group.rows
    part_count = max(1, round(wanted_bytes / target_bytes))
    part_count = min(part_count, len(wanted_rows))

    # A response also contains dictionaries, and rows of other partitions that share its blocks.
    header_bytes = min(location.header_bytes, target_bytes)
    shared_bytes = min(len(group.ranges) * location.shared_bytes, target_bytes)
    bytes_max = min(wanted_bytes // part_count + shared_bytes + header_bytes, location.stored_bytes)

    # A holder sends the slices that begin in the requested rows, so start one block earlier.
    estimated_block_rows = group.rows * location.largest_bytes // max(1, group.size_bytes)
    start = max(0, wanted_rows.start - estimated_block_rows)
    for index in range(part_count):
        stop = wanted_rows.start + len(wanted_rows) * (index + 1) // part_count
        request = PartRequest(location.id, group.ranges, start, stop, bytes_max)
        yield Part(output, request, group.rows, wanted_rows, is_first=index == 0)
        start = stop


def group_into_requests(parts: Iterable[Part], request_bytes: int) -> list[list[Part]]:
    """Group ``parts`` by holder, into requests of about ``request_bytes`` within the limits."""
    requests: list[list[Part]] = []
    open_by_holder: dict[str, _OpenRequest] = {}
    for part in parts:
        holder = part.output.node
        partitions = part.request.partitions
        request = open_by_holder.get(holder)
        if (
            request is None
            or request.size_bytes >= request_bytes
            or len(request.parts) == PARTS_MAX
            or request.partitions + partitions > PARTITIONS_MAX
        ):
            request = _OpenRequest([])
            open_by_holder[holder] = request
            requests.append(request.parts)
        request.parts.append(part)
        request.partitions += partitions
        request.size_bytes += part.request.bytes_max
    return requests
