"""Spill file: temporary on-disk storage for rows that do not fit in memory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryFile

import pyarrow as pa

from laminar.shuffle.buffer.mapped import MappedFile


class Spill:
    """Tables in an anonymous file, which the kernel deletes when its last reference is closed.

    :meth:`read` maps them: see :class:`~laminar.shuffle.buffer.mapped.MappedFile`.
    """

    def __init__(self, folder: Path | None) -> None:
        self._file = TemporaryFile(dir=folder)  # noqa: SIM115 - closed by close()
        self._ends = [0]

    @property
    def size_bytes(self) -> int:
        """Bytes written so far."""
        return self._ends[-1]

    def append(self, batches: Iterator[pa.RecordBatch]) -> int:
        """Write one table, of at least one batch, and return its index."""
        first = next(batches)
        with pa.ipc.new_stream(self._file, first.schema) as writer:
            writer.write_batch(first)
            for batch in batches:
                writer.write_batch(batch)
        self._file.flush()
        self._ends.append(self._file.tell())
        return len(self._ends) - 2

    def load(self, index: int) -> list[pa.RecordBatch]:
        """Read one table into memory, without a mapping."""
        start, end = self._ends[index : index + 2]
        data = pa.allocate_buffer(end - start)
        self._file.seek(start)
        size = self._file.readinto(memoryview(data))
        self._file.seek(self.size_bytes)
        if size != data.size:
            raise OSError("the spill file is truncated")
        return list(pa.ipc.open_stream(data))

    def read(self) -> tuple[MappedFile, Iterator[pa.Table]]:
        """Return the mapping, for releasing pages already read, and all tables in order."""
        mapped = MappedFile(self._file)
        parts = (mapped.buffer.slice(start, end - start) for start, end in pairwise(self._ends))
        return mapped, (pa.ipc.open_stream(part).read_all() for part in parts)

    def close(self) -> None:
        """Close the file; tables that were read stay readable."""
        with suppress(OSError):  # closing retries the write of an append that has already raised
            self._file.close()
