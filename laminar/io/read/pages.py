"""How much memory the pages of a Parquet column take, known before they are read.

A page is the smallest thing that can be decompressed, and a reader of rows holds one of every
column, with the column's dictionary. Footers do not say how large pages are; the headers in
front of them do (``PageHeader`` of parquet.thrift, in Thrift's compact protocol).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import pyarrow as pa

SMALL_CHUNK_BYTES: Final = 1 << 20
"""Column chunks up to this size are taken for one page: they hardly ever have more."""

HEADER_BYTES: Final = 64
"""What is needed of a header is within so many bytes: up to four numbers, and one of the next."""

_I32_FIELD: Final = b"\x15"
"""The next field, which is of 32 bits: the type, sizes and checksum of a page, its values."""


class Pages(NamedTuple):
    """The largest pages of a column chunk, in bytes, decompressed."""

    dictionary_bytes: int
    data_bytes: int

    @property
    def held_bytes(self) -> int:
        """What stays while the chunk is read: the decoded dictionary, and a buffer for pages."""
        return self.dictionary_bytes + max(self)

    @property
    def peak_bytes(self) -> int:
        """The same with the page that is being decompressed."""
        return self.held_bytes + max(self)


def pages_of(file: pa.NativeFile, chunk: Any) -> Pages:
    """Look at the first pages of ``chunk``, a ``pyarrow.parquet.ColumnChunkMetaData``.

    They speak for all. Raises ``ValueError`` when there is no page.
    """
    size = int(chunk.total_uncompressed_size)
    if size <= SMALL_CHUNK_BYTES:
        return Pages(size if chunk.has_dictionary_page else 0, size)
    return Pages(
        page_header(file, chunk.dictionary_page_offset).size_bytes
        if chunk.has_dictionary_page
        else 0,
        page_header(file, chunk.data_page_offset).size_bytes,
    )


class PageHeader(NamedTuple):
    """What stands in front of a page."""

    size_bytes: int
    """Of the page when it is decompressed."""
    values: int


def page_header(file: pa.NativeFile, offset: int) -> PageHeader:
    """Read the header at ``offset``. Raises ``ValueError`` when there is none."""
    file.seek(offset)
    header = file.read(HEADER_BYTES)
    numbers: list[int] = []
    position = 0
    while header[position : position + 1] == _I32_FIELD:
        number, position = _varint(header, position + 1)
        numbers.append(number >> 1)  # zigzag: none is negative
    inner = header[position + 1 : position + 2]
    if len(numbers) < 3 or inner != _I32_FIELD:
        raise ValueError(f"no page header at byte {offset}")
    values, _ = _varint(header, position + 2)
    return PageHeader(numbers[1], values >> 1)


def _varint(data: bytes, position: int) -> tuple[int, int]:
    number = shift = 0
    while data[position] & 0x80:
        number |= (data[position] & 0x7F) << shift
        shift += 7
        position += 1
    return number | data[position] << shift, position + 1
