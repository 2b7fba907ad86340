"""Merges runs by partition, a window of neighbouring partitions at a time.

Invariant: each partition has the rows of the first run, then those of the second, and so on. Every
run is read once, from its start to its end. Memory holds one window, and for each run that the
window has reached but not passed, the blocks that were read ahead.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.blocks import BlockSlice, Found, Run
from laminar.arrow.buffer.decoding import BlockDecoder, HeaderCache
from laminar.arrow.buffer.segments import Step
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.row_sizes import bounded_spans
from laminar.errors import ProtocolError, SpillError

READ_BYTES_MIN: Final = 256 << 10
READ_BYTES_MAX: Final = 4 << 20
"""The bounds of what is read from a run at a time."""


class UnreadableRunError(Exception):
    """``run``, an input of a merge, is damaged or was dropped."""

    def __init__(self, run: Run, cause: Exception) -> None:
        super().__init__(str(cause))
        self.run = run


class MergeMemory(NamedTuple):
    """How much a merge reads ahead of all its runs, and how much it sorts at once."""

    ahead_bytes: int
    window_bytes: int

    @property
    def fan_in(self) -> int:
        """How many runs one pass may read at the same time."""
        return max(2, self.ahead_bytes // READ_BYTES_MIN)


def chain_starts(runs: Sequence[Run]) -> list[int]:
    """The positions of the runs that do not continue the partitions of their predecessor.

    A merge reads only one run of such a chain at a time. A merged output is a single chain.
    """
    return [
        position
        for position, run in enumerate(runs)
        if position == 0 or run.index.partitions[0] < runs[position - 1].index.partitions[-1]
    ]


def merge_steps(
    runs: Sequence[Run], concatenator: Concatenator, memory: MergeMemory
) -> Iterator[Step]:
    """The rows of ``runs`` in steps of ascending partitions. Raises ``UnreadableRunError``."""
    if not runs:
        return
    firsts, lasts = np.array([run.index.partitions[[0, -1]] for run in runs], np.int64).T
    sizes = np.zeros(lasts.max() + 1, np.int64)
    for run in runs:
        sizes[run.index.partitions] += run.partition_bytes()
    read_bytes = min(READ_BYTES_MAX, memory.ahead_bytes // len(chain_starts(runs)))
    cache = HeaderCache(memory.ahead_bytes)
    cursors = [_Cursor(run, concatenator, cache, read_bytes) for run in runs]
    for span in bounded_spans(sizes, memory.window_bytes):
        window = range(span.start, span.stop)
        reached = np.flatnonzero((firsts < window.stop) & (lasts >= window.start)).tolist()
        batches = (batch for position in reached for batch in cursors[position].take(window))
        if len(window) == 1:
            for group in bounded(batches, concatenator, memory.window_bytes):
                yield Step(group, np.full(sum(map(len, group)), window.start, np.uint32))
        elif reached:
            numbers = [runs[at].index.numbers(window.start, window.stop) for at in reached]
            yield Step(list(batches), np.concatenate(numbers))


def bounded(
    batches: Iterator[pa.RecordBatch], concatenator: Concatenator, group_bytes: int
) -> Iterator[list[pa.RecordBatch]]:
    """Group consecutive batches; a group ends with the batch that reaches ``group_bytes``.

    The dictionaries of its first batch do not count, because a smaller group would need them too.
    """
    group: list[pa.RecordBatch] = []
    size = 0
    counted: set[int] = set()
    for batch in batches:
        dictionaries = concatenator.dictionary_buffers(batch)
        if not group:
            counted = set(dictionaries)
        group.append(batch)
        size += concatenator.size_of(batch)
        size += sum(dictionaries[address] for address in dictionaries.keys() - counted)
        counted.update(dictionaries)
        if size >= group_bytes:
            yield group
            group, size = [], 0
    if group:
        yield group


class _Cursor:
    """The position of a merge in one run."""

    def __init__(
        self, run: Run, concatenator: Concatenator, cache: HeaderCache, read_bytes: int
    ) -> None:
        self._run, self._cache = run, cache
        self._concatenator, self._read_bytes = concatenator, read_bytes
        self._unread = run.slices(0, int(run.index.starts[-1]), read_bytes)
        self._ahead: deque[pa.RecordBatch] = deque()

    def take(self, window: range) -> Iterator[pa.RecordBatch]:
        """The run's rows in ``window``, which must follow the previous window."""
        start, stop = self._run.index.span(window.start, window.stop)
        missing = stop - start
        while missing:
            if not self._ahead:
                self._read()
            batch = self._ahead.popleft()
            if len(batch) > missing:
                self._ahead.appendleft(batch.slice(missing))
                batch = batch.slice(0, missing)
            missing -= len(batch)
            yield batch

    def _read(self) -> None:
        slices: list[Found] = []
        size = header = 0
        cached_headers = self._cache.headers
        for found in self._unread:
            slices.append(found)
            if isinstance(found, BlockSlice):
                is_new = found.block.header != header
                if found.header and is_new and found.header.checksum not in cached_headers:
                    size += found.header.size_bytes
                own, header = found.block.size_bytes, found.block.header
            else:
                own = found.size
            size += own
            if size + own > self._read_bytes:  # the next one would not fit
                break
        decoder = BlockDecoder(self._concatenator.schema, self._cache)
        try:
            self._ahead += decoder.decode_all(slices, self._concatenator)
        except (ProtocolError, SpillError) as error:
            raise UnreadableRunError(self._run, error) from error
