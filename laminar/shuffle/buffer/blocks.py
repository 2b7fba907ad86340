"""Blocks: the encoded form of partitioned rows, in memory, on disk and in a fetch. Pure.

A block is one Arrow IPC record batch message with a checksum. The schema is not stored with it.
Rows with dictionaries refer to a *header*: a block with the schema and dictionary messages, which
is stored once for all blocks of a run that share them. A *run* is the blocks of rows that are
sorted by partition::

    partitions  | 0 |1|2|3|      4      |
    blocks      | a |  b  |  c   |  d   |      small partitions share a block

Invariant: a block is decoded only if it has the checksum that it was written with.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

import numpy as np
import pyarrow as pa
from xxhash import xxh3_64_intdigest

from laminar.errors import ProtocolError
from laminar.shuffle.arrow.codec import BatchDecoder, split_rows, stream_buffers
from laminar.shuffle.arrow.compaction import columns_to_trim, trim
from laminar.shuffle.arrow.concatenation import Concatenator
from laminar.shuffle.buffer.segments import Numbers, PartitionIndex
from laminar.shuffle.compression.codec import decompress, original_size

BLOCK_BYTES: Final = 1 << 20
"""The size that blocks are cut to, unless a row is larger."""

END_OF_STREAM: Final = b"\xff\xff\xff\xff\0\0\0\0"
"""Arrow's marker after the last IPC message."""

BLOCK_OVERHEAD_BYTES: Final = 320
"""The memory of a resident block beside its bytes."""


class Storage(Protocol):
    """A file with blocks."""

    def read(self, offset: int, size: int) -> pa.Buffer:
        """Exactly these bytes. Raises :class:`~laminar.errors.SpillError`."""


class Block(NamedTuple):
    """One block, and where it is."""

    place: pa.Buffer | Storage
    offset: int
    stored_bytes: int
    """Less than ``size_bytes`` if it is stored compressed."""
    size_bytes: int
    checksum: int
    rows: int
    """0 for a header."""
    header: int
    """The number of its header in the run, from 1; 0 without dictionaries."""

    @property
    def is_ready(self) -> bool:
        """Whether loading it needs neither the disk nor decompression."""
        return isinstance(self.place, pa.Buffer) and self.stored_bytes == self.size_bytes

    def stored(self, start: int, size: int) -> pa.Buffer:
        """A part of the stored bytes, unverified."""
        if isinstance(self.place, pa.Buffer):
            return self.place.slice(self.offset + start, size)
        return self.place.read(self.offset + start, size)

    def load(self) -> pa.Buffer:
        """The IPC messages. Raises ``ProtocolError`` if they are damaged, and ``SpillError``."""
        data = self.stored(0, self.stored_bytes)
        if self.stored_bytes < self.size_bytes and original_size(data) == self.size_bytes:
            data = decompress(data)
        if xxh3_64_intdigest(memoryview(data)) != self.checksum:
            raise ProtocolError("checksum", "a block does not have its checksum")
        return data


class BlockSlice(NamedTuple):
    """A range of the rows of a block."""

    block: Block
    header: Block | None
    start: int
    stop: int


_NUMBERS: Final = len(Block._fields) - 1


class Run:
    """The blocks of rows that are sorted by partition. Immutable."""

    def __init__(self, index: PartitionIndex, blocks: Iterable[Block]) -> None:
        self.index = index
        self.memory_bytes = 0
        """The size of the blocks that are in memory."""
        self.stored_bytes = self.largest_bytes = self.header_bytes = 0
        # Not a list of tuples: this stays in memory when the blocks are on disk.
        self._places: list[pa.Buffer | Storage] = []
        self._numbers, self._starts = array("Q"), array("Q", [0])
        for block in blocks:
            self._places.append(block.place)
            self._numbers.extend(block[1:])
            self._starts.append(self._starts[-1] + block.rows)
            self.stored_bytes += block.stored_bytes
            self.largest_bytes = max(self.largest_bytes, block.size_bytes)
            self.header_bytes += 0 if block.rows else block.size_bytes
            if isinstance(block.place, pa.Buffer):
                self.memory_bytes += block.stored_bytes + BLOCK_OVERHEAD_BYTES

    def __iter__(self) -> Iterator[Block]:
        return map(self._block, range(len(self._places)))

    def _block(self, number: int) -> Block:
        at = number * _NUMBERS
        return Block(self._places[number], *self._numbers[at : at + _NUMBERS])

    def slices(self, start: int, stop: int) -> Iterator[BlockSlice]:
        """The blocks of a range of rows."""
        while start < stop:
            number = bisect_right(self._starts, start) - 1
            block, base = self._block(number), self._starts[number]
            end = min(stop, base + block.rows)
            header = self._block(block.header - 1) if block.header else None
            yield BlockSlice(block, header, start - base, end - base)
            start = end

    def partition_bytes(self) -> Numbers:
        """The encoded size of each partition of the index, without dictionaries."""
        sizes = np.cumsum([0, *(block.size_bytes * bool(block.rows) for block in self)])
        shares: Numbers = np.ceil(np.diff(np.interp(self.index.starts, self._starts, sizes)))
        return shares


