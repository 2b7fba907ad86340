"""Memory-mapped Arrow data, read in windows of rows.

A record batch can be larger than memory. A mapped batch is paged in on access and released window
by window: the pages stay in the page cache, where the kernel can reclaim them, and no longer count
towards this process's resident memory.
"""

from __future__ import annotations

import mmap
from collections import deque
from collections.abc import Iterator
from typing import IO, Any

import pyarrow as pa

from laminar.arrow.nested_types import physical_children
from laminar.arrow.row_sizes import MEASURED_ROWS_MAX, bounded_slices


class MappedFile:
    """The content of a file, as a buffer that Arrow reads without copying."""

    def __init__(self, file: IO[bytes]) -> None:
        self._map = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.buffer: pa.Buffer = pa.py_buffer(self._map)

    def release(self) -> None:
        """Release all resident pages; the data remains readable."""
        self._map.madvise(mmap.MADV_DONTNEED)

    def windows(self, batch: pa.RecordBatch, bytes_max: int) -> Iterator[pa.RecordBatch]:
        """Yield ``batch`` in slices of ``bytes_max``, validating each one lazily.

        Raises ``pyarrow.ArrowInvalid`` for corrupt offsets, which Arrow would otherwise accept and
        then crash on at the first access.
        """
        batch.validate()
        whole = [i for i, field in enumerate(batch.schema) if _has_items(field.type)]
        for index in whole:  # validating each slice would check all child values again
            self._validate(batch.column(index), bytes_max)
        flat = sorted(set(range(batch.num_columns)).difference(whole))
        for start in range(0, batch.num_rows, MEASURED_ROWS_MAX):
            for window in bounded_slices(batch.slice(start, MEASURED_ROWS_MAX), bytes_max):
                window.select(flat).validate(full=True)
                yield window
                self.release()

    def _validate(self, array: Any, bytes_max: int) -> None:
        """Validate a nested array. Checking text pages it in, so that is done in windows too."""
        kind = array.type
        if array.get_total_buffer_size() <= bytes_max:
            array.validate(full=True)
        elif pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_struct(kind):
            _without_children(array).validate(full=True)
            for child in physical_children(array):
                self._validate(child, bytes_max)
        elif _has_items(kind):
            array.validate(full=True)
        else:
            deque(self.windows(pa.record_batch([array], [""]), bytes_max), maxlen=0)
        self.release()


def _without_children(array: Any) -> Any:
    """A struct without its fields, or a list with the same offsets into nulls."""
    kind: Any = pa.struct([])
    children: list[Any] = []
    if not pa.types.is_struct(array.type):
        kind = pa.list_(pa.null()) if pa.types.is_list(array.type) else pa.large_list(pa.null())
        children = [pa.Array.from_buffers(pa.null(), len(array.values), [None])]
    buffers = array.buffers()[: kind.num_buffers]
    return pa.Array.from_buffers(
        kind, len(array), buffers, array.null_count, array.offset, children
    )


def _has_items(kind: pa.DataType) -> bool:
    """Whether slices of ``kind`` keep more of their parent than their own rows."""
    return kind.num_fields > 0 or pa.types.is_dictionary(kind)
