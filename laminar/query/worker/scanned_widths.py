"""Reads those parts of a Parquet file that may hide a wide value, before DataFusion scans it."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from statistics import median_low
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.io.memory_budget import MIB
from laminar.io.nested import leaves
from laminar.io.read.file_facts import READ_ERRORS
from laminar.io.read.parquet.batch_sizes import BatchSizer, sized_batches
from laminar.io.read.parquet.footer import chunk_start
from laminar.io.read.parquet.page_scan import scan_pages
from laminar.query.memory import WIDE_ROW_BYTES, has_fixed_size

_UNNOTICED_BYTES: Final = 32 << 10
"""A value that enlarges its page by less than this may be overlooked."""
_USUAL_PAGE_BYTES_MAX: Final = 5 * MIB // 4


def uneven_batches(
    path: Path, offsets: range | None, columns: Collection[str]
) -> Iterator[pa.RecordBatch]:
    """Yield those of ``columns`` whose pages are uneven, in the row groups at ``offsets``."""
    # DataFusion reports a damaged page, if the query needs it.
    with suppress(*READ_ERRORS), pa.OSFile(str(path), "rb") as raw:
        file: Any = pq.ParquetFile(raw, pre_buffer=False, buffer_size=MIB)
        schema = file.schema_arrow
        owners = [field for field in schema for _ in leaves([field])]
        names = {
            leaf: field.name
            for leaf, field in enumerate(owners)
            if field.name in columns and not has_fixed_size(field.type)
        }
        sizer = BatchSizer(raw, file.metadata, schema, 4 * MIB)
        for number in range(file.num_row_groups):
            group = file.metadata.row_group(number)
            if offsets is not None and chunk_start(group.column(0)) not in offsets:
                continue
            if uneven := {name for leaf, name in names.items() if _is_uneven(raw, group, leaf)}:
                yield from sized_batches(file, number, list(uneven), sizer.sizes(number, uneven))


def _is_uneven(raw: Any, group: Any, leaf: int) -> bool:
    """Whether the page headers of a column chunk leave room for a wide value."""
    chunk = group.column(leaf)
    if chunk.num_values - group.num_rows >= WIDE_ROW_BYTES:
        return True  # headers do not show the lengths of lists
    if chunk.physical_type != "BYTE_ARRAY" or chunk.total_uncompressed_size < _UNNOTICED_BYTES:
        return False
    pages = [page for page in scan_pages(raw, chunk) if page.values and not page.has_indices]
    usual_bytes = median_low(page.size_bytes / page.values for page in pages) if pages[1:] else 0
    if usual_bytes >= WIDE_ROW_BYTES:
        return True
    return any(
        page.size_bytes > min(_USUAL_PAGE_BYTES_MAX, page.values * usual_bytes + _UNNOTICED_BYTES)
        for page in pages
    )
