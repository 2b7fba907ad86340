"""Verifies the page checksums of Parquet files that a reader other than Arrow's decodes.

A checksum is the CRC-32 of a page as it is stored, so nothing is decompressed.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.io.dialects import thrift
from laminar.io.read.file_facts import READ_ERRORS, damaged, unreadable
from laminar.io.read.parquet.footer import MAGIC, chunk_ranges, chunk_start, groups_of
from laminar.io.read.parquet.page_scan import read_header

FIRST_PAGE: Final = len(MAGIC)
READ_BYTES: Final = 1 << 20
_STORED_SIZE, _CHECKSUM = 3, 4


def verify(path: str, columns: Collection[str], offsets: range | None = None) -> None:
    """Check the pages of ``columns``, in the row groups that start at one of ``offsets``.

    Raises :class:`~laminar.errors.InputError` if the local file is damaged.
    """
    try:
        with pa.OSFile(path, "rb") as file:
            if not _has_checksums(file, FIRST_PAGE):
                return
            chunks = []
            for group in groups_of(pq.read_metadata(file)):
                if group.num_rows and (offsets is None or chunk_start(group.column(0)) in offsets):
                    chunks += chunk_ranges(group, columns)
            is_intact = all(_is_intact(file, chunk) for chunk in chunks)
    except READ_ERRORS as error:
        raise unreadable(path, "Parquet", error) from error
    if not is_intact:
        raise damaged(path)


def verify_chunks(path: str, name: str, chunks: Sequence[range]) -> None:
    """Like :func:`verify`, for a copy of the file ``name`` that has only these column chunks."""
    with pa.OSFile(path, "rb") as file:
        is_checked = chunks and _has_checksums(file, chunks[0].start)
        if is_checked and not all(_is_intact(file, chunk) for chunk in chunks):
            raise damaged(name)


def _has_checksums(file: pa.NativeFile, page: int) -> bool:
    """Writers set all or none."""
    header = read_header(file, page)
    return header is not None and _CHECKSUM in header[0]


def _is_intact(file: Any, chunk: range) -> bool:
    position = chunk.start
    while position < chunk.stop:
        if (header := read_header(file, position)) is None:
            return False
        fields, start = header
        size, expected = thrift.integer(fields, _STORED_SIZE), thrift.integer(fields, _CHECKSUM)
        if size is None or not 0 <= size <= file.size() - start:
            return False
        position, found = start + size, 0
        if expected is not None:
            for offset in range(start, position, READ_BYTES):
                found = zlib.crc32(file.read_at(min(READ_BYTES, position - offset), offset), found)
            if found != expected % 2**32:
                return False
    return True
