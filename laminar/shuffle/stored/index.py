"""The part of a handle that says where the blocks of a stored output are. Pure.

The rows of an output are numbered in the order of its objects. A *span* is consecutive rows of one
partition. A partition has one span, unless the writer had to upload some rows before it had all.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from laminar.arrow.buffer.segments import Numbers, PartitionIndex, narrowed
from laminar.partition.gather import ranges
from laminar.support.format_versions import check_version
from laminar.support.redaction import without_secrets

FORMAT_VERSION: Final = 1
"""The version of the objects' names and contents, and of the index."""


class Spans(NamedTuple):
    """The spans, ordered by partition and then by first row. Each field is a column."""

    partitions: Numbers
    first_rows: Numbers
    rows: Numbers


class Blocks(NamedTuple):
    """The blocks, in the order of the objects. Each field is a column."""

    objects: Numbers
    offsets: Numbers
    stored_bytes: Numbers
    """The size in the object, after compression and encryption."""
    size_bytes: Numbers
    first_rows: Numbers
    rows: Numbers
    """0 for a header."""
    headers: Numbers
    """The position of the block's header in this table, from 1; 0 without dictionaries."""
    checksums: Numbers


class BlockRows(NamedTuple):
    """A range of the rows of one block."""

    block: int
    """The position in :class:`Blocks`."""
    start: int
    stop: int


class StoredIndex(NamedTuple):
    """The objects of one output, and the rows in them."""

    store: str
    """The path or URI of the store. A pickled handle has it without credentials."""
    folder: str
    """The folder of the shuffle within the store."""
    objects: int
    """The number of objects."""
    is_encrypted: bool
    spans: Spans
    blocks: Blocks

    def packed(self) -> tuple[object, ...]:
        """Return the index as built-in values without credentials, for a pickle."""
        columns = [(column.dtype.str, column.tobytes()) for column in (*self.spans, *self.blocks)]
        return FORMAT_VERSION, without_secrets(self.store), *self[1:4], columns

    @classmethod
    def unpack(cls, version: int, store: str, *fields: Any) -> StoredIndex:
        """The inverse of :meth:`packed`. Raises ``NewerFormatError``."""
        check_version("stored output", store, version, FORMAT_VERSION)
        folder, objects, is_encrypted, packed_columns = fields
        columns = [np.frombuffer(data, dtype) for dtype, data in packed_columns]
        split = len(Spans._fields)
        spans, blocks = Spans._make(columns[:split]), Blocks._make(columns[split:])
        return cls(store, folder, objects, is_encrypted, spans, blocks)

    def select(self, partitions: Numbers) -> StoredIndex:
        """Return an index with only what a read of the ascending ``partitions`` needs."""
        span_numbers = self._span_numbers(partitions)
        kept = {block for block, _, _ in self.rows_of(partitions)}
        kept |= {self.blocks.headers.item(block) - 1 for block in kept}
        block_numbers = np.array(sorted(kept - {-1}), np.int64)
        blocks = Blocks(*(column[block_numbers] for column in self.blocks))
        headers = (block_numbers + 1).searchsorted(blocks.headers, "right")
        return self._replace(
            spans=Spans(*(column[span_numbers] for column in self.spans)),
            blocks=blocks._replace(headers=narrowed(headers)),
        )

    def rows_of(self, partitions: Numbers) -> Iterator[BlockRows]:
        """Yield the rows of ``partitions``, by partition and then in the order of writing."""
        span_numbers = self._span_numbers(partitions)
        if not len(span_numbers):
            return
        starts = self.spans.first_rows[span_numbers].astype(np.int64)
        stops = starts + self.spans.rows[span_numbers]
        (gaps,) = (starts[1:] != stops[:-1]).nonzero()  # the spans between two gaps are one range
        starts, stops = starts[np.append(0, gaps + 1)], stops[np.append(gaps, -1)]
        first_rows, row_counts = self.blocks.first_rows, self.blocks.rows
        first_blocks = first_rows.searchsorted(starts, "right") - 1
        for start, stop, first_block in np.column_stack([starts, stops, first_blocks]).tolist():
            position, block = start, first_block
            while position < stop:
                base = first_rows.item(block)
                end = min(stop, base + row_counts.item(block))
                if position < end:
                    yield BlockRows(block, position - base, end - base)
                position, block = end, block + 1

    def _span_numbers(self, partitions: Numbers) -> Numbers:
        firsts = self.spans.partitions.searchsorted(partitions)
        counts = self.spans.partitions.searchsorted(partitions, "right") - firsts
        return ranges(firsts, counts)


def spans_of(runs: Sequence[PartitionIndex]) -> Spans:
    """Return the spans of ``runs``, which were uploaded in this order."""
    nothing = np.empty(0, np.int64)
    partitions = np.concatenate([nothing, *(run.partitions for run in runs)])
    rows = np.concatenate([nothing, *(run.rows for run in runs)])
    first_rows = np.cumsum(rows) - rows
    order = partitions.argsort(kind="stable")
    return Spans(*(narrowed(column[order]) for column in (partitions, first_rows, rows)))


def blocks_of(entries: Sequence[tuple[int, ...]]) -> Blocks:
    """Return the table of ``entries``, each of which has one value for each column."""
    *numbers, checksums = np.array(entries, np.uint64).reshape(-1, len(Blocks._fields)).T
    return Blocks._make([*map(narrowed, numbers), checksums.copy()])
