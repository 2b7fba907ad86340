"""Spill file: temporary on-disk storage for rows that do not fit in memory."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final

import pyarrow as pa

from laminar.errors import ProtocolError
from laminar.shuffle.arrow.codec import stream_buffers
from laminar.shuffle.buffer.mapped import MappedFile
from laminar.shuffle.compression.codec import Compressed, compress, decompress
from laminar.shuffle.compression.layout import buffer_widths
from laminar.shuffle.compression.rule import CompressionRule

MEASUREMENT_S: Final = 0.25
"""Write time per measurement. The kernel throttles a writer with pauses of up to 0.2 s."""

COMPRESSED_BYTES_MAX: Final = 64 << 20
"""A larger table is not compressed, because that copies it."""

PREFETCH_BYTES: Final = 32 << 20


class _AnonymousFile:
    """Tables in a file that the kernel deletes when its last reference is closed."""

    def __init__(self, folder: Path | None) -> None:
        self._file = TemporaryFile(dir=folder)  # noqa: SIM115 - closed by close()
        self._ends = [0]

    @property
    def size_bytes(self) -> int:
        """Bytes written so far."""
        return self._ends[-1]

    def _end_table(self) -> int:
        self._file.flush()
        self._ends.append(self._file.tell())
        return len(self._ends) - 2

    def close(self) -> None:
        """Close the file; tables that were read stay readable."""
        with suppress(OSError):  # closing retries the write of an append that has already raised
            self._file.close()


class Spill(_AnonymousFile):
    """Uncompressed tables, which are read in order through a memory mapping."""

    def append(self, batches: Iterator[pa.RecordBatch]) -> int:
        """Write one table, of at least one batch, and return its index."""
        first = next(batches)
        with pa.ipc.new_stream(self._file, first.schema) as writer:
            writer.write_batch(first)
            for batch in batches:
                writer.write_batch(batch)
        return self._end_table()

    def prefetch(self) -> None:
        """Ask the system to load the start of the file into its cache, without waiting for it."""
        if sys.platform == "linux":
            with suppress(OSError, ValueError):  # only a hint; another thread may have closed it
                os.posix_fadvise(self._file.fileno(), 0, PREFETCH_BYTES, os.POSIX_FADV_WILLNEED)

    def read(self) -> tuple[MappedFile, Iterator[pa.Table]]:
        """Return the mapping, for releasing pages already read, and all tables in order."""
        mapped = MappedFile(self._file)
        parts = (mapped.buffer.slice(start, end - start) for start, end in pairwise(self._ends))
        return mapped, (pa.ipc.open_stream(part).read_all() for part in parts)


class DiskCompression:
    """Applies the compression rule to one disk, whose capacity is the rate of its writes.

    Not thread-safe.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._rule = CompressionRule()
        self._written_bytes = 0
        self._writing_s = 0.0

    def compress(
        self, buffers: list[bytes | pa.Buffer], size: int, schema: pa.Schema
    ) -> Compressed | None:
        """The compressed form of an IPC stream of ``size`` bytes, if that should be written."""
        level = self._rule.choose(size, self._clock())
        if not level or size > COMPRESSED_BYTES_MAX:
            return None
        result = compress(buffers, buffer_widths(schema), level)
        self._rule.observe(result)
        return result if result.worthwhile else None

    @contextmanager
    def writing(self, size: int) -> Iterator[None]:
        """Measure a write of ``size`` bytes."""
        began = self._clock()
        yield
        self._written_bytes += size
        self._writing_s += self._clock() - began
        if self._writing_s >= MEASUREMENT_S:
            self._rule.measure(self._written_bytes / self._writing_s)
            self._written_bytes, self._writing_s = 0, 0.0


class IndexedSpill(_AnonymousFile):
    """Tables that are loaded one by one, and compressed while the disk is the bottleneck."""

    def __init__(self, folder: Path | None, disk: DiskCompression) -> None:
        super().__init__(folder)
        self._disk = disk
        self._compressed: set[int] = set()

    def append(self, batches: list[pa.RecordBatch]) -> int:
        """Write one table, of at least one batch, and return its index."""
        buffers, size = stream_buffers(batches)
        compressed = self._disk.compress(buffers, size, batches[0].schema)
        with self._disk.writing(compressed.size if compressed else size):
            self._file.writelines(compressed.buffers if compressed else buffers)
            index = self._end_table()
        if compressed:
            self._compressed.add(index)
        return index

    def load(self, index: int) -> list[pa.RecordBatch]:
        """Read one table into memory."""
        start, end = self._ends[index : index + 2]
        data = pa.allocate_buffer(end - start)
        self._file.seek(start)
        size = self._file.readinto(memoryview(data))
        self._file.seek(self.size_bytes)
        if size != data.size:
            raise OSError("the spill file is truncated")
        try:
            return list(pa.ipc.open_stream(decompress(data) if index in self._compressed else data))
        except ProtocolError as error:
            raise OSError(f"the spill file is corrupt: {error.detail}") from error
