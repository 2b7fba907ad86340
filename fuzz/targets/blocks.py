"""Blocks with valid checksums, which any peer can compute: what is accepted can be read.

An input is a list of entries as for the ``arrow`` target. The first flags choose the schema of the
handle; flag 0x80 marks a header, and 0x40 a block that is stored compressed.
"""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
from xxhash import xxh3_64_intdigest

from fuzz.cursor import ByteCursor
from fuzz.guidance import note
from fuzz.invariants import expect
from fuzz.targets.arrow import ENTRY, LIMIT_BYTES, _columns, _use
from laminar.arrow.buffer.blocks import Block, BlockSlice, encode
from laminar.arrow.buffer.decoding import BlockDecoder
from laminar.arrow.buffer.segments import joined, sized
from laminar.arrow.compression.codec import Level, compress, decompress, original_size
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError

HEADER, COMPRESSED = 0x80, 0x40
BATCHES = {name: pa.record_batch([column], ["x"]) for name, column in _columns().items()}
_HANDLES = [(Concatenator(batch.schema), len(batch)) for batch in BATCHES.values()]


def check(data: bytes) -> None:
    """Decode, slice and concatenate the blocks, as a reader does."""
    concatenator, rows = _HANDLES[ByteCursor(data).u8() % COMPRESSED % len(_HANDLES)]
    decoder = BlockDecoder(concatenator.schema, validate_full=True)
    source, header, batches = ByteCursor(data), None, []
    try:
        while not source.exhausted:
            flags = source.u8()
            block = _block(source.take(source.u16()), flags, rows)
            if flags & HEADER:
                header = block
            else:
                for start in (0, 1):  # the second time, the decoder knows the header
                    batches.append(decoder.decode(BlockSlice(block, header, start, rows)))
    except ProtocolError as error:
        note(str(error))
    for batch in joined(sized(batches), concatenator, LIMIT_BYTES):
        expect(batch.schema == concatenator.schema, "a batch has another schema than its handle")
        _use(batch)


def _block(stored: bytes, flags: int, rows: int) -> Block:
    body = stored
    if flags & COMPRESSED and original_size(stored) <= LIMIT_BYTES:
        body = decompress(stored).to_pybytes()
    return Block(pa.py_buffer(stored), 0, len(stored), len(body), xxh3_64_intdigest(body), rows, 0)


def _entries(batch: pa.RecordBatch, handle: str) -> list[bytes]:
    number = list(BATCHES).index(handle)
    return [
        ENTRY.pack(number | HEADER * (not block.rows), block.size_bytes) + bytes(block.load())
        for block in encode([batch], Concatenator(batch.schema), LIMIT_BYTES)
    ]


def seeds() -> Iterator[tuple[str, bytes]]:
    """A block of every kind of layout, and headers that are missing or do not belong."""
    for name, batch in BATCHES.items():
        yield name, b"".join(_entries(batch, name))
    yield "missing-header", _entries(BATCHES["dictionary"], "dictionary")[1]
    yield "other-schema", b"".join(_entries(BATCHES["dictionary"].slice(0, 3), "int64"))
    body = b"".join(compress([BATCHES["int64"].serialize()], (), Level.ZSTD).buffers)
    yield "compressed", ENTRY.pack(COMPRESSED, len(body)) + body
