"""The plan of one read: which parts to request, and which to deliver. Pure.

Invariant: parts are delivered in the order of the handles, then of the partitions, then of writing.
Each begins at the row where the last one ended, and together they have the rows that the handles
state. Otherwise the output counts as lost.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, TypeAlias

from msgspec.structs import replace

from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.segments import Numbers
from laminar.errors import NAMED_MAX, OutputLostError
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.messages import PARTITIONS_MAX, PARTS_MAX, PartRequest, Selection

Delivery: TypeAlias = tuple[ShuffleOutput, list[BlockSlice]]

PART_BYTES: Final = 2 << 20
"""Each part costs a request and several thread switches, which take as long as copying 1 MiB."""

PARTS_AHEAD_MIN, PARTS_AHEAD_MAX = 2, 8
"""How many parts of full size a read prefetches."""

PART_PARTITIONS_MAX: Final = 1024

ALL_ROWS: Final = range(sys.maxsize)


def part_size(ahead_bytes: int) -> int:
    """The size of the parts of a read that prefetches ``ahead_bytes``."""
    return max(1, ahead_bytes // PARTS_AHEAD_MAX, min(PART_BYTES, ahead_bytes // PARTS_AHEAD_MIN))


class Part:
    """A share of one output that is requested at once."""

    __slots__ = ("is_first", "output", "request", "rows", "selection", "wanted")

    def __init__(
        self,
        output: ShuffleOutput,
        request: PartRequest,
        rows: int,
        wanted: range,
        *,
        is_first: bool,
    ) -> None:
        self.output, self.request = output, request
        self.rows = rows
        """The rows of its partitions; a large partition has several parts."""
        self.wanted = wanted
        """Which of those rows the read delivers."""
        self.is_first = is_first
        """Whether no earlier answer has rows of the same partitions."""
        self.selection: Selection | None = None


class ReadPlan:
    """A read of the ``wanted`` partitions of ``outputs``, which prefetches ``ahead_bytes``.

    With ``rows``, it delivers only the rows at these positions.
    """

    def __init__(
        self,
        outputs: Sequence[ShuffleOutput],
        wanted: Numbers | None,
        ahead_bytes: int,
        rows: range = ALL_ROWS,
    ) -> None:
        self.outputs = outputs
        self.reserved_bytes = 0
        """The size of the parts that are requested and not yet delivered."""
        self.lost: dict[ShuffleOutput, str] = {}
        self._ahead_bytes = ahead_bytes
        self._part_bytes = part_bytes = part_size(ahead_bytes)
        self._later = _parts(outputs, wanted, rows, part_bytes)
        self._next = next(self._later, None)
        self._requested: deque[Part] = deque()
        self._again: list[Part] = []
        self._position = 0

    @property
    def done(self) -> bool:
        """Whether every row was delivered."""
        return self._next is None and not self._requested and not self.lost

    @property
    def is_idle(self) -> bool:
        """Whether the next part has yet to be requested."""
        return not self._requested or bool(self._again)

    def awaited(self) -> ShuffleOutput | None:
        """The output whose rows come next, if they are requested."""
        return self._requested[0].output if self._requested else None

    def to_request(self, free_bytes: int, *, needed: bool = False) -> list[Part]:
        """The next parts, within ``free_bytes``; beyond them, the one that is ``needed`` now."""
        parts, self._again = self._again, []
        free_bytes = min(free_bytes, self._ahead_bytes - self.reserved_bytes)
        if self.lost or 2 * free_bytes < self.reserved_bytes > 0:
            return parts  # wait for more room, so that a request has many small parts
        while (part := self._next) and (
            part.request.bytes_max <= free_bytes or (needed and self.is_idle)
        ):
            free_bytes -= part.request.bytes_max
            self.reserved_bytes += part.request.bytes_max
            self._requested.append(part)
            parts.append(part)
            self._next = next(self._later, None)
        return parts

    def checks(self) -> list[Part]:
        """Parts that ask whether the outputs exist that are not known to be lost."""
        others = (output for output in self.outputs if output not in self.lost)
        return [
            Part(output, PartRequest(output._location.id, [], 0, 0, 0), 0, range(0), is_first=True)
            for output in others
        ]

    def resolve(self, part: Part, selection: Selection) -> None:
        """Record the holder's answer."""
        part.selection = selection
        if selection.lost:
            self.lost.setdefault(part.output, selection.lost)

    def take(self) -> list[Delivery]:
        """The next rows, if they have arrived: about one part of full size."""
        taken: list[Delivery] = []
        size = 0
        while self._requested and not self.lost and size < self._part_bytes:
            part = self._requested[0]
            if (selection := part.selection) is None:
                break
            if _begins_late(part, selection):
                self._repeat(part, part.request.start // 2)
                break
            if not self._advance(part, selection):
                break
            size += part.request.bytes_max
            taken.append((part.output, _wanted_slices(part, selection)))
            if selection.complete:
                self.reserved_bytes -= self._requested.popleft().request.bytes_max
            else:
                part.is_first = False
                self._repeat(part, self._position)
        return taken

    def _repeat(self, part: Part, start: int) -> None:
        part.request, part.selection = replace(part.request, start=start), None
        self._again.append(part)

    def _advance(self, part: Part, selection: Selection) -> bool:
        """Count the rows of ``selection``; return whether they are the expected ones."""
        position = self._position
        if part.is_first:
            position = selection.position if part.request.start else 0
        self._position = position + sum(each.stop - each.start for each in selection.slices)
        follows = selection.position == position if selection.slices else selection.complete
        least = part.request.stop if selection.complete else 0
        if not follows or not least <= self._position <= part.rows:
            self.lost[part.output] = "its holder has other rows than its handle states"
        return not self.lost

    def release(self) -> None:
        """Drop what was prefetched; the plan must not be used again."""
        self._requested.clear()
        self._again.clear()
        self.reserved_bytes = 0

    def error(self) -> OutputLostError:
        """The error that names the lost outputs."""
        return lost_error(self.outputs, self.lost)


def lost_error(
    outputs: Sequence[ShuffleOutput], causes: Mapping[ShuffleOutput, str]
) -> OutputLostError:
    """The error for those of ``outputs`` that have a cause."""
    lost = [output for output in dict.fromkeys(outputs) if output in causes]
    by_cause: dict[tuple[str, str], list[ShuffleOutput]] = {}
    for output in lost:
        by_cause.setdefault((output.node, causes[output]), []).append(output)
    named = []
    for (_, cause), (first, *more) in list(by_cause.items())[:NAMED_MAX]:
        others = f" and {len(more):,} more there" if more else ""
        owned = f" (owned by {first.owner})" if first.owner else ""
        named.append(f"{first}{owned}{others}: {cause}")
    remedy = "this error's `outputs`"
    if not all(isinstance(output._origin, bytes) for output in lost):
        remedy = f"the `sources` of {remedy}"
    holders = {output.node for output in lost}
    return OutputLostError(
        f"lost {len(lost):,} of {len(outputs):,} outputs ({'; '.join(named)}). Write {remedy} "
        "again, and repeat the read with their new handles",
        outputs=lost,
        peer=holders.pop() if len(holders) == 1 else "",
    )


def _begins_late(part: Part, selection: Selection) -> bool:
    """Whether the first wanted row is in a block that begins before the requested rows."""
    if not part.is_first or not part.request.start:
        return False
    return not selection.slices or selection.position > part.wanted.start


def _wanted_slices(part: Part, selection: Selection) -> list[BlockSlice]:
    if len(part.wanted) == part.rows:
        return selection.slices
    slices, position = [], selection.position
    for found in selection.slices:
        shift = found.start - position
        start = max(found.start, part.wanted.start + shift)
        stop = min(found.stop, part.wanted.stop + shift)
        if start < stop:
            slices.append(found._replace(start=start, stop=stop))
        position += found.stop - found.start
    return slices


def _parts(
    outputs: Sequence[ShuffleOutput], partitions: Numbers | None, window: range, part_bytes: int
) -> Iterator[Part]:
    """Small partitions share a part, and a large one is cut by rows."""
    position = 0
    for output in outputs:
        location = output._location
        # Every part brings its dictionaries along.
        own_bytes = max(part_bytes, location.largest_bytes)
        header_bytes = min(location.header_bytes, own_bytes)
        for ranges, rows, size in _groups(output, partitions, own_bytes):
            wanted = range(max(0, window.start - position), min(rows, window.stop - position))
            position += rows
            if not wanted:
                continue
            wanted_bytes = size * len(wanted) // rows
            count = min(len(wanted), max(1, round(wanted_bytes / own_bytes)))
            shared = min(len(ranges) * location.shared_bytes, own_bytes)
            bytes_max = min(wanted_bytes // count + shared + header_bytes, location.stored_bytes)
            # A holder sends the slices that begin in the requested rows, so start a block earlier.
            start = max(0, wanted.start - rows * location.largest_bytes // max(1, size))
            for number in range(count):
                stop = wanted.start + len(wanted) * (number + 1) // count
                request = PartRequest(location.id, ranges, start, stop, bytes_max)
                yield Part(output, request, rows, wanted, is_first=number == 0)
                start = stop


def _groups(
    output: ShuffleOutput, wanted: Numbers | None, part_bytes: int
) -> Iterator[tuple[list[tuple[int, int]], int, int]]:
    """Ranges of the partitions that have rows, with the rows and bytes of each group of them."""
    ranges: list[tuple[int, int]] = []
    total_rows = total_bytes = count = 0
    columns = output._of(wanted)
    (filled,) = columns[1].nonzero()
    for number, rows, size in zip(*(column[filled].tolist() for column in columns), strict=True):
        if ranges and (total_bytes + size > part_bytes or count == PART_PARTITIONS_MAX):
            yield ranges, total_rows, total_bytes
            ranges, total_rows, total_bytes, count = [], 0, 0, 0
        first = ranges.pop()[0] if ranges and ranges[-1][1] == number else number
        ranges.append((first, number + 1))
        total_rows, total_bytes, count = total_rows + rows, total_bytes + size, count + 1
    if ranges:
        yield ranges, total_rows, total_bytes


def requests_of(parts: Iterable[Part], request_bytes: int) -> list[list[Part]]:
    """``parts`` in groups that have one holder and fit one request."""
    groups: list[list[Part]] = []
    open_groups: dict[str, tuple[list[Part], int, int]] = {}
    for part in parts:
        group, size, partitions = open_groups.get(part.output.node, ([], 0, 0))
        added = part.request.partitions
        if size >= request_bytes or len(group) == PARTS_MAX or partitions + added > PARTITIONS_MAX:
            group, size, partitions = [], 0, 0
        if not group:
            groups.append(group)
        group.append(part)
        open_groups[part.output.node] = group, size + part.request.bytes_max, partitions + added
    return groups
