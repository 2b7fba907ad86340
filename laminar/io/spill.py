"""A spill file: rows that wait on disk until there is memory for them again."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryFile

import pyarrow as pa

from laminar.io.mapped import MappedFile


class Spill:
    """Tables in a file without a name, which the system deletes when nobody uses it any more.

    They come back mapped: see :class:`~laminar.io.mapped.MappedFile`.
    """

    def __init__(self, folder: Path | None) -> None:
        self._file = TemporaryFile(dir=folder)  # noqa: SIM115 - open as long as this is there
        self._ends = [0]

    def append(self, batches: Iterator[pa.RecordBatch]) -> None:
        """Write one table, of at least one batch."""
        first = next(batches)
        with pa.ipc.new_stream(self._file, first.schema) as writer:
            writer.write_batch(first)
            for batch in batches:
                writer.write_batch(batch)
        self._ends.append(self._file.tell())

    def read(self) -> tuple[MappedFile, Iterator[pa.Table]]:
        """All tables in order, and the mapping to release what was looked at."""
        self._file.flush()
        mapped = MappedFile(self._file)
        parts = (mapped.buffer.slice(start, end - start) for start, end in pairwise(self._ends))
        return mapped, (pa.ipc.open_stream(part).read_all() for part in parts)

    def close(self) -> None:
        """Let go of the file; tables that were read stay readable."""
        self._file.close()
