"""Fetches the blocks of one part of a read from a store.

Blocks that are neighbours in an object take one request. The reader verifies their checksums later,
when it decodes them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.blocks import ALIGNMENT, Block, BlockSlice
from laminar.arrow.buffer.decoding import Header
from laminar.errors import CorruptObjectError, NotFoundError
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.stored.client import StoreClient, StoreFolder, object_name
from laminar.shuffle.stored.index import BlockRows, Blocks, StoredIndex
from laminar.shuffle.stored.upload import NONCE
from laminar.storage.cloud.request_threads import REQUESTS_AT_ONCE, all_results

DOWNLOADS_MAX: Final = 64
"""The parts that a node, or the readers of one store without a node, fetch at the same time."""


class _ByteRange(NamedTuple):
    """Neighbouring blocks of one object."""

    object_number: int
    start: int
    stop: int
    blocks: list[int]


def download(
    client: StoreClient,
    output: ShuffleOutput,
    stored_rows: Sequence[BlockRows],
    known_headers: Mapping[int, Header],
) -> list[BlockSlice] | str:
    """Fetch rows of ``output``, or return why it is lost. Blocks the calling thread.

    A missing or damaged object makes the output lost. Any other failure raises ``StoreError``,
    because writing the output again would not help.
    """
    index = output._index
    if index is None:
        raise ValueError(f"{output} is not in a store")
    table = index.blocks
    headers = {block: table.headers.item(block) - 1 for block, _, _ in stored_rows}
    blocks: dict[int, Block | None] = {-1: None}
    for header in set(headers.values()) - {-1}:
        if known := known_headers.get(table.checksums.item(header)):
            blocks[header] = known.block
    byte_ranges = _byte_ranges(table, {*headers, *headers.values()} - blocks.keys())
    if not stored_rows and index.objects:  # an existence check
        byte_ranges = [_ByteRange(index.objects - 1, 0, 1, [])]

    read = partial(_read_range, client, output, index)
    try:
        if len(byte_ranges) > 1:
            results: Iterable[dict[int, Block]] = all_results(read, byte_ranges, REQUESTS_AT_ONCE)
        else:
            results = map(read, byte_ranges)
        for result in results:
            blocks |= result
    except NotFoundError:
        return "it was dropped, or this process sees another store"
    except CorruptObjectError as error:
        return f"it is damaged: {error}"
    return [
        BlockSlice(blocks[block], blocks[headers[block]], start, stop)  # type: ignore[arg-type]
        for block, start, stop in stored_rows
    ]


def _byte_ranges(table: Blocks, needed: Iterable[int]) -> list[_ByteRange]:
    byte_ranges: list[_ByteRange] = []
    for block in sorted(needed):
        number, start = table.objects.item(block), table.offsets.item(block)
        stop = start + table.stored_bytes.item(block)
        blocks: list[int] = []
        if byte_ranges and (byte_ranges[-1].object_number, byte_ranges[-1].stop) == (number, start):
            _, start, _, blocks = byte_ranges.pop()
        blocks.append(block)
        byte_ranges.append(_ByteRange(number, start, stop, blocks))
    return byte_ranges


def _read_range(
    client: StoreClient, output: ShuffleOutput, index: StoredIndex, byte_range: _ByteRange
) -> dict[int, Block]:
    number, start, stop, block_numbers = byte_range
    output_id, table = output._location.id, index.blocks
    place, name = StoreFolder(index.store, index.folder), object_name(output_id, number)
    content = client.read(place, name, start, stop - start)
    blocks = {}
    for block in block_numbers:
        offset, size = table.offsets.item(block), table.size_bytes.item(block)
        data = content.slice(offset - start, table.stored_bytes.item(block))
        if index.is_encrypted:
            data = _decrypted(client, output_id, NONCE.pack(number, offset), data)
        if data.size == size and data.address % ALIGNMENT:  # decompression would align it
            data = pa.py_buffer(data.to_pybytes())
        checksum, rows = table.checksums.item(block), table.rows.item(block)
        blocks[block] = Block(data, 0, data.size, size, checksum, rows, 0)
    return blocks


def _decrypted(client: StoreClient, output_id: bytes, nonce: bytes, data: pa.Buffer) -> pa.Buffer:
    from cryptography.exceptions import InvalidTag  # slow to import

    try:
        plain = client.cipher(output_id).decrypt(nonce, memoryview(data).cast("B"), None)
    except InvalidTag as error:
        raise CorruptObjectError("a block fails its authentication") from error
    return pa.py_buffer(plain)
