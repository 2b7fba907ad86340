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
from itertools import accumulate
from typing import Final, NamedTuple, Protocol

import numpy as np
import pyarrow as pa
from xxhash import xxh3_64_intdigest

from laminar.arrow.buffer.segments import Numbers, PartitionIndex
from laminar.arrow.codec import BatchDecoder, split_rows, stream_buffers
from laminar.arrow.compression.codec import decompress, original_size
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError
from laminar.partition.gather import gather_rows
from laminar.partition.gather import ranges as concatenated_ranges

BLOCK_BYTES: Final = 1 << 20
"""The size that blocks are cut to, unless a row is larger."""

ALIGNMENT: Final = 8
"""In memory, a block starts at a multiple of this, as Arrow's buffers must."""

END_OF_STREAM: Final = b"\xff\xff\xff\xff\0\0\0\0"
"""Arrow's marker after the last IPC message."""

GATHERED_SLICES_MIN: Final = 8
"""With more slices per block, gathering their rows is faster than slicing the blocks."""

BLOCK_OVERHEAD_BYTES: Final = 320
"""The memory of a resident block beside its bytes."""


class Storage(Protocol):
    """A file with blocks."""

    def read(self, offset: int, size: int) -> pa.Buffer:
        """Exactly these bytes. Raises :class:`~laminar.errors.SpillError`."""

    def read_cached(self, offset: int, size: int) -> pa.Buffer | None:
        """Exactly these bytes, or ``None`` if reading them could wait for the disk."""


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
    def identity(self) -> tuple[int, int]:
        """A key that is equal only for the same stored block, while its place exists."""
        return id(self.place), self.offset

    @property
    def is_ready(self) -> bool:
        """Whether loading the block needs neither the disk nor decompression."""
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


def in_memory(blocks: Iterable[Block], *, wait: bool = True) -> Iterator[Block]:
    """Read ``blocks``, unverified, with one call for neighbours in a file.

    Without ``wait``, it stops before a block that the system has not cached. Raises ``SpillError``.
    """
    for neighbours in _neighbours(blocks):
        place, start = neighbours[0][:2]
        if isinstance(place, pa.Buffer):
            yield from neighbours
            continue
        size = neighbours[-1].offset + neighbours[-1].stored_bytes - start
        data = place.read(start, size) if wait else place.read_cached(start, size)
        if data is None:
            return
        for block in neighbours:
            yield Block(data, block.offset - start, *block[2:])


def _neighbours(blocks: Iterable[Block]) -> list[list[Block]]:
    groups: list[list[Block]] = []
    place, start, end = None, 0, 0
    for block in blocks:
        # A compressed block has any size, and only decompression restores the alignment.
        is_aligned = (end - start) % ALIGNMENT == 0 or block.stored_bytes < block.size_bytes
        if block.place is not place or block.offset != end or not is_aligned:
            groups.append([])
            start = block.offset
        groups[-1].append(block)
        place, end = block.place, block.offset + block.stored_bytes
    return groups


def distinct_blocks(slices: Iterable[BlockSlice]) -> dict[tuple[int, int], Block]:
    """The blocks and headers of ``slices`` by identity, each header before its first block."""
    blocks = {}
    for block, header, _, _ in slices:
        if header is not None:
            blocks[header.identity] = header
        blocks[block.identity] = block
    return blocks


_NUMBERS: Final = len(Block._fields) - 1


