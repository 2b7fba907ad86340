"""Spill file: temporary on-disk storage for rows that do not fit in memory."""

from __future__ import annotations

import logging
import mmap
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.buffer.mapped import MappedFile
from laminar.arrow.compression.codec import Compressed, Level, compress
from laminar.arrow.compression.layout import buffer_widths
from laminar.arrow.compression.rule import CompressionRule
from laminar.errors import SpillError

_log = logging.getLogger(__name__)

MEASUREMENT_S: Final = 0.25
"""Write time per measurement. The kernel throttles a writer with pauses of up to 0.2 s."""

COMPRESSED_BYTES_MAX: Final = 64 << 20
"""A larger block is not compressed, because that copies it."""

PREFETCH_BYTES: Final = 32 << 20
WRITE_BYTES: Final = 64 << 10


class Spill:
    """Tables in a file without a name, which are read in order through a memory mapping."""

    def __init__(self, folder: Path | None) -> None:
        self._file = TemporaryFile(dir=folder)  # noqa: SIM115 - closed by close()
        self._ends = [0]

    @property
    def size_bytes(self) -> int:
        """Bytes written so far."""
        return self._ends[-1]

    def close(self) -> None:
        """Close the file; tables that were read stay readable."""
        with suppress(OSError):  # closing retries the write of an append that has already raised
            self._file.close()

    def append(self, batches: Iterator[pa.RecordBatch]) -> int:
        """Write one table, of at least one batch, and return its index."""
        first = next(batches)
        # Without Arrow's own buffer, each array of a wide table would need the GIL.
        arrow: Any = pa
        sink = arrow.BufferedOutputStream(arrow.PythonFile(self._file, "w"), WRITE_BYTES)
        with pa.ipc.new_stream(sink, first.schema) as writer:
            writer.write_batch(first)
            for batch in batches:
                writer.write_batch(batch)
        sink.detach()
        self._file.flush()
        self._ends.append(self._file.tell())
        return len(self._ends) - 2

    def prefetch(self) -> None:
        """Ask the system to load the start of the file into its cache, without waiting for it."""
        if sys.platform == "linux":
            with suppress(OSError, ValueError):  # only a hint; another thread may have closed it
                os.posix_fadvise(self._file.fileno(), 0, PREFETCH_BYTES, os.POSIX_FADV_WILLNEED)

    def read(self) -> tuple[MappedFile, SpilledTables]:
        """Return the mapping, for releasing pages already read, and all tables in order."""
        mapped = MappedFile(self._file)
        parts = [mapped.buffer.slice(start, end - start) for start, end in pairwise(self._ends)]
        return mapped, SpilledTables(parts)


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
        self,
        buffers: list[bytes | pa.Buffer],
        size: int,
        schema: pa.Schema,
        *,
        saves_space: bool = False,
    ) -> Compressed | None:
        """The compressed form of an IPC stream of ``size`` bytes, if that should be written."""
        level = Level.ZSTD if saves_space else self._rule.choose(size, self._clock())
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


class BlockFile:
    """A file without a name, in extents that are freed singly. Writing raises ``OSError``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.extents: dict[int, int] = {}
        """The end of each extent, by its start; the last one grows."""
        self._file = TemporaryFile(dir=folder)  # noqa: SIM115 - closed by close()
        self._lock = Lock()  # a descriptor that is closed during a read may be reused
        self._reads_cached = hasattr(os, "RWF_NOWAIT")

    def __str__(self) -> str:
        return f"a spill file in {self.folder}"

    def begin(self) -> int:
        """Start an extent on a page of its own, and return its start."""
        start = _next_page(next(reversed(self.extents.values()))) if self.extents else 0
        self.extents[start] = start
        return start

    def append(self, data: bytes | pa.Buffer) -> int:
        """Add ``data`` to the last extent, and return its offset."""
        start, offset = next(reversed(self.extents.items()))
        rest = memoryview(data)
        while rest:
            written = os.pwrite(self._file.fileno(), rest, self.extents[start])
            self.extents[start] += written
            rest = rest[written:]
        return offset

    def read(self, offset: int, size: int) -> pa.Buffer:
        """Exactly these bytes. Raises :class:`~laminar.errors.SpillError`."""
        data = pa.allocate_buffer(size)
        rest = memoryview(data)
        try:
            with self._lock:
                while rest and (count := os.preadv(self._file.fileno(), [rest], offset)):
                    rest, offset = rest[count:], offset + count
        except (OSError, ValueError) as error:  # ValueError: it is closed
            raise SpillError(f"cannot read {self}: {error}; check that disk") from error
        if rest:
            raise SpillError(f"{self} is truncated; check that disk")
        return data

    def read_cached(self, offset: int, size: int) -> pa.Buffer | None:
        """Exactly these bytes, or ``None`` if reading them could wait for the disk."""
        if not self._reads_cached or not self._lock.acquire(blocking=False):
            return None
        try:
            data = pa.allocate_buffer(size)
            count = os.preadv(self._file.fileno(), [memoryview(data)], offset, os.RWF_NOWAIT)
        except BlockingIOError:
            return None
        except (OSError, ValueError):  # unsupported here; read() reports any other cause
            self._reads_cached = False
            return None
        finally:
            self._lock.release()
        return data if count == size else None

    def free_bytes(self) -> int:
        """The space that is left on the disk of this file."""
        disk = os.fstatvfs(self._file.fileno())
        return disk.f_bavail * disk.f_frsize

    def release(self, start: int) -> None:
        """Free an extent. Without holes in files, all but the last are freed by :meth:`close`."""
        is_last = start == next(reversed(self.extents))
        size = self.extents.pop(start) - start
        try:
            if is_last and self.extents:
                os.ftruncate(self._file.fileno(), start)
            elif not is_last and size and sys.platform == "linux":
                with mmap.mmap(self._file.fileno(), size, offset=start) as mapped:
                    mapped.madvise(mmap.MADV_REMOVE)
        except (OSError, ValueError) as error:
            _log.info("%s keeps %d unused bytes until it is closed: %s", self, size, error)

    def close(self) -> None:
        """Close the file, which deletes it."""
        with self._lock:
            self._file.close()


def _next_page(offset: int) -> int:
    return (offset // mmap.ALLOCATIONGRANULARITY + 1) * mmap.ALLOCATIONGRANULARITY
