"""Memory-mapped Arrow data, read in windows of rows.

A record batch can be larger than memory. Mapped, it takes none until its rows are looked at,
and what was looked at is given back window by window: the pages stay in the system's cache,
which other processes may claim at any time, and count no longer as memory of this one.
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
        """Give back the memory of all that was read so far; reading it again is allowed."""
        self._map.madvise(mmap.MADV_DONTNEED)

    def windows(self, batch: pa.RecordBatch, rows: int) -> Iterator[pa.RecordBatch]:
        """``batch`` in slices of ``rows`` rows, each checked when it is its turn.

        Arrow reads corrupt offsets without complaint and then crashes on the first access:
        raises ``pyarrow.ArrowInvalid`` for them.
        """
        batch.validate()
        whole = [i for i, field in enumerate(batch.schema) if _has_items(field.type)]
        for index in whole:  # each slice of theirs would check all items again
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