class Run:
    """The blocks of rows that are sorted by partition. Only their place ever changes."""

    def __init__(self, index: PartitionIndex, blocks: Iterable[Block]) -> None:
        self.index = index
        self.memory_bytes = 0
        """The size of the blocks that are in memory."""
        self.stored_bytes = self.largest_bytes = self.size_bytes = 0
        # Not a list of tuples: this stays in memory when the blocks are on disk.
        places: list[pa.Buffer | Storage] = []
        numbers, self._starts = array("Q"), array("Q", [0])
        self._table = places, numbers
        for block in blocks:
            places.append(block.place)
            numbers.extend(block[1:])
            self._starts.append(self._starts[-1] + block.rows)
            self.stored_bytes += block.stored_bytes
            self.largest_bytes = max(self.largest_bytes, block.size_bytes)
            self.size_bytes += block.size_bytes
            if isinstance(block.place, pa.Buffer):
                self.memory_bytes += block.stored_bytes + BLOCK_OVERHEAD_BYTES

    def __iter__(self) -> Iterator[Block]:
        return map(self._block, range(len(self._starts) - 1))

    def _block(self, number: int) -> Block:
        at = number * _NUMBERS
        places, numbers = self._table
        return Block(places[number], *numbers[at : at + _NUMBERS])

    def move_to(self, spilled: Run) -> None:
        """Use the blocks of a spilled copy, so that a long reader keeps none in memory."""
        self._table = spilled._table  # in one assignment, because other threads may be reading
        self.memory_bytes, self.stored_bytes = 0, spilled.stored_bytes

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
        """The encoded size of each partition of the index, without shared dictionaries."""
        ends = np.append(0, np.cumsum(self._charged_bytes()))
        shares: Numbers = np.ceil(np.diff(np.interp(self.index.starts, self._starts, ends)))
        return shares.astype(np.int64)

    def shared_header_bytes(self) -> int:
        """The size of the headers that several blocks use."""
        return self.size_bytes - int(self._charged_bytes().sum())

    def shared_block_bytes(self) -> int:
        """The size of the largest block that has several partitions; 0 if there is none."""
        starts, cuts = np.frombuffer(self._starts, np.int64), self.index.starts
        is_shared = cuts.searchsorted(starts[1:]) > cuts.searchsorted(starts[:-1], "right")
        return int(self._charged_bytes()[is_shared].max(initial=0))

    def _charged_bytes(self) -> Numbers:
        """The size of each block of rows, with its header if no other block uses that."""
        table = np.frombuffer(self._table[1], np.int64).reshape(-1, _NUMBERS)
        _, _, sizes, _, rows, headers = table.T
        has_own_header = (headers > 0) & (np.bincount(headers)[headers] == 1)
        charged: Numbers = sizes * (rows > 0) + sizes[headers - 1] * has_own_header
        return charged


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
    if concatenator.grain_bytes > BLOCK_BYTES:  # thousands of fields: a block would be metadata
        block_bytes = max(block_bytes, 2 * concatenator.grain_bytes)
    headers: dict[tuple[int, int], int] = {}
    count = header = 0
    previous: pa.RecordBatch | None = None
    for batch in batches:
        for piece in split_rows(batch, block_bytes, sys.maxsize):
            rows = concatenator.prune(concatenator.trim(piece.rows))
            data = rows.serialize()
            if concatenator.has_dictionaries and not (
                previous and concatenator.share_dictionaries([previous, rows])
            ):
                previous = rows
                block = _resident(_header_of(rows, data.size), 0, 0)
                header = headers.setdefault((block.checksum, block.size_bytes), count + 1)
                if header > count:
                    count += 1
                    yield block
            count += 1
            yield _resident(data, rows.num_rows, header)


def excerpt(found: BlockSlice, concatenator: Concatenator, *, keeps_header: bool) -> BlockSlice:
    """The rows of ``found`` as a block of their own. Raises as :meth:`Block.load` does."""
    rows = concatenator.trim(BlockDecoder(concatenator.schema).decode(found))
    header = found.header
    if header is None or keeps_header:
        data = rows.serialize()
    else:
        rows = concatenator.prune(rows)
        data = rows.serialize()
        header = _resident(_header_of(rows, data.size), 0, 0)
    return BlockSlice(_resident(data, rows.num_rows, 0), header, 0, rows.num_rows)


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
        block, header = found[:2]
        if header is None or header.checksum == self._header:
            batch = self._decoder.decode(block.load(), False)
        else:
            batch = self._decoder.decode(b"".join([header.load(), block.load()]), True)
            self._header = header.checksum
        if batch.num_rows != block.rows:
            raise ProtocolError("arrow", f"a block has {batch.num_rows} of its {block.rows} rows")
        if self._header is not None:
            batch = self._checked(batch)
        return _sliced(batch, found)

    def decode_all(
        self, slices: Sequence[BlockSlice], concatenator: Concatenator
    ) -> list[pa.RecordBatch]:
        """The rows of ``slices``, in order. Each block is read and decoded once."""
        if len(slices) == 1:
            return [self.decode(slices[0])]
        blocks = distinct_blocks(slices)
        blocks = dict(zip(blocks, in_memory(blocks.values()), strict=True))
        keys = [found.block.identity for found in slices]
        decoded: dict[tuple[int, int], pa.RecordBatch] = {}
        for key, (block, header, _, _) in dict(zip(keys, slices, strict=True)).items():
            loaded_header = header and blocks[header.identity]
            decoded[key] = self.decode(BlockSlice(blocks[key], loaded_header, 0, block.rows))
        if len(slices) > GATHERED_SLICES_MIN * len(decoded) and len(self._schema):
            whole, *separate = concatenator.join(list(decoded.values()))
            if not separate:
                bases = dict(
                    zip(decoded, accumulate(map(len, decoded.values()), initial=0), strict=False)
                )
                starts, stops = np.array([found[2:] for found in slices], np.int64).T
                firsts = starts + [bases[key] for key in keys]
                return [gather_rows(whole, concatenated_ranges(firsts, stops - starts))]
        return [_sliced(decoded[key], found) for key, found in zip(keys, slices, strict=True)]

    def _checked(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """A header has a schema of its own."""
        if not (batch.schema.equals(self._schema) or batch.schema.equals(stored(self._schema))):
            raise ProtocolError("schema", "a block has another schema")
        return with_schema(batch, self._schema)


def _sliced(batch: pa.RecordBatch, found: BlockSlice) -> pa.RecordBatch:
    rows = found.stop - found.start
    return batch if rows == found.block.rows else batch.slice(found.start, rows)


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
