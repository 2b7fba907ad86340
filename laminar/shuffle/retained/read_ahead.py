"""Reads small partitions ahead for a caller that reads one partition after another. Pure.

A read has a fixed cost on both nodes, which exceeds that of a few hundred KiB of rows. If reads of
the same outputs advance by a constant *stride*, one of them is therefore widened to the partitions
that would follow. The next reads take those rows without a request::

    partition read    0    4    8        12    16            20    24    28
    fetched           0    4    8, 12          16, 20, 24                28, 32, 36, 40, 44

Invariant: a read gets the same rows either way, because outputs never change. The bytes that a
sequence has fetched ahead, and that no read has taken, are at most half of the bytes that its reads
have asked for, in any order. Its rows are kept only while its reads continue.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import numpy as np

from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.segments import Numbers
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.messages import PartRequest
from laminar.shuffle.retained.parts import Delivery, Part

SEQUENCES_MAX: Final = 4
"""The number of sequences that are followed, as a join alternates between its inputs."""

PARTITIONS_AHEAD_MAX: Final = 64

OVERLAP_PAUSE_READS: Final = 12
"""A read that begins before its window has arrived wastes it. Reads of several threads usually do,
so a sequence then pauses for this many reads."""


@dataclass(slots=True)
class _Window:
    """The partitions that one widened read fetches for later reads."""

    size_bytes: int
    missing_outputs: int
    """The number of outputs whose rows have not arrived."""
    rows: dict[int, list[Delivery]]
    """The rows of each partition, in the order of the outputs."""

    @property
    def reserved_bytes(self) -> int:
        """The window's size, or 0 once all its rows are taken."""
        return self.size_bytes if self.rows else 0

    def add(self, output: ShuffleOutput, slices: list[BlockSlice], row_counts: list[int]) -> None:
        """Divide ``slices`` among the partitions. The first row count is the widened read's own."""
        _, *groups = _cut(slices, row_counts)
        for deliveries, group in zip(self.rows.values(), groups, strict=True):
            if group:
                deliveries.append((output, group))
        self.missing_outputs -= 1


@dataclass(slots=True)
class _Sequence:
    """The reads of single partitions of one list of outputs."""

    last_partition: int
    stride: int = 0
    steps: int = 0
    """How many reads in a row have advanced by ``stride``."""
    asked_bytes: int = 0
    """The size of the partitions that were read."""
    untaken_bytes: int = 0
    """The size of the partitions that were fetched ahead, and that no read has taken."""
    paused_reads: int = 0
    """How many further reads are not widened."""
    is_idle: bool = False
    window: _Window = field(default_factory=lambda: _Window(0, 0, {}))


