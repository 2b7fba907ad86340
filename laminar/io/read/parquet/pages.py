"""The pages of a Parquet column chunk: their headers, sizes and rows, without decoding values.

A page is the unit of decompression, and a row reader holds one page of every column, plus the
column's dictionary. Page sizes are not in the footer, only in each ``PageHeader``.

All fields that Laminar uses precede the page's statistics, which can be long. A size estimate
therefore reads only the start of a header, and a walk over the pages reads all of it. A walk does
not report damage: its result is then incomplete or None, and Arrow's reader has the error.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import pyarrow as pa

from laminar.io.dialects import thrift
from laminar.io.read.parquet.footer import chunk_start
from laminar.support.varint import decode_varint

HEADER_START_BYTES: Final = 64
"""Enough for the header fields needed: up to four integers, and six of the nested header."""

HEADER_READS_BYTES: Final = (1 << 10, 64 << 10, 16 << 20)
"""A page header is short, unless it has long statistics. The last size is Arrow's limit."""

SMALL_CHUNK_BYTES: Final = 1 << 20
"""Column chunks up to this size are assumed to be one page: they rarely have more."""

CONTENT_BYTES_MAX: Final = 32 << 20

_CODECS: Final = {
    "SNAPPY": "snappy",
    "GZIP": "gzip",
    "BROTLI": "brotli",
    "ZSTD": "zstd",
    "LZ4": "lz4_raw",
    "LZ4_RAW": "lz4_raw",
}
_SIZE, _STORED_SIZE, _CHECKSUM, _DATA, _DICTIONARY, _DATA_V2 = 2, 3, 4, 5, 7, 8
_VALUES, _ENCODING, _ROWS_V2, _ENCODING_V2 = 1, 2, 3, 4
_INDEX_ENCODINGS: Final = (2, 8)


class Page(NamedTuple):
    """What the header of a page says."""

    size_bytes: int
    """The decompressed size."""
    stored_bytes: int
    checksum: int | None
    values: int
    rows: int | None
    """Only version 2 of data pages states them."""
    is_dictionary: bool
    has_indices: bool
    start: int = 0
    """The offset of the stored bytes, which follow the header. Only :func:`read_page` sets it."""


def peek_page(file: Any, offset: int) -> Page:
    """Read the start of the header at ``offset``. Raises ``ValueError`` if there is none."""
    try:
        return _parse(file.read_at(HEADER_START_BYTES, offset))
    except LookupError:
        raise ValueError(f"no page header at byte {offset}") from None


def read_page(file: Any, offset: int) -> Page | None:
    """Read the whole header at ``offset``; None if there is none."""
    for size in HEADER_READS_BYTES:
        try:
            data = file.read_at(size, offset)
            return _parse(data)._replace(start=offset + thrift.struct_end(data, 0))
        except IndexError:
            continue
        except (KeyError, ValueError, OverflowError, RecursionError):
            return None
    return None


def _parse(data: bytes) -> Page:
    """Raises ``IndexError`` if ``data`` is too short, and ``KeyError`` if it is no header."""
    outer, kind, at = thrift.leading_integers(data, 0)
    inner = thrift.leading_integers(data, at)[0] if kind in (_DATA, _DICTIONARY, _DATA_V2) else {}
    encoding = inner.get(_ENCODING_V2 if kind == _DATA_V2 else _ENCODING)
    return Page(
        size_bytes=outer[_SIZE],
        stored_bytes=outer[_STORED_SIZE],
        checksum=outer[_CHECKSUM] % 2**32 if _CHECKSUM in outer else None,
        values=inner.get(_VALUES, 0),
        rows=inner.get(_ROWS_V2) if kind == _DATA_V2 else None,
        is_dictionary=kind == _DICTIONARY,
        has_indices=kind != _DICTIONARY and encoding in _INDEX_ENCODINGS,
    )


class Pages(NamedTuple):
    """The largest pages of a column chunk, in bytes, decompressed."""

    dictionary_bytes: int
    data_bytes: int

    @property
    def held_bytes(self) -> int:
        """Memory held while the chunk is read: the decoded dictionary, and a page buffer."""
        return self.dictionary_bytes + max(self)

    @property
    def peak_bytes(self) -> int:
        """``held_bytes`` plus the page that is being decompressed."""
        return self.held_bytes + max(self)


def pages_of(file: pa.NativeFile, chunk: Any) -> Pages:
    """Read the first page headers of ``chunk``, a ``pyarrow.parquet.ColumnChunkMetaData``.

    They are taken as representative. Raises ``ValueError`` if there is no page.
    """
    size = int(chunk.total_uncompressed_size)
    if size <= SMALL_CHUNK_BYTES:
        return Pages(size if chunk.has_dictionary_page else 0, size)
    dictionary_bytes = 0
    if chunk.has_dictionary_page:
        dictionary_bytes = peek_page(file, chunk.dictionary_page_offset).size_bytes
    return Pages(dictionary_bytes, peek_page(file, chunk.data_page_offset).size_bytes)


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
