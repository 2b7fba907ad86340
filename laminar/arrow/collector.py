"""Collector: gathers batches of one schema into *steps*, which are partitioned at once. Pure.

Partitioning and sending have a cost for each peer, partition and column of every call. A step is
large enough for that to be small beside the cost of its rows, whatever the size of the batches.

Invariant: a step has the rows in the order in which they were added.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from typing import Final

import pyarrow as pa

from laminar.arrow.concatenation import Concatenator

STEP_BYTES_MIN: Final = 1 << 20

CACHED_BYTES: Final = 8 << 20
"""A step of this size stays in the CPU's cache until it is sent."""

PEER_BYTES: Final = 1792 << 10
"""With few peers, what a step has for each: even a part above the mean then fits one frame."""

PEER_GRAINS: Final = 48
PARTITION_GRAINS: Final = 2
"""What a step should have for each peer and each partition, in ``Concatenator.grain_bytes``."""

BATCHES_MAX: Final = 256
"""So many waiting batches are concatenated, because tiny ones are mostly overhead."""


def wanted_step_bytes(concatenator: Concatenator, peers: int, partitions: int = 0) -> int:
    """The size of a step for so many destinations, if memory allows."""
    grains = max(PEER_GRAINS * peers, PARTITION_GRAINS * partitions)
    for_few_peers = min(CACHED_BYTES, PEER_BYTES * peers)
    return max(STEP_BYTES_MIN, for_few_peers, grains * concatenator.grain_bytes)


class Collector:
    """The rows that wait for a step of ``step_bytes``. Callers that share it need a lock."""

    def __init__(self, concatenator: Concatenator, step_bytes: int) -> None:
        self.concatenator = concatenator
        self.step_bytes = step_bytes
        self.size_bytes = 0
        self._waiting: list[pa.RecordBatch] = []
        self._joined = 0
        """The leading batches that are concatenated already."""
        self._dictionaries: dict[int, int] = {}

    def added_bytes(self, batch: pa.RecordBatch, rows_bytes: int = 0) -> int:
        """The size of ``batch``, with the dictionaries that the last counted one did not have.

        ``rows_bytes`` is its size without any, if known. Measuring a slice copies its offsets.
        """
        size = rows_bytes or self.concatenator.size_of(batch)
        if not self.concatenator.encoded_columns:
            return size
        known, found = self._dictionaries, self.concatenator.dictionary_buffers(batch)
        return size + sum(own for address, own in found.items() if known.get(address) != own)

    def count_dictionaries(self, batch: pa.RecordBatch) -> None:
        """The dictionaries of ``batch`` are accounted for, so the next one may share them."""
        if self.concatenator.encoded_columns:
            self._dictionaries = self.concatenator.dictionary_buffers(batch)

    def measure(self, batch: pa.RecordBatch, rows_bytes: int = 0) -> int:
        """The :meth:`added_bytes` of a batch that will certainly be added."""
        size = self.added_bytes(batch, rows_bytes)
        self.count_dictionaries(batch)
        return size

    def add(self, batches: Iterable[pa.RecordBatch], size: int) -> None:
        """Hold ``batches`` of ``size`` bytes together, whose memory must not change."""
        self._waiting += batches
        self.size_bytes += size
        if len(self._waiting) - self._joined >= BATCHES_MAX:
            self._waiting[self._joined :] = self.join(self._waiting[self._joined :])
            self._joined = len(self._waiting)

    def take(self) -> list[pa.RecordBatch]:
        """Remove and return the waiting batches, for :meth:`join`."""
        step, self._waiting = self._waiting, []
        self.size_bytes = self._joined = 0
        return step

    def join(self, step: list[pa.RecordBatch]) -> list[pa.RecordBatch]:
        """``step`` as a partitioner takes it: usually one batch. Needs no lock."""
        return self.concatenator.join(list(filter(len, step)) or step[:1])

    def steps(
        self, batches: Iterable[pa.RecordBatch], step_rows: int = sys.maxsize
    ) -> Iterator[pa.RecordBatch]:
        """Collect all ``batches``, whose memory must not change. A large one is not copied.

        A step is also complete once it has ``step_rows``.
        """
        rows = 0
        for batch in batches:
            size = self.measure(batch)
            is_step = len(batch) >= step_rows or 2 * size > self.step_bytes
            if is_step or self.size_bytes + size > self.step_bytes:
                rows = 0
                yield from self.join(self.take())
            rows += len(batch)
            self.add([batch], size)
            del batch  # the caller may free it before it asks for the next one
            if is_step or rows >= step_rows:
                rows = 0
                yield from self.join(self.take())
        yield from self.join(self.take())
