"""Chunks of keyed state: rows stored as objects, with large ones sorted by partitioning hash.

An object consists of blocks. Each is an Arrow IPC stream whose checksum is in the
:class:`~.snapshot.ChunkRef` that references it. A node therefore reads only the blocks with rows
for its vnodes, and detects any corruption in them.
"""

from __future__ import annotations

import re
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import BatchDecoder, BatchEncoder
from laminar.config import Compression
from laminar.errors import CorruptObjectError, ProtocolError
from laminar.partition.gather import gather_rows
from laminar.partition.hashing import hash_columns, vnodes_of
from laminar.state.columns import Frozen, cast_columns
from laminar.state.snapshot import CHUNK_FORMAT, ChunkRef
from laminar.storage.store import Data, Store, checksum, verify

BLOCK_BYTES: Final = 4 << 20
OBJECT_BYTES: Final = 64 << 20
SORTED_BYTES: Final = 32 << 20
"""Rows are sorted in pieces of this size, which bounds the memory for the copy."""
WRITE_BYTES: Final = OBJECT_BYTES + SORTED_BYTES
"""About the memory that storing a large snapshot takes."""
READ_BYTES: Final = 32 << 20
COMPRESSION: Final[Compression] = "lz4"
_BYTES_MAX: Final = 1 << 62
HIGHEST: Final = 0xFFFF
"""The maximum 16-bit hash prefix."""


class Block(NamedTuple):
    """A batch of rows that is read as a unit."""

    rows: pa.RecordBatch
    lowest: int
    """The minimum of the top 16 bits of the rows' partitioning hashes."""
    highest: int
    """The maximum of the top 16 bits of the rows' partitioning hashes."""
    removed: bool = False
    """Whether the rows are tombstones: the keys of deleted rows."""


def write_blocks(
    store: Store, name: str, blocks: Iterable[Block], compression: Compression | None = None
) -> list[ChunkRef]:
    """Store ``blocks`` in the object ``name``, continuing in further objects if they are large."""
    refs: list[ChunkRef] = []
    data: list[Data] = []
    start, current = 0, name
    for rows, lowest, highest, removed in blocks:
        buffers = BatchEncoder(_BYTES_MAX, compression).encode(rows).buffers
        size = sum(map(len, buffers))
        if start and start + size > OBJECT_BYTES:
            store.create(current, data)
            data, start, current = [], 0, f"{name}.{len(refs)}"
        crc = checksum(buffers)
        refs.append(
            ChunkRef(current, size, crc, len(rows), start, lowest, highest, removed, CHUNK_FORMAT)
        )
        data += buffers
        start += size
    if data:
        store.create(current, data)
    return refs


class Delta:
    """An incremental or full snapshot. It is stored once, by the first checkpoint that needs it."""

    def __init__(
        self,
        number: int,
        schema: pa.Schema,
        placed_by: Sequence[str],
        rows: Sequence[Frozen],
        count: int,
        removed: Sequence[Sequence[Frozen]],
    ) -> None:
        """``schema`` begins with the key columns, the only ones that ``removed`` has."""
        self.count = count
        self._name = f"{number:012}"
        self._schema = schema
        self._placed_by = placed_by
        self._rows = rows
        self._removed = removed
        self.refs: Sequence[ChunkRef] | None = None
        """The chunks, once they are stored."""
        self._writing = threading.Lock()

    def store(self, store: Store, prefix: str) -> Sequence[ChunkRef]:
        """Store the chunks under ``prefix`` unless they are already stored, and return them."""
        with self._writing:
            if self.refs is None:
                batches = [(batch, removed) for batch, removed in self._batches() if batch.num_rows]
                # One block is read whole: sorting cannot help, and compression costs more time.
                small = sum(batch.nbytes for batch, _ in batches) <= BLOCK_BYTES
                blocks = self._blocks(batches, small=small)
                compression = None if small else COMPRESSION
                self.refs = write_blocks(store, f"{prefix}@{self._name}", blocks, compression)
                self._rows = self._removed = ()
            return self.refs

    def _blocks(
        self, batches: Iterable[tuple[pa.RecordBatch, bool]], *, small: bool
    ) -> Iterator[Block]:
        for batch, removed in batches:
            if small:
                yield Block(self._typed(batch), 0, HIGHEST, removed)
                continue
            for rows, lowest, highest in _cut(batch, self._placed_by):
                yield Block(self._typed(rows), lowest, highest, removed)

    def _batches(self) -> Iterator[tuple[pa.RecordBatch, bool]]:
        """Yield the tombstones before the live rows: a deleted key may have been reinserted."""
        names = self._schema.names
        for keys in self._removed:
            columns = [frozen() for frozen in keys]
            yield pa.RecordBatch.from_arrays(columns, names[: len(keys)]), True
        columns = [frozen() for frozen in self._rows]
        yield pa.RecordBatch.from_arrays(columns, names), False

    def _typed(self, block: pa.RecordBatch) -> pa.RecordBatch:
        """Cast the view columns of ``block`` to the types of the state."""
        schema = pa.schema(list(self._schema)[: block.num_columns])
        columns = cast_columns(block.columns, schema.types)
        schema = schema.with_metadata(self._schema.metadata)
        return pa.RecordBatch.from_arrays(columns, schema=schema)