class ReadAhead:
    """The sequences of a node's reads, which together keep up to ``bytes_max``.

    One thread at a time may call :meth:`plan`, and any thread the other methods.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._sequences: dict[tuple[bytes, ...], _Sequence] = {}
        """The sequences by the ids of their outputs, oldest first. A change replaces the dict."""

    @property
    def reserved_bytes(self) -> int:
        """The size of the rows that may be kept for later reads."""
        return sum([sequence.window.reserved_bytes for sequence in self._sequences.values()])

    def plan(
        self, outputs: Sequence[ShuffleOutput], partition: int, free_bytes: Callable[[], int]
    ) -> tuple[list[Delivery] | None, list[Part] | None]:
        """Record a read. Return its rows if they are here, or else its parts if it is widened.

        ``free_bytes`` returns the part of the node's budget that no read and no window uses.
        """
        if any(output._selected is not None or output._index for output in outputs):
            return None, None
        key = tuple([output._location.id for output in outputs])
        sequence = self._sequences.get(key)
        if sequence is None:
            sequence = _Sequence(partition)
            newest = list(self._sequences.items())[1 - SEQUENCES_MAX :]
            self._sequences = dict([*newest, (key, sequence)])

        size_bytes = partition_bytes(outputs, partition)
        sequence.asked_bytes += size_bytes
        stride = partition - sequence.last_partition
        if stride == 0:  # the first read, or an engine scans a reader twice
            return None, None
        sequence.steps = sequence.steps + 1 if stride == sequence.stride else 1
        sequence.last_partition, sequence.stride, sequence.is_idle = partition, stride, False
        window = sequence.window
        if window.missing_outputs and partition in window.rows:
            sequence.window, sequence.paused_reads = _Window(0, 0, {}), OVERLAP_PAUSE_READS
        elif rows := window.rows.pop(partition, None):
            sequence.untaken_bytes -= size_bytes
            return rows, None
        if sequence.paused_reads:
            sequence.paused_reads, sequence.steps = sequence.paused_reads - 1, 0
        if sequence.steps < 2 or stride < 0:
            return None, None
        return None, self._widen(sequence, outputs, self._room_for(sequence, free_bytes()))

    def _widen(
        self, sequence: _Sequence, outputs: Sequence[ShuffleOutput], window_bytes_max: int
    ) -> list[Part] | None:
        """Replace the window of ``sequence``, if another partition fits, and return its parts."""
        ahead_bytes_max = sequence.asked_bytes // 2 - sequence.untaken_bytes
        if ahead_bytes_max <= 0:
            return None
        partition = sequence.last_partition
        count = min(sequence.steps, PARTITIONS_AHEAD_MAX)
        stop = min(partition + count * sequence.stride, outputs[0].partitions)
        partitions = np.arange(partition, stop, sequence.stride)
        sizes = []
        own_bytes = 0
        for output in outputs:
            # An output without rows of this partition must not fail the read if it is lost.
            if not output._rows[partition]:
                return None
            sizes.append(_response_sizes(output, partitions, sequence.stride))
            own_bytes += int(sizes[-1][0])
            if 2 * own_bytes > window_bytes_max:
                return None
        total_sizes = np.sum(sizes, axis=0)
        later_sizes = [output._sizes[partitions[1:]] for output in outputs]
        ahead_sizes = np.sum(later_sizes, axis=0, dtype=np.int64).cumsum()
        count = min(
            int(total_sizes.searchsorted(window_bytes_max, "right")),
            int(ahead_sizes.searchsorted(ahead_bytes_max, "right")) + 1,
        )
        if count < 2:
            return None

        numbers = partitions[:count].tolist()
        later_rows: dict[int, list[Delivery]] = {number: [] for number in numbers[1:]}
        sequence.window = window = _Window(int(total_sizes[count - 1]), len(outputs), later_rows)
        sequence.untaken_bytes += int(ahead_sizes[count - 2])
        return [
            _widened_part(output, numbers, int(output_sizes[count - 1]), window)
            for output, output_sizes in zip(outputs, sizes, strict=True)
        ]

    def _room_for(self, sequence: _Sequence, free_bytes: int) -> int:
        """The next window size of ``sequence``: an equal share, at most half, if free."""
        share_bytes = self._bytes_max // max(2, len(self._sequences))
        replaced_bytes = sequence.window.reserved_bytes
        others_bytes = self.reserved_bytes - replaced_bytes
        # Until its rows arrive, a window also counts as the parts of its read.
        return min(share_bytes, self._bytes_max - others_bytes, (free_bytes + replaced_bytes) // 2)

    def expire(self) -> None:
        """Forget the sequences without a read since the previous call, and free their rows."""
        active = {key: known for key, known in self._sequences.items() if not known.is_idle}
        for sequence in active.values():
            sequence.is_idle = True
        self._sequences = active

    def clear(self) -> None:
        """Forget all sequences."""
        self._sequences = {}


def partition_bytes(outputs: Sequence[ShuffleOutput], partition: int) -> int:
    """Return the size of ``partition`` in ``outputs``, whose handles describe all partitions."""
    return sum([output._sizes.item(partition) for output in outputs])


def _response_sizes(output: ShuffleOutput, partitions: Numbers, stride: int) -> Numbers:
    """Estimate the size of a response for each prefix of ``partitions``."""
    location = output._location
    gaps = np.arange(1, len(partitions) + 1) if stride > 1 else 1
    own_sizes = np.cumsum(output._sizes[partitions], dtype=np.int64)
    sizes: Numbers = own_sizes + gaps * location.shared_bytes + location.header_bytes
    return np.minimum(sizes, location.stored_bytes)


def _widened_part(
    output: ShuffleOutput, partitions: list[int], size_bytes: int, window: _Window
) -> Part:
    """Build a part that requests ``partitions``, delivers the first, and keeps the others."""
    row_counts = output._rows[partitions].tolist()
    rows = sum(row_counts)
    ranges = [(partition, partition + 1) for partition in partitions]
    request = PartRequest(output._location.id, ranges, 0, rows, size_bytes)
    keep = partial(window.add, output, row_counts=row_counts)
    return Part(output, request, rows, range(row_counts[0]), is_first=True, on_whole_answer=keep)


def _cut(slices: list[BlockSlice], row_counts: list[int]) -> list[list[BlockSlice]]:
    """Cut ``slices`` into consecutive groups with ``row_counts``, which cover all their rows."""
    groups = []
    remaining = slices[::-1]
    for row_count in row_counts:
        group = []
        missing = row_count
        while missing:
            block_slice = remaining.pop()
            stop = block_slice.start + missing
            if stop < block_slice.stop:
                remaining.append(block_slice._replace(start=stop))
                block_slice = block_slice._replace(stop=stop)
            group.append(block_slice)
            missing -= block_slice.stop - block_slice.start
        groups.append(group)
    return groups
