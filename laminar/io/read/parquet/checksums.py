"""Verifies the page checksums of Parquet files that a reader other than Arrow's decodes.

A checksum is the CRC-32 of a page as it is stored, so nothing is decompressed.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.io.read.file_facts import READ_ERRORS, damaged, unreadable
from laminar.io.read.parquet.footer import MAGIC, chunk_ranges, chunk_start, groups_of
from laminar.io.read.parquet.pages import read_page

FIRST_PAGE: Final = len(MAGIC)
READ_BYTES: Final = 1 << 20


def verify(path: str, columns: Collection[str], offsets: range | None = None) -> None:
    """Check the pages of ``columns``, in the row groups that start at one of ``offsets``.

    Raises :class:`~laminar.errors.InputError` if the local file is damaged.
    """
    try:
        with pa.OSFile(path, "rb") as file:
            if not _has_checksums(file, [FIRST_PAGE]):
                return
            chunks = []
            for group in groups_of(pq.read_metadata(file)):
                if group.num_rows and (offsets is None or chunk_start(group.column(0)) in offsets):
                    chunks += chunk_ranges(group, columns)
            is_intact = _are_intact(file, chunks, FIRST_PAGE)
    except READ_ERRORS as error:
        raise unreadable(path, "Parquet", error) from error
    if not is_intact:
        raise damaged(path)


def verify_chunks(path: str, name: str, chunks: Sequence[range]) -> None:
    """Like :func:`verify`, for a copy of the file ``name`` that has only these column chunks."""
    with pa.OSFile(path, "rb") as file:
        if not _are_intact(file, chunks):
            raise damaged(name)


def _are_intact(file: pa.NativeFile, chunks: Sequence[range], *other_pages: int) -> bool:
    """The headers at ``other_pages`` only help to tell whether the file has checksums."""
    is_checked = _has_checksums(file, [*other_pages, *(chunk.start for chunk in chunks)])
    return not is_checked or all(_is_intact(file, chunk) for chunk in chunks)


def _has_checksums(file: pa.NativeFile, offsets: Sequence[int]) -> bool:
    """Writers set all or none, so the first intact header tells. Without one, assume checksums."""
    for offset in offsets:
        page = read_page(file, offset)
        if page is not None and (page.checksum is not None or page.values or page.is_dictionary):
            return page.checksum is not None
    return True


def _is_intact(file: Any, chunk: range) -> bool:
    position = chunk.start
    while position < chunk.stop:
        page = read_page(file, position)
        if page is None or not 0 <= page.stored_bytes <= file.size() - page.start:
            return False
        position, found = page.start + page.stored_bytes, 0
        if page.checksum is not None:
            for offset in range(page.start, position, READ_BYTES):
                found = zlib.crc32(file.read_at(min(READ_BYTES, position - offset), offset), found)
            if found != page.checksum:
                return False
    return True
