"""The footer of a Parquet file: its bytes, and where it places the column chunks."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import chain
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.io.dialects import thrift
from laminar.io.read.access.input_file import InputFile

MAGIC: Final = b"PAR1"
TRAILER_BYTES: Final = 8
"""The size of the footer, and the magic."""


def footer_of(file: InputFile) -> bytes:
    """The footer with its trailer. Of another kind of file, bytes that :func:`parsed` refuses."""
    tail = file.tail
    size = int.from_bytes(tail[-TRAILER_BYTES:-4], "little") + TRAILER_BYTES
    if not tail.endswith(MAGIC) or size > file.size:
        return tail
    return tail[-size:] if size <= len(tail) else file.last(size)


def with_trailer(metadata: bytes) -> bytes:
    """The footer of an encoded ``FileMetaData``."""
    return metadata + len(metadata).to_bytes(4, "little") + MAGIC


def for_sparse_copy(footer: bytes, file_bytes: int) -> bytes:
    """The footer of a copy that has only pages.

    DataFusion refuses an empty page index, and would trust an empty Bloom filter.
    """
    sizes = (chunk.total_compressed_size for chunk in all_chunks(parsed(footer)))
    if len(MAGIC) + sum(sizes) + len(footer) == file_bytes:
        return footer
    return with_trailer(thrift.without_indexes(footer[:-TRAILER_BYTES]))


def parsed(footer: bytes) -> Any:
    """Arrow's ``FileMetaData``. Raises ``pyarrow.ArrowInvalid`` or ``OSError``."""
    return pq.read_metadata(pa.BufferReader(footer))


def read_metadata(name: str) -> Any:
    """The ``FileMetaData`` of the file at a path or URI."""
    return parsed(footer_of(InputFile(name, needs_tail=True)))


def groups_of(metadata: Any) -> Iterator[Any]:
    """The row groups of a ``FileMetaData``."""
    return map(metadata.row_group, range(metadata.num_row_groups))


def chunks_of(group: Any) -> Iterator[Any]:
    """The column chunks of a row group."""
    return map(group.column, range(group.num_columns))


def all_chunks(metadata: Any) -> Iterator[Any]:
    """The column chunks of all row groups."""
    return chain.from_iterable(map(chunks_of, groups_of(metadata)))


def chunk_start(chunk: Any) -> int:
    """The offset of the first page of a column chunk."""
    offsets = (chunk.dictionary_page_offset, chunk.data_page_offset)
    return int(min(filter(None, offsets), default=0))


def chunk_ranges(group: Any, columns: Collection[str]) -> list[range]:
    """The bytes of some top-level columns in a row group."""
    prefixes = tuple(f"{column}." for column in columns)
    return [
        range(chunk_start(chunk), chunk_start(chunk) + chunk.total_compressed_size)
        for chunk in chunks_of(group)
        if f"{chunk.path_in_schema}.".startswith(prefixes)
    ]


def selectable(names: Sequence[str]) -> bool:
    """Whether Parquet columns can be selected by name: Arrow treats a dot as a nested path."""
    return len(set(names)) == len(names) and not any("." in name for name in names)
