"""Whole tables in a spill file, such as the sorted runs of a file writer.

Unlike the blocks of a spill area, tables are never compressed. A merge reads many of them at once
through a memory mapping, and would otherwise have to hold them all in memory.
"""

from __future__ import annotations

import io
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from tempfile import gettempdir
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.buffer.mapped import MappedFile
from laminar.arrow.buffer.spill import SpillFile

WRITE_BYTES: Final = 64 << 10


class TableSpill:
    """Appends tables to a spill file in ``folder``. Writing raises ``OSError``."""

    def __init__(self, folder: Path | None) -> None:
        self._file = SpillFile(folder or Path(gettempdir()))
        self._extent_start = self._file.begin()
        self._ends = [self._extent_start]

    @property
    def size_bytes(self) -> int:
        """Bytes written so far."""
        return self._ends[-1]

    def close(self) -> None:
        """Close the file; tables that were read stay readable."""
        self._file.close()

    def append(self, batches: Iterator[pa.RecordBatch]) -> int:
        """Write one table, of at least one batch, and return its index."""
        first = next(batches)
        # Without Arrow's own buffer, each array of a wide table would need the GIL.
        arrow: Any = pa
        sink = arrow.BufferedOutputStream(arrow.PythonFile(_Appender(self._file), "w"), WRITE_BYTES)
        with sink, pa.ipc.new_stream(sink, first.schema) as writer:
            writer.write_batch(first)
            for batch in batches:
                writer.write_batch(batch)
        self._ends.append(self._file.extents[self._extent_start])
        return len(self._ends) - 2

    def prefetch(self) -> None:
        """Start loading the first tables into the page cache."""
        self._file.prefetch()

    def read(self) -> tuple[MappedFile, SpilledTables]:
        """Return the mapping, for releasing pages already read, and all tables in order."""
        mapped = self._file.map()
        parts = [mapped.buffer.slice(start, end - start) for start, end in pairwise(self._ends)]
        return mapped, SpilledTables(parts)


class _Appender(io.RawIOBase):
    """The end of a spill file, as a stream for Arrow. Closing it leaves the file open."""

    def __init__(self, file: SpillFile) -> None:
        self._file = file

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._file.append(data)
        return len(data)


class SpilledTables(Sequence[pa.Table]):
    """The tables of a spill. Each access builds the arrays of a table again, but copies no rows."""

    def __init__(self, parts: Sequence[pa.Buffer]) -> None:
        self._parts = parts

    def __len__(self) -> int:
        return len(self._parts)

    def __getitem__(self, index: Any) -> Any:
        return pa.ipc.open_stream(self._parts[index]).read_all()

    def __iter__(self) -> Iterator[pa.Table]:
        # The inherited method would take an ``ArrowIndexError`` for the end.
        return (self[index] for index in range(len(self)))
