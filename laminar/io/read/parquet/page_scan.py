"""Lists the pages of a Parquet column chunk, and counts their rows without decoding values.

Nothing here reports damage: a result is then incomplete or None, and Arrow's reader has the error.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import pyarrow as pa

from laminar.io.read.parquet.footer import chunk_start
from laminar.io.read.parquet.page_headers import Page, read_page
from laminar.support.varint import decode_varint

CONTENT_BYTES_MAX: Final = 32 << 20

_CODECS: Final = {
    "SNAPPY": "snappy",
    "GZIP": "gzip",
    "BROTLI": "brotli",
    "ZSTD": "zstd",
    "LZ4": "lz4_raw",
    "LZ4_RAW": "lz4_raw",
}


def scan_pages(file: Any, chunk: Any) -> Iterator[Page]:
    """The pages of a ``pyarrow.parquet.ColumnChunkMetaData``, up to the first invalid one."""
    position = chunk_start(chunk)
    end = position + chunk.total_compressed_size
    while position < end and (page := read_page(file, position)):
        position = page.start + page.stored_bytes
        if page.size_bytes < 0 or not page.start <= position <= end:
            return
        yield page


def content_of(file: Any, chunk: Any, page: Page) -> bytes | None:
    """A dictionary page or a data page of version 1, unless it is large or has a legacy codec."""
    if page.size_bytes > CONTENT_BYTES_MAX:
        return None
    content: bytes = file.read_at(page.stored_bytes, page.start)
    if chunk.compression != "UNCOMPRESSED":
        decompress: Any = pa.decompress
        try:
            content = decompress(content, page.size_bytes, _CODECS[chunk.compression], asbytes=True)
        except (KeyError, OSError, pa.ArrowException):
            return None
    return content if len(content) == page.size_bytes else None


def count_rows(file: Any, chunk: Any, column: Any, page: Page, enough: int) -> int | None:
    """The rows that start in a page of a list ``column``. Counting may stop at ``enough``."""
    if page.rows is not None:
        return page.rows
    content = content_of(file, chunk, page)
    if content is None:
        return None
    levels = content[4 : 4 + int.from_bytes(content[:4], "little")]
    try:
        return _count_zeros(levels, column.max_repetition_level.bit_length(), page.values, enough)
    except (IndexError, ValueError):
        return None


def _count_zeros(levels: bytes, width: int, values: int, enough: int) -> int:
    """Levels of ``width`` bits are stored in runs, which repeat one level or pack groups of 8."""
    zeros = position = 0
    while values > 0 and zeros < enough:
        header, position = decode_varint(levels, position)
        length, is_packed = divmod(header, 2)
        count = min(values, 8 * length if is_packed else length)
        if is_packed:
            packed = levels[position : position + length * width]
            if count * width > 8 * len(packed):
                raise ValueError("the levels are incomplete")
            bits = nonzero = int.from_bytes(packed, "little")
            for shift in range(1, width):
                nonzero |= bits >> shift
            lowest_bits = ((1 << count * width) - 1) // ((1 << width) - 1)
            zeros += count - (nonzero & lowest_bits).bit_count()
            position += len(packed)
        else:
            zeros += 0 if levels[position] else count
            position += 1
        values -= count
    return zeros
