"""Splits a read into *parts* of similar size, and groups parts into requests. Pure.

A part is the unit of prefetching. The sizes in the handles determine the parts: small partitions
of neighbouring outputs on one holder share a part, and a large partition is split by rows. With
parts of 2 MiB::

    partition   0       1       2       3
    size        0.5     0.5     1       4 MiB
    parts       [---------------------] [first half] [second half]
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeAlias

from laminar.arrow.buffer.segments import Numbers
from laminar.errors import LaminarError
from laminar.shuffle.fetch.call import Holder
from laminar.shuffle.fetch.messages import PARTITIONS_MAX, PIECES_MAX, Piece, Ranges, without_rows
from laminar.shuffle.retained.decoder import Rows, Source
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.stored.index import BlockRows, StoredIndex

PARTS_AHEAD: Final = 4
"""The number of full-size parts that a read prefetches."""

HALVINGS_MAX: Final = 3
"""With the default budget, the smallest part then has one block."""

PART_TO_HEADER_RATIO_MIN: Final = 8
"""Each part may need all dictionaries of its output, which should stay a small share of it."""

PART_PARTITIONS_MAX: Final = 1024

STORED_PART_BYTES: Final = 16 << 20
"""The size of a part of a stored output, after decompression. Each request is billed."""

Losses: TypeAlias = dict[bytes | Holder, str]
"""Why the output with this id, or all outputs of this process or holder, cannot be read."""


class Consumer(Protocol):
    """What waits for parts."""

    failure: LaminarError | None

    def notice(self, part: Part) -> None:
        """Take note of the answer to ``part``, in any thread."""


@dataclass(slots=True, eq=False)
class Part:
    """Consecutive rows of a read that come from one source.

    The source calls :meth:`resolve` or :meth:`fail`, in any thread. All else belongs to the read.
    """

    outputs: list[ShuffleOutput]
    pieces: list[Piece]
    """The rows that are missing; none if they come from a shared read."""
    rows: int = 0
    """Their number."""
    size_bytes: int = 0
    partitions: int = 0
    stored_rows: Sequence[BlockRows] = ()
    """For a stored output: the rows of its blocks."""
    read: Callable[[], Consumer | None] | None = None
    """A weak reference; ``None`` for a part that is fetched ahead of its read."""
    is_requested: bool = False
    fetch: Any = None
    """The pending fetch, if the consumer's thread has sent it."""
    answer: list[Rows] | None = None
    """The rows that have arrived, and are not yet delivered."""
    lost: Losses = field(default_factory=dict)
    error: LaminarError | None = None

    @classmethod
    def existence_check(cls, output: ShuffleOutput) -> Part:
        """Build a part without rows, which asks whether ``output`` still exists."""
        return cls([output], [(output._location.id, [], 0, 0)])

    def is_wanted(self) -> bool:
        """Return whether a read may still need the answer."""
        return self.read is None or ((read := self.read()) is not None and read.failure is None)

    def resolve(self, answer: list[Rows], rows: int, lost: Mapping[Any, str]) -> None:
        """Record the first ``rows`` of the missing ones, and what the source has ``lost``."""
        self.rows, self.fetch = self.rows - rows, None
        if self.rows and rows:
            self.pieces = without_rows(self.pieces, rows)
        if lost:  # a request also has the parts of other reads
            own = {self.outputs[0]._holder, *(piece[0] for piece in self.pieces)}
            self.lost = {key: reason for key, reason in lost.items() if key in own}
        self.answer = answer
        self._notify()

    def lose(self, processes: Losses) -> bool:
        """Record a loss if missing rows were in one of these dead ``processes``, and return so."""
        tokens = [piece[0][:8] for piece in self.pieces if self.rows and self.outputs[0].node]
        lost: Losses = {token: processes[token] for token in tokens if token in processes}
        if lost:
            self.lost = lost
            self._notify()
        return bool(lost)

    def fail(self, error: LaminarError) -> None:
        """Record an error that writing the outputs again would not repair."""
        self.error, self.fetch = error, None
        self._notify()

    def _notify(self) -> None:
        if self.read is not None and (read := self.read()) is not None:
            read.notice(self)


@dataclass(slots=True)
class PartSize:
    """The size of a read's next part."""

    usual_bytes: int
    halvings: int = 0
    """Set while the node's reads exceed their budget, because each may still have a part."""

    def of(self, output: ShuffleOutput) -> int:
        """Return the size for ``output``. A part comes with dictionaries, and has a whole block."""
        location, size = output._location, self.usual_bytes
        if self.halvings:
            smallest = min(size, PART_TO_HEADER_RATIO_MIN * location.header_bytes)
            size = max(size >> min(self.halvings, HALVINGS_MAX), smallest)
        return max(1, size, location.largest_bytes)