def rows_per_block(batch: pa.RecordBatch) -> int:
    """How many rows of ``batch`` fill a block."""
    return max(1, batch.num_rows * BLOCK_BYTES // max(1, batch.nbytes))


def _cut(
    batch: pa.RecordBatch, placed_by: Sequence[str]
) -> Iterator[tuple[pa.RecordBatch, int, int]]:
    """Sort the rows by 16-bit hash prefix; yield blocks with their minimum and maximum prefix."""
    rows = rows_per_block(batch)
    piece_rows = rows * max(1, SORTED_BYTES // BLOCK_BYTES)
    for first in range(0, batch.num_rows, piece_rows):
        piece = batch.slice(first, piece_rows)
        hashes = hash_columns([piece[name] for name in placed_by])
        places = (hashes >> np.uint64(48)).astype(np.uint16)
        order = np.argsort(places, kind="stable")  # a radix sort for 16-bit values
        for start in range(0, len(order), rows):
            block = order[start : start + rows]
            yield gather_rows(piece, block), int(places[block[0]]), int(places[block[-1]])


class RestoredDelta:
    """The chunks that a state was restored from, as the base of its next snapshots.

    They are referenced as they are, or copied from the store if they have rows of other nodes. A
    full snapshot would have to copy the state in memory.
    """

    def __init__(self, source: Store, placed_by: Sequence[str]) -> None:
        self.count = 0
        self.refs: Sequence[ChunkRef] | None = []
        """The chunks, once they are stored."""
        self._source = source
        self._placed_by = placed_by
        self._parts: list[tuple[ChunkRef, Sequence[int] | None, int]] = []
        self._writing = threading.Lock()

    def add(self, chunk: ChunkRef, rows: int, vnodes: Sequence[int], vnode_count: int) -> None:
        """``chunk`` had ``rows`` rows of these vnodes."""
        if not rows:
            return
        self.count += rows
        is_whole = rows == chunk.rows
        self._parts.append((chunk, None if is_whole else vnodes, vnode_count))
        self.refs = [*self.refs, chunk] if is_whole and self.refs is not None else None

    def store(self, store: Store, prefix: str) -> Sequence[ChunkRef]:
        """See :meth:`Delta.store`."""
        with self._writing:
            if self.refs is None:
                written = write_blocks(store, f"{prefix}@restored", self._copies(), COMPRESSION)
                copies = iter(written)
                self.refs = [
                    chunk if vnodes is None else next(copies) for chunk, vnodes, _ in self._parts
                ]
            return self.refs

    def _copies(self) -> Iterator[Block]:
        for chunk, vnodes, vnode_count in self._parts:
            if vnodes is not None:
                own = read_chunks(self._source, [chunk], self._placed_by, vnodes, vnode_count)
                for rows, _ in own:
                    yield Block(rows, chunk.lowest, chunk.highest, chunk.removed)


def least_rows(chunks: Sequence[ChunkRef]) -> int:
    """The rows of the largest snapshot among ``chunks``, less those that may have been deleted."""
    rows: Counter[str] = Counter()
    for chunk in chunks:
        rows[re.sub(r"\.\d+$", "", chunk.name)] += 0 if chunk.removed else chunk.rows
    return max(0, max(rows.values(), default=0) - sum(ref.rows for ref in chunks if ref.removed))


def read_chunks(
    store: Store,
    chunks: Sequence[ChunkRef],
    placed_by: Sequence[str],
    vnodes: Sequence[int],
    vnode_count: int,
) -> Iterator[tuple[pa.RecordBatch, ChunkRef]]:
    """Yield the rows of these vnodes, in order, with their chunk.

    Raises :class:`~laminar.errors.CorruptObjectError` if a chunk is corrupt.
    """
    for chunk in chunks:
        chunk.check_version()
    wanted = np.zeros(vnode_count, np.bool_)
    wanted[list(vnodes)] = True
    needed = [chunk for chunk in chunks if wanted[_span(chunk, vnode_count)].any()]
    for run in _runs(needed):
        data = store.read(run[0].name, run[0].start, sum(chunk.bytes for chunk in run))
        for chunk in run:
            batch = _decoded(chunk, data.slice(chunk.start - run[0].start, chunk.bytes))
            if not wanted[_span(chunk, vnode_count)].all():
                hashes = hash_columns([batch[name] for name in placed_by])
                here = np.flatnonzero(wanted[vnodes_of(hashes, vnode_count)])
                batch = gather_rows(batch, here)
            yield batch, chunk


def _span(chunk: ChunkRef, vnode_count: int) -> slice:
    """The vnodes that ``chunk`` may have rows of."""
    ends = np.array([chunk.lowest << 48, (chunk.highest + 1 << 48) - 1], np.uint64)
    first, last = vnodes_of(ends, vnode_count).tolist()
    return slice(first, last + 1)


def _runs(chunks: Sequence[ChunkRef]) -> Iterator[list[ChunkRef]]:
    """Group contiguous chunks, so that each group takes one read."""
    run: list[ChunkRef] = []
    for chunk in chunks:
        if run:
            last = run[-1]
            follows = (chunk.name, chunk.start) == (last.name, last.start + last.bytes)
            if not follows or last.start + last.bytes - run[0].start >= READ_BYTES:
                yield run
                run = []
        run.append(chunk)
    if run:
        yield run


def _decoded(chunk: ChunkRef, data: pa.Buffer) -> pa.RecordBatch:
    where = f"{chunk.name} (at byte {chunk.start:,})"
    verify(where, data, chunk.checksum)
    try:
        return BatchDecoder(_BYTES_MAX).decode(data, True)
    except ProtocolError as error:
        raise CorruptObjectError(f"{where} is not a valid state chunk: {error.detail}") from error
