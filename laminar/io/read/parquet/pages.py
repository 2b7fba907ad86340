"""Estimates the memory for the pages of a Parquet column before they are read.

A page is the unit of decompression, and a row reader holds one page of every column, plus the
column's dictionary. Page sizes are not in the footer, only in the page headers.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import pyarrow as pa

from laminar.io.read.parquet.page_headers import peek_page

SMALL_CHUNK_BYTES: Final = 1 << 20
"""Column chunks up to this size are assumed to be one page: they rarely have more."""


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
