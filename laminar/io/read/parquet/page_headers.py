"""Parses the headers of Parquet pages: ``PageHeader`` of parquet.thrift.

All fields that Laminar uses precede the page's statistics, which can be long. A size estimate
therefore reads only the start of a header, and a walk over the pages reads all of it.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from laminar.io.dialects import thrift

HEADER_START_BYTES: Final = 64
"""Enough for the header fields needed: up to four integers, and six of the nested header."""

HEADER_READS_BYTES: Final = (1 << 10, 64 << 10, 16 << 20)
"""A page header is short, unless it has long statistics. The last size is Arrow's limit."""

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