def split_into_parts(
    outputs: Sequence[ShuffleOutput],
    partitions: Numbers | None,
    rows: range,
    size: PartSize,
    source_of: Source,
) -> Iterator[Part]:
    """Yield the parts of a read in the order of delivery, for the rows at positions ``rows``."""
    start, stop = rows.start, rows.stop  # relative to the next group of partitions
    single = partitions.item() if partitions is not None and len(partitions) == 1 else None
    part, part_source = Part([], []), None
    for output in outputs:
        location = output._location
        if output._index is not None:
            if part.rows:
                yield part
                part = Part([], [])
            numbers, row_counts, _ = output._partition_stats(partitions)
            yield from _stored_parts(output, output._index, numbers, range(start, stop), size)
            start, stop = start - int(row_counts.sum()), stop - int(row_counts.sum())
            continue
        target_bytes, source = size.of(output), source_of(output)
        if single is not None and output._selected is None:  # the usual read, without arrays
            groups: Iterable[tuple[Ranges, int, int, int]] = (
                ([(single, single + 1)], 1, output._rows.item(single), output._sizes.item(single)),
            )
        else:
            groups = _groups(output, partitions, target_bytes)
        for ranges, count, group_rows, group_bytes in groups:
            first, end = max(0, start), min(group_rows, stop)
            start, stop = start - group_rows, stop - group_rows
            while first < end:
                # Equal shares, so that no small part remains.
                left_bytes = group_bytes * (end - first) // group_rows
                shares = max(1, round(left_bytes / target_bytes))
                piece_rows, piece_bytes = -(-(end - first) // shares), left_bytes // shares
                if location.header_bytes or location.shared_bytes:
                    piece_bytes = _with_overhead(output, piece_bytes, len(ranges), target_bytes)
                if part.rows and (
                    part.size_bytes + piece_bytes > target_bytes
                    or part.partitions + count > PART_PARTITIONS_MAX
                    or part_source != source
                ):
                    yield part
                    part, target_bytes = Part([], []), size.of(output)
                    continue
                part_source = source
                part.outputs.append(output)
                part.pieces.append((location.id, ranges, first, first + piece_rows))
                part.rows += piece_rows
                part.size_bytes += piece_bytes
                part.partitions += count
                first += piece_rows
    if part.rows:
        yield part


def _with_overhead(output: ShuffleOutput, size_bytes: int, ranges: int, bytes_max: int) -> int:
    """A response also has dictionaries, and rows of other partitions that share its blocks."""
    location = output._location
    size_bytes += min(location.header_bytes, bytes_max)
    size_bytes += min(ranges * location.shared_bytes, bytes_max)
    return min(size_bytes, location.stored_bytes)


def _groups(
    output: ShuffleOutput, wanted: Numbers | None, target_bytes: int
) -> Iterator[tuple[Ranges, int, int, int]]:
    """Yield non-empty partitions, with their number, rows and bytes: small ones, or one large."""
    stats = output._partition_stats(wanted)
    (non_empty,) = stats[1].nonzero()
    ranges: Ranges = []
    count = group_rows = group_bytes = 0
    for partition, rows, size in zip(*(each[non_empty].tolist() for each in stats), strict=True):
        if ranges and (group_bytes + size > target_bytes or count == PART_PARTITIONS_MAX):
            yield ranges, count, group_rows, group_bytes
            ranges, count, group_rows, group_bytes = [], 0, 0, 0
        first = ranges.pop()[0] if ranges and ranges[-1][1] == partition else partition
        ranges.append((first, partition + 1))
        count, group_rows, group_bytes = count + 1, group_rows + rows, group_bytes + size
    if ranges:
        yield ranges, count, group_rows, group_bytes


def _stored_parts(
    output: ShuffleOutput, index: StoredIndex, partitions: Numbers, wanted: range, size: PartSize
) -> Iterator[Part]:
    """Divide the wanted rows of a stored output. Its index tells the exact blocks."""
    table = index.blocks
    collected: list[BlockRows] = []
    blocks: set[int] = set()
    decoded_bytes = position = 0

    def part() -> Part:
        rows = sum(stop - start for _, start, stop in collected)
        stored_bytes = sum(map(table.stored_bytes.item, blocks))
        pieces: list[Piece] = [(output._location.id, [], 0, rows)]
        return Part([output], pieces, rows, stored_bytes, stored_rows=collected)

    for block, start, stop in index.rows_of(partitions):
        shift = start - position  # from a position in the read to a row of the block
        position += stop - start
        rows = range(max(start, wanted.start + shift), min(stop, wanted.stop + shift))
        if not rows:
            continue
        if block not in blocks:
            if collected and decoded_bytes >= STORED_PART_BYTES >> size.halvings:
                yield part()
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
        yield part()


def group_into_requests(
    parts: Iterable[Part], request_bytes: int, source_of: Source
) -> list[list[Part]]:
    """Group ``parts`` by source, into requests of about ``request_bytes`` within the limits."""
    requests: list[list[Part]] = []
    latest: dict[Hashable, tuple[list[Part], int, int, int]] = {}
    for part in parts:
        source = source_of(part.outputs[0])
        request, size, pieces, partitions = latest.get(source) or ([], 0, 0, 0)
        size, pieces = size + part.size_bytes, pieces + len(part.pieces)
        partitions += part.partitions
        if (
            not request
            or size > request_bytes
            or pieces > PIECES_MAX
            or partitions > PARTITIONS_MAX
        ):
            requests.append(request := [])
            size, pieces, partitions = part.size_bytes, len(part.pieces), part.partitions
        request.append(part)
        latest[source] = request, size, pieces, partitions
    return requests