def select(
    runs: Sequence[Run], ranges: Iterable[tuple[int, int]], skip: int = 0
) -> Iterator[tuple[int, BlockSlice]]:
    """The rows of ``ranges`` of partitions, by partition and then by run, each with its position.

    Slices that begin before position ``skip`` are left out.
    """
    if len(runs) > 1:
        ranges = ((number, number + 1) for bounds in ranges for number in range(*bounds))
    position = 0
    for first, stop in ranges:
        for run in runs:
            start, end = run.index.span(first, stop)
            if position + end - start <= skip:
                position += end - start
                continue
            for found in run.slices(start, end):
                if position >= skip:
                    yield position, found
                position += found.stop - found.start


def encode(
    batches: Iterable[pa.RecordBatch], concatenator: Concatenator, block_bytes: int
) -> Iterator[Block]:
    """``batches`` as the blocks of one run, in buffers of their own."""
    untrimmed = columns_to_trim(concatenator.schema)
    headers: dict[tuple[int, int], int] = {}
    count = header = 0
    for batch in batches:
        for rows, _ in split_rows(trim(batch, untrimmed), block_bytes, sys.maxsize):
            data = rows.serialize()
            if concatenator.has_dictionaries:
                block = _resident(_header_of(rows, data.size), 0, 0)
                header = headers.setdefault((block.checksum, block.size_bytes), count + 1)
                if header > count:
                    count += 1
                    yield block
            count += 1
            yield _resident(data, rows.num_rows, header)


def _resident(data: pa.Buffer, rows: int, header: int) -> Block:
    return Block(data, 0, data.size, data.size, xxh3_64_intdigest(memoryview(data)), rows, header)


def _header_of(batch: pa.RecordBatch, batch_bytes: int) -> pa.Buffer:
    """The messages that precede ``batch`` in an IPC stream."""
    buffers, size = stream_buffers([batch])
    return pa.py_buffer(b"".join(buffers)[: size - batch_bytes - len(END_OF_STREAM)])


class BlockDecoder:
    """Decodes the slices of one read."""

    def __init__(self, schema: pa.Schema, *, validate_full: bool = False) -> None:
        self._schema = schema
        self._decoder = BatchDecoder(0, validate_full=validate_full)
        self._decoder.expect(schema)
        self._header: int | None = None
        """The checksum of the header that the decoder has read."""

    def decode(self, found: BlockSlice) -> pa.RecordBatch:
        """The rows of ``found``. Raises as :meth:`Block.load` does."""
        block, header, start, stop = found
        if header is None or header.checksum == self._header:
            batch = self._decoder.decode(block.load(), False)
        else:
            batch = self._decoder.decode(b"".join([header.load(), block.load()]), True)
            self._header = header.checksum
        if batch.num_rows != block.rows:
            raise ProtocolError("arrow", f"a block has {batch.num_rows} of its {block.rows} rows")
        if self._header is not None:
            batch = self._checked(batch)
        return batch if stop - start == block.rows else batch.slice(start, stop - start)

    def _checked(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """A header has a schema of its own."""
        if not (batch.schema.equals(self._schema) or batch.schema.equals(stored(self._schema))):
            raise ProtocolError("schema", "a block has another schema")
        return with_schema(batch, self._schema)


def stored(schema: pa.Schema) -> pa.Schema:
    """``schema`` as IPC reads it: with the storage of extension types that are not registered."""
    return pa.ipc.read_schema(schema.serialize())


def with_schema(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Restore the metadata of ``schema``, and its unregistered extension types."""
    if batch.schema.equals(schema, check_metadata=True):
        return batch
    if not batch.num_columns:  # it would lose its rows
        return batch.replace_schema_metadata(schema.metadata)
    return pa.RecordBatch.from_arrays(batch.columns, schema=schema)
