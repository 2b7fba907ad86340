"""State that consists of whole batches, for operators that buffer rows rather than update them.

Invariant: a restore yields the rows of each key in the order in which they were added. A segment is
immutable and is stored once, by the first checkpoint that has it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Generic, TypeVar

import numpy as np
import pyarrow as pa

from laminar.partition.gather import gather_rows, is_plain
from laminar.state.chunks import (
    BLOCK_BYTES,
    COMPRESSION,
    HIGHEST,
    Block,
    read_chunks,
    rows_per_block,
    write_blocks,
)
from laminar.state.snapshot import ChunkRef, StateParts
from laminar.storage.store import Store


class Segment:
    """Consecutive rows of a :class:`RowLog`."""

    def __init__(self, rows: pa.RecordBatch) -> None:
        self.rows = rows
        self.chunks: Sequence[ChunkRef] | None = None
        """Where the rows are stored, once they are."""


_S = TypeVar("_S", bound=Segment)


@dataclass(frozen=True, slots=True)
class CapturedLog:
    """An immutable snapshot of a log."""

    segments: Sequence[Segment]

    def write(self, store: Store, prefix: str, /) -> Sequence[ChunkRef]:
        """See :class:`~laminar.state.snapshot.Captured`; calls must not overlap."""
        new = [segment for segment in self.segments if segment.chunks is None]
        batches = [segment.rows for segment in new]
        cuts = [range(0, len(rows), rows_per_block(rows)) for rows in batches]
        blocks = chain.from_iterable(map(_blocks, batches, cuts))
        large = sum(batch.nbytes for batch in batches) > BLOCK_BYTES
        chunks = iter(write_blocks(store, prefix, blocks, COMPRESSION if large else None))
        for segment, starts in zip(new, cuts, strict=True):
            segment.chunks = list(islice(chunks, len(starts)))
        return [chunk for segment in self.segments for chunk in segment.chunks or ()]


class RowLog(ABC, Generic[_S]):
    """Rows in arrival order, partitioned by the columns ``placed_by``. Not thread-safe."""

    def __init__(self, placed_by: Sequence[str]) -> None:
        self.placed_by = tuple(placed_by)
        self.segments: list[_S] = []
        self.reserve: Callable[[int], None] = lambda _: None
        """Called with the size of a large allocation before it is made; it may raise."""

    def __len__(self) -> int:
        return sum(segment.rows.num_rows for segment in self.segments)

    @abstractmethod
    def load(self, rows: pa.RecordBatch) -> None:
        """Append restored rows to :attr:`segments`."""

    def capture(self) -> CapturedLog:
        """Take a snapshot for a checkpoint."""
        return CapturedLog(tuple(self.segments))

    def restore(self, parts: StateParts, store: Store) -> None:
        """Replace the rows with those of a checkpoint; see :meth:`.KeyedState.restore`."""
        self.segments = []
        for chunks, vnodes, vnode_count in parts:
            for rows, _ in read_chunks(store, chunks, self.placed_by, vnodes, vnode_count):
                self.load(rows)
                self.reserve(0)


def _blocks(rows: pa.RecordBatch, starts: range) -> Iterator[Block]:
    for start in starts:
        block = rows.slice(start, starts.step)
        if len(starts) > 1 and not all(map(is_plain, rows.schema.types)):
            block = gather_rows(block, np.arange(len(block)))  # a slice of views keeps all data
        yield Block(block, 0, HIGHEST)
