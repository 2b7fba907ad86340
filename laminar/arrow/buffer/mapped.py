"""Memory-mapped Arrow data, read in windows of rows.

A record batch can be larger than memory. A mapped batch is paged in on access and released window
by window: the pages stay in the page cache, where the kernel can reclaim them, and no longer count
towards this process's resident memory.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from typing import IO

import pyarrow as pa


class MappedFile:
    """The content of a file, as a buffer that Arrow reads without copying."""

    def __init__(self, file: IO[bytes]) -> None:
        self._map = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.buffer: pa.Buffer = pa.py_buffer(self._map)

    def release(self) -> None:
        """Release all resident pages; the data remains readable."""
        self._map.madvise(mmap.MADV_DONTNEED)

    def windows(self, batch: pa.RecordBatch, rows: int) -> Iterator[pa.RecordBatch]:
        """Yield ``batch`` in slices of ``rows`` rows, validating each one lazily.

        Raises ``pyarrow.ArrowInvalid`` for corrupt offsets, which Arrow would otherwise accept and
        then crash on at the first access.
        """
        batch.validate()
        whole = [i for i, field in enumerate(batch.schema) if _has_items(field.type)]
        for index in whole:  # validating each slice would check all child values again
            batch.column(index).validate(full=True)
            self.release()
        flat = batch.select([i for i in range(batch.num_columns) if i not in whole])
        for start in range(0, batch.num_rows, rows):
            flat.slice(start, rows).validate(full=True)
            yield batch.slice(start, rows)
            self.release()


def _has_items(kind: pa.DataType) -> bool:
    """Whether slices of ``kind`` keep more of their parent than their own rows."""
    return kind.num_fields > 0 or pa.types.is_dictionary(kind)
