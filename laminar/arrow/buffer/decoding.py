"""Decodes blocks to record batches, and each large header only once. Pure.

Invariant: rows get the dictionaries that they were stored with. Once a header is cached, the cost
of decoding a block follows the size of its rows, however large its dictionaries are.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate, groupby
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.blocks import Block, BlockSlice, Found, in_memory, resident
from laminar.arrow.buffer.segments import UNCOPIED_GRAINS, joined
from laminar.arrow.codec import BatchDecoder, Piece
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.dictionaries import dictionaries_in, index_schema, with_dictionaries
from laminar.errors import ProtocolError
from laminar.partition.gather import gather_rows, ranges

GATHERED_SLICES_MIN: Final = 8
"""With more slices per block, gathering their rows is faster than slicing the blocks."""

JOINED_BYTES_MAX: Final = 2 << 20

CACHED_HEADER_BYTES_MIN: Final = 8 << 10
"""A smaller header costs no more to fetch and decode than a block does."""

CACHED_HEADERS_MAX: Final = 256


class Header(NamedTuple):
    """A verified header in memory, and the dictionaries that point into it."""

    block: Block
    schema: pa.Schema
    dictionaries: list[Any]
    memory_bytes: int


class HeaderCache:
    """The large headers that were decoded last: ``bytes_max`` of them, or else the newest.

    Any thread may use the cache, because a change replaces :attr:`headers`.
    """

    def __init__(self, bytes_max: int) -> None:
        self.headers: dict[int, Header] = {}
        """The headers by checksum, newest first."""
        self._bytes_max = bytes_max

    def add(self, header: Header) -> None:
        """Cache ``header`` if it is large, and evict the oldest headers beyond the limits."""
        if header.block.size_bytes < CACHED_HEADER_BYTES_MIN:
            return
        size = header.memory_bytes
        kept = {header.block.checksum: header}
        for checksum, older in self.headers.items():
            size += older.memory_bytes
            if size > self._bytes_max or len(kept) == CACHED_HEADERS_MAX:
                break
            kept.setdefault(checksum, older)
        self.headers = kept

    def clear(self) -> None:
        self.headers = {}


class BlockDecoder:
    """Decodes the slices of one read. Decoders of any schemas can share a ``cache``."""

    def __init__(
        self, schema: pa.Schema, cache: HeaderCache | None = None, *, validate_full: bool = False
    ) -> None:
        self._schema = schema
        self._cache = cache or HeaderCache(0)
        self._validate_full = validate_full
        self._decoder = BatchDecoder(0, validate_full=validate_full)
        self._index_schema: pa.Schema | None = None
        self._header: Header | None = None
        """The header of the previous block."""

    def decode(self, found: BlockSlice) -> pa.RecordBatch:
        """The rows of ``found``. Raises as :meth:`Block.load` does."""
        return _sliced(self._decode_block(found.block, found.block.load(), found.header), found)

    def _decode_block(self, block: Block, data: pa.Buffer, header: Block | None) -> pa.RecordBatch:
        if header is None:
            self._decoder.expect(self._schema)
            batch = self._decoder.decode(data, False)
        elif (known := self._known_header(header)) is not None:
            batch = self._decode_indices(data, known)
        else:
            batch = self._decode_with_header(data, header)
        if batch.num_rows != block.rows:
            raise ProtocolError("arrow", f"a block has {batch.num_rows} of its {block.rows} rows")
        return batch

    def _known_header(self, header: Block) -> Header | None:
        if self._header is None or self._header.block.checksum != header.checksum:
            cached = self._cache.headers.get(header.checksum)
            self._header = cached if cached and cached.schema.equals(self._schema) else None
        return self._header

    def _decode_indices(self, data: pa.Buffer, header: Header) -> pa.RecordBatch:
        if self._index_schema is None:
            self._index_schema = index_schema(self._schema)
        self._decoder.expect(self._index_schema)
        indices = self._decoder.decode(data, False)
        try:
            return with_dictionaries(
                indices, self._schema, header.dictionaries, check_bounds=self._validate_full
            )
        except (pa.ArrowException, ValueError) as error:
            raise ProtocolError("arrow", f"a block does not fit its header: {error}") from error

    def _decode_with_header(self, data: pa.Buffer, header: Block) -> pa.RecordBatch:
        stream = pa.py_buffer(b"".join([header.load(), data]))
        batch = self._checked(self._decoder.decode(stream, True))
        dictionaries = [found for column in batch.columns for found in dictionaries_in(column)]
        size = header.size_bytes
        loaded = Block(stream, 0, size, size, header.checksum, 0, 0)
        self._header = Header(loaded, self._schema, dictionaries, stream.size)
        self._cache.add(self._header)
        return batch

    def decode_all(self, rows: Sequence[Found], concatenator: Concatenator) -> list[pa.RecordBatch]:
        """``rows`` in order. Pieces are copied, because each keeps its whole run in memory."""
        batches: list[pa.RecordBatch] = []
        group: Any
        for kind, group in groupby(rows, type):
            if kind is BlockSlice:
                batches += self.decode_slices(list(group), concatenator)
                continue
            self._decoder.expect(self._schema)
            for data, _ in serialized(list(group), concatenator):
                batches.append(self._decoder.decode(data, False))
        return batches

    def decode_slices(
        self, slices: Sequence[BlockSlice], concatenator: Concatenator
    ) -> list[pa.RecordBatch]:
        """The rows of ``slices``, in order. Each block is read and decoded once."""
        if len(slices) == 1:
            return [self.decode(slices[0])]
        keys = [(id(block[0]), block[1]) for block, _, _, _ in slices]  # their identities
        distinct = dict(zip(keys, slices, strict=True))
        # All checksums first, because each would evict the code of decoding from the CPU's cache.
        loaded = [block.load() for block in in_memory([found[0] for found in distinct.values()])]
        decoded = {
            key: self._decode_block(found.block, data, found.header)
            for (key, found), data in zip(distinct.items(), loaded, strict=True)
        }
        if len(slices) > GATHERED_SLICES_MIN * len(decoded) and len(self._schema):
            whole, *separate = concatenator.join(list(decoded.values()))
            if not separate:
                bases = dict(
                    zip(decoded, accumulate(map(len, decoded.values()), initial=0), strict=False)
                )
                starts, stops = np.array([found[2:] for found in slices], np.int64).T
                firsts = starts + [bases[key] for key in keys]
                return [gather_rows(whole, ranges(firsts, stops - starts))]
        return [_sliced(decoded[key], found) for key, found in zip(keys, slices, strict=True)]

    def _checked(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """A header has a schema of its own."""
        if not (batch.schema.equals(self._schema) or batch.schema.equals(stored(self._schema))):
            raise ProtocolError("schema", "a block has another schema")
        return with_schema(batch, self._schema)


def serialized(pieces: list[Piece], concatenator: Concatenator) -> Iterator[tuple[pa.Buffer, int]]:
    """Encode slices of sorted runs, each with its rows. Small ones are joined, which costs less."""
    alone_bytes = UNCOPIED_GRAINS * concatenator.grain_bytes
    for batch in joined(pieces, concatenator, JOINED_BYTES_MAX, alone_bytes):
        # One at a time, so that each is still in the CPU's cache for its checksum.
        yield concatenator.trim(batch).serialize(), batch.num_rows


def excerpt(block: Block, spans: Sequence[tuple[int, int]], concatenator: Concatenator) -> Block:
    """The rows of ``block`` in these ranges, as a block of their own for the same header.

    Raises as :meth:`Block.load` does.
    """
    decoder = BlockDecoder(concatenator.index_schema)
    if len(spans) == 1:
        indices = decoder.decode(BlockSlice(block, None, *spans[0]))
    else:
        starts, stops = np.array(spans, np.int64).T
        whole = decoder.decode(BlockSlice(block, None, 0, block.rows))
        indices = gather_rows(whole, ranges(starts, stops - starts))
    return resident(concatenator.trim(indices).serialize(), indices.num_rows, 0)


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
