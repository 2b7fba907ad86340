"""Reads small partitions ahead for a caller that reads one partition after another. Pure.

A request has a fixed cost on both nodes, which exceeds that of a few hundred KiB of rows. If reads
of the same outputs advance by a constant *stride*, one of them therefore also requests the parts of
the reads that would follow. Those take their parts without a request::

    partition read    0    4    8        12    16            20    24    28
    fetched           0    4    8, 12          16, 20, 24                28, 32, 36, 40, 44

Invariant: a read gets the same rows either way, because outputs never change. The bytes that a
sequence has fetched ahead, and that no read has taken, are at most half of the bytes that its reads
have asked for, in any order. Its rows are kept only while its reads continue.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.parts import Part

SEQUENCES_MAX: Final = 4
"""The number of sequences that are followed, as a join alternates between its inputs."""

PARTITIONS_AHEAD_MAX: Final = 64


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
    is_idle: bool = False
    window: dict[int, list[Part]] = field(default_factory=dict)
    """The parts of each partition that is fetched ahead."""
    window_bytes: int = 0
    """Their size at first, because they share their memory."""

    @property
    def reserved_bytes(self) -> int:
        """The window's size, or 0 once all its parts are taken."""
        return self.window_bytes if self.window else 0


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
        return sum([sequence.reserved_bytes for sequence in self._sequences.values()])

    def plan(
        self, outputs: Sequence[ShuffleOutput], partition: int, free_bytes: int
    ) -> tuple[list[Part], list[Part]] | None:
        """Record a read of whole handles. If it is read ahead, return its parts and those to send.

        ``free_bytes`` is the part of the node's budget that no read and no window uses.
        """
        key = tuple([output._location.id for output in outputs])
        sequence = self._sequences.get(key)
        if sequence is None:
            sequence = _Sequence(partition)
            newest = list(self._sequences.items())[1 - SEQUENCES_MAX :]
            self._sequences = dict([*newest, (key, sequence)])

        size_bytes = _partition_bytes(outputs, partition)
        sequence.asked_bytes += size_bytes
        stride = partition - sequence.last_partition
        if stride == 0:  # the first read, or an engine scans a reader twice
            return None
        sequence.steps = sequence.steps + 1 if stride == sequence.stride else 1
        sequence.last_partition, sequence.stride, sequence.is_idle = partition, stride, False
        if (parts := sequence.window.pop(partition, None)) is not None:
            sequence.untaken_bytes -= size_bytes
            return parts, []
        if sequence.steps < 2 or stride < 0:
            return None
        return self._widen(sequence, outputs, self._room_for(sequence, free_bytes))

    def _widen(
        self, sequence: _Sequence, outputs: Sequence[ShuffleOutput], window_bytes_max: int
    ) -> tuple[list[Part], list[Part]] | None:
        """Replace the window of ``sequence``, if another partition fits."""
        own, stride = sequence.last_partition, sequence.stride
        stop = min(own + min(sequence.steps, PARTITIONS_AHEAD_MAX) * stride, outputs[0].partitions)
        shared_bytes = sum([output._location.shared_bytes for output in outputs])
        size_bytes = sum([output._location.header_bytes for output in outputs]) + shared_bytes
        window: dict[int, list[Part]] = {}
        untaken_bytes = sequence.untaken_bytes - _partition_bytes(outputs, own)
        for partition in range(own, stop, stride):
            own_bytes = _partition_bytes(outputs, partition)
            grown_bytes = size_bytes + own_bytes + shared_bytes * (stride > 1 and bool(window))
            if (
                grown_bytes > window_bytes_max
                or 2 * (untaken_bytes + own_bytes) > sequence.asked_bytes
            ):
                break
            window[partition], size_bytes = [], grown_bytes
            untaken_bytes += own_bytes
        if len(window) < 2:
            return None

        requested = []
        for output in outputs:  # in this order, because neighbouring partitions share blocks
            overhead_bytes = output._location.header_bytes + output._location.shared_bytes
            for partition, parts in window.items():
                if rows := output._rows.item(partition):
                    piece = output._location.id, [(partition, partition + 1)], 0, rows
                    size = output._sizes.item(partition) + overhead_bytes
                    parts.append(
                        Part([output], [piece], rows, size, partitions=1, is_requested=True)
                    )
                    requested.append(parts[-1])
                    overhead_bytes = 0
        own_parts = window.pop(own)
        sequence.window, sequence.window_bytes = window, size_bytes
        sequence.untaken_bytes = untaken_bytes
        return own_parts, requested

    def _room_for(self, sequence: _Sequence, free_bytes: int) -> int:
        """The next window size of ``sequence``: an equal share, at most half, if free."""
        share_bytes = self._bytes_max // max(2, len(self._sequences))
        others_bytes = self.reserved_bytes - sequence.reserved_bytes
        return min(
            share_bytes, self._bytes_max - others_bytes, free_bytes + sequence.reserved_bytes
        )

    def expire(self) -> None:
        """Forget the sequences without a read since the previous call, and free their rows."""
        active = {key: known for key, known in self._sequences.items() if not known.is_idle}
        for sequence in active.values():
            sequence.is_idle = True
        self._sequences = active

    def clear(self) -> None:
        self._sequences = {}


def _partition_bytes(outputs: Sequence[ShuffleOutput], partition: int) -> int:
    return sum([output._sizes.item(partition) for output in outputs])
