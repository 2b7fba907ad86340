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
from collections.abc import Hashable, Iterable, Iterator, Sequence, Set
from typing import Final, NamedTuple, Protocol, TypeAlias

import numpy as np
import pyarrow as pa
from xxhash import xxh3_64

from laminar.arrow.buffer.segments import Numbers, PartitionIndex
from laminar.arrow.codec import Piece, split_rows, stream_buffers
from laminar.arrow.compression.codec import decompress, original_size
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError

BLOCK_BYTES: Final = 1 << 20
"""The size that blocks are cut to, unless a row is larger."""

ALIGNMENT: Final = 8
"""In memory, a block starts at a multiple of this, as Arrow's buffers must."""

END_OF_STREAM: Final = b"\xff\xff\xff\xff\0\0\0\0"
"""Arrow's marker after the last IPC message."""

BLOCK_OVERHEAD_BYTES: Final = 320
"""The memory of a resident block beside its bytes."""

HASHED_BYTES_MAX: Final = 64 << 10
"""xxhash releases the GIL for more. Getting it back takes longer than hashing a whole block."""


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
    def content(self) -> tuple[int, int]:
        """A key that is equal for blocks with the same bytes."""
        return self.checksum, self.size_bytes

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
        if _checksum_of(data) != self.checksum:
            raise ProtocolError("checksum", "a block does not have its checksum")
        return data


class BlockSlice(NamedTuple):
    """A range of the rows of a block."""

    block: Block
    header: Block | None
    start: int
    stop: int


Found: TypeAlias = BlockSlice | Piece
"""Rows of a run. A piece is a slice of rows that are not yet encoded, in the types for sorting."""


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

    def slices(self, start: int, stop: int, bytes_max: int = sys.maxsize) -> Iterator[Found]:
        """The blocks of a range of rows. Pieces that are not encoded have up to ``bytes_max``."""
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

    def shared_headers(self) -> set[tuple[int, int]]:
        """The checksum and the size of each header that several blocks use."""
        headers = np.frombuffer(self._table[1], np.int64)[_NUMBERS - 1 :: _NUMBERS]
        (shared,) = (np.bincount(headers)[1:] > 1).nonzero()
        return {self._block(number).content for number in shared.tolist()}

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
    runs: Sequence[Run],
    ranges: Iterable[tuple[int, int]],
    skip: int = 0,
    count: int = sys.maxsize,
    bytes_max: int = sys.maxsize,
) -> Iterator[Found]:
    """Up to ``count`` rows of ``ranges`` of partitions after the first ``skip``.

    They are ordered by partition and then by run. ``bytes_max`` is that of :meth:`Run.slices`.
    """
    if len(runs) > 1:
        ranges = [(number, number + 1) for bounds in ranges for number in range(*bounds)]
    for first, stop in ranges:
        for run in runs:
            start, end = run.index.span(first, stop)
            if end - start <= skip:
                skip -= max(0, end - start)
                continue
            start, end, skip = start + skip, min(end, start + skip + count), 0
            yield from run.slices(start, end, bytes_max)
            count -= end - start
            if count <= 0:
                return


def encode(
    batches: Iterable[pa.RecordBatch],
    concatenator: Concatenator,
    block_bytes: int,
    kept_addresses: Set[int] = frozenset(),
) -> Iterator[Block]:
    """``batches`` as the blocks of one run, in buffers of their own.

    ``kept_addresses`` are those of dictionary buffers that outlive the encoding. Such dictionaries
    are encoded once, even if the batches alternate between them.
    """
    if concatenator.grain_bytes > BLOCK_BYTES:  # thousands of fields: a block would be metadata
        block_bytes = max(block_bytes, 2 * concatenator.grain_bytes)
    header_by_content: dict[tuple[int, int], int] = {}
    header_by_address: dict[Hashable, int] = {}
    count = header = 0
    previous: pa.RecordBatch | None = None
    for batch in batches:
        for piece in split_rows(batch, block_bytes, sys.maxsize):
            rows = concatenator.prune(concatenator.trim(piece.rows))
            data = rows.serialize()
            if concatenator.encoded_columns:
                address = concatenator.dictionary_address(rows, kept_addresses)
                if address in header_by_address:
                    header = header_by_address[address]
                elif not (previous and concatenator.share_dictionaries([previous, rows])):
                    block = resident(_header_of(rows, data.size), 0, 0)
                    header = header_by_content.setdefault(block.content, count + 1)
                    if header > count:
                        count += 1
                        yield block
                if address is not None:
                    header_by_address[address] = header
                previous = rows
            count += 1
            yield resident(data, rows.num_rows, header)


def resident(data: pa.Buffer, rows: int, header: int) -> Block:
    """The block that consists of ``data``."""
    size = data.size
    return tuple.__new__(Block, (data, 0, size, size, _checksum_of(data), rows, header))


def _checksum_of(data: pa.Buffer) -> int:
    view, digest = memoryview(data), xxh3_64()
    for start in range(0, len(view), HASHED_BYTES_MAX):
        digest.update(view[start : start + HASHED_BYTES_MAX])
    return digest.intdigest()


def _header_of(batch: pa.RecordBatch, batch_bytes: int) -> pa.Buffer:
    """The messages that precede ``batch`` in an IPC stream."""
    buffers, size = stream_buffers([batch])
    return pa.py_buffer(b"".join(buffers)[: size - batch_bytes - len(END_OF_STREAM)])
