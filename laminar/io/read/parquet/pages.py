"""Estimates the memory for the pages of a Parquet column before they are read.

A page is the unit of decompression, and a row reader holds one page of every column, plus the
column's dictionary. Page sizes are not in the footer, only in the page headers (``PageHeader`` of
parquet.thrift, in Thrift's compact protocol).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import pyarrow as pa

from laminar.support.varint import decode_varint

SMALL_CHUNK_BYTES: Final = 1 << 20
"""Column chunks up to this size are assumed to be one page: they rarely have more."""

HEADER_BYTES: Final = 64
"""Enough for the header fields needed: up to four integers, and six of the nested header."""

_I32_FIELD: Final = b"\x15"
"""Thrift's tag for a next field of type i32: a page's type, sizes, checksum or value count."""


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
        dictionary_bytes = page_header(file, chunk.dictionary_page_offset).size_bytes
    return Pages(dictionary_bytes, page_header(file, chunk.data_page_offset).size_bytes)


class PageHeader(NamedTuple):
    """The fields of a Parquet page header that size estimates need."""

    size_bytes: int
    """The uncompressed size of the page."""
    values: int


def page_header(file: pa.NativeFile, offset: int) -> PageHeader:
    """Read the header at ``offset``. Raises ``ValueError`` when there is none."""
    file.seek(offset)
    header = file.read(HEADER_BYTES)
    numbers, position = leading_integers(header, 0)
    inner, _ = leading_integers(header, position + 1)
    if len(numbers) < 3 or not inner:
        raise ValueError(f"no page header at byte {offset}")
    return PageHeader(numbers[1], inner[0])


def leading_integers(header: bytes, position: int) -> tuple[list[int], int]:
    """The consecutive 32-bit fields at ``position`` of a Thrift struct, and where they end."""
    numbers = []
    while header[position : position + 1] == _I32_FIELD:
        number, position = decode_varint(header, position + 1)
        numbers.append(number >> 1)  # zigzag: none is negative
    return numbers, position
