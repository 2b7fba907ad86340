"""Rows by partition: in memory while they fit, spilled as Arrow IPC beyond that.

Invariant: between calls, the buffers of a pool together hold at most its memory limit, and a
partition is its spilled rows followed by its resident ones, in order of arrival.

Spill files have no directory entry, so the kernel frees them however the process ends. All methods
are thread-safe and may block on the disk: call them in a worker thread, not on an event loop.
"""

from __future__ import annotations

import os
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import zip_longest
from pathlib import Path
from threading import RLock
from typing import Any, Final, Self

import pyarrow as pa

from laminar.errors import ClosedError, ConfigError, SchemaError, SpillError
from laminar.shuffle.arrow.codec import any_type, concat, empty_batch, has_dictionaries, size_of
from laminar.shuffle.arrow.compaction import trim
from laminar.shuffle.arrow.ipc_limits import check_carried
from laminar.shuffle.buffer.row_buffer import Holding, Run, pieces
from laminar.shuffle.buffer.spill import DiskCompression, IndexedSpill, Spill

BATCH_BYTES: Final = 2 << 20
"""Runs are concatenated up to this size when they are spilled or read."""


class BufferPool:
    """A memory budget and a spill directory, shared by any number of partition buffers.

    Above the limit, the buffer that holds the most is spilled. ``spill_dir`` defaults to the
    system's temporary directory; :class:`~laminar.errors.SpillError` is raised at once if no file
    can be created there. Leaving the ``with`` block closes all buffers.
    """

    def __init__(
        self, memory_limit_bytes: int, spill_dir: str | os.PathLike[str] | None = None
    ) -> None:
        if memory_limit_bytes < 0:
            raise ConfigError(f"the memory limit must not be negative, got {memory_limit_bytes}")
        self.memory_limit_bytes = memory_limit_bytes
        self.spill_dir = Path(tempfile.gettempdir() if spill_dir is None else spill_dir)
        self._lock = RLock()
        self._compression = DiskCompression()
        self._buffers: list[PartitionBuffer] = []
        with _spill_errors(self.spill_dir), closing(Spill(self.spill_dir)):
            pass

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def buffer(self, schema: pa.Schema) -> PartitionBuffer:
        """Create an empty buffer; raises ``SchemaError`` if Arrow IPC cannot store ``schema``."""
        check_carried(schema)
        with self._lock:
            self._buffers.append(PartitionBuffer(self, schema))
            return self._buffers[-1]

    @property
    def memory_bytes(self) -> int:
        """Bytes that all buffers hold in memory."""
        return sum(buffer.memory_bytes for buffer in self._buffers.copy())

    def shrink(self, memory_bytes: int) -> None:
        """Spill until at most ``memory_bytes`` remain in memory."""
        with self._lock:
            while self.memory_bytes > max(0, memory_bytes):
                max(self._buffers, key=lambda buffer: buffer.memory_bytes).spill()

    def close(self) -> None:
        """Close all buffers."""
        for buffer in self._buffers.copy():
            buffer.close()


class PartitionBuffer:
    """The rows of one input, by partition. Created by :meth:`BufferPool.buffer`.

    After a failed spill the buffer is incomplete: it frees its rows and every later call raises.
    """

    def __init__(self, pool: BufferPool, schema: pa.Schema) -> None:
        self.schema = schema
        self.rows: Counter[int] = Counter()
        """Rows added, by partition."""
        self.size_bytes: Counter[int] = Counter()
        """Estimated Arrow size by partition, spilled or not."""
        self.spilled_bytes = 0
        """Bytes written to the spill file."""
        self._pool = pool
        self._holding = Holding(pool.memory_limit_bytes)
        self._has_dictionaries = has_dictionaries(schema)
        self._dictionary_addresses: set[int] = set()
        self._dictionary_bytes = 0
        self._spill: IndexedSpill | None = None
        self._spilled: dict[int, list[int]] = {}
        self._error: ClosedError | SpillError | None = None

    @property
    def memory_bytes(self) -> int:
        """Bytes held in memory."""
        return self._holding.size_bytes + self._dictionary_bytes

    def add(self, batch: pa.RecordBatch, runs: Iterable[tuple[int, int, int]]) -> None:
        """Add ``batch``, whose rows are covered by ``runs`` of ``(partition, start, stop)``.

        The batch is not copied, so it should not be a small slice of a large one. Raises
        ``SchemaError`` for another schema and ``SpillError`` if the disk is full.
        """
        if not batch.schema.equals(self.schema):
            raise schema_error(self.schema, batch.schema)
        runs = [run for run in runs if run[2] > run[1]]
        row_bytes = size_of(batch) / max(1, batch.num_rows)
        with self._pool._lock:
            self._check_open()
            self._holding.add(batch, runs)
            if runs and self._has_dictionaries:
                self._count_dictionaries(batch)
            for partition, start, stop in runs:
                self.rows[partition] += stop - start
                self.size_bytes[partition] += round(row_bytes * (stop - start))
            self._pool.shrink(self._pool.memory_limit_bytes)

    def _count_dictionaries(self, batch: pa.RecordBatch) -> None:
        """Charge a dictionary once, however many batches share it."""
        for column in batch.columns:
            for buffer in _dictionary_buffers(column):
                if buffer.address not in self._dictionary_addresses:
                    self._dictionary_addresses.add(buffer.address)
                    self._dictionary_bytes += buffer.size

    def spill(self) -> None:
        """Move all resident rows to disk."""
        with self._pool._lock, self._disk():
            for partition, runs in self._take_resident().items():
                self._spill = self._spill or IndexedSpill(
                    self._pool.spill_dir, self._pool._compression
                )
                for piece in pieces(runs, BATCH_BYTES):
                    index = self._spill.append(list(map(trim, _concatenated(piece))))
                    self._spilled.setdefault(partition, []).append(index)
                self.spilled_bytes = self._spill.size_bytes

    def reader(self, partition: int) -> pa.RecordBatchReader:
        """Stream the rows added to ``partition`` so far; valid until the buffer is closed.

        A partition can be read any number of times. An empty one has one batch without rows.
        """
        with self._pool._lock:
            self._check_open()
            spilled = list(self._spilled.get(partition, ()))
            batches = self._batches(spilled, self._holding.runs(partition))
        return reader_of(self.schema, batches)

    def _batches(self, spilled: list[int], resident: list[Run]) -> Iterator[pa.RecordBatch]:
        if (spill := self._spill) is not None:
            for index in spilled:
                with self._pool._lock, self._disk():
                    batches = spill.load(index)
                yield from map(self._with_schema, batches)
        for piece in pieces(resident, BATCH_BYTES):
            self._check_open()  # misuse must fail on small inputs too
            yield from map(self._with_schema, _concatenated(piece))

    def _with_schema(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Restore the metadata, and unregistered extension types, which IPC reads as storage."""
        if batch.schema.equals(self.schema, check_metadata=True):
            return batch
        return pa.RecordBatch.from_arrays(batch.columns, schema=self.schema)

    def close(self) -> None:
        """Free the memory and the spill file. Idempotent."""
        with self._pool._lock:
            if self._error is None:
                self._error = ClosedError("the partition buffer is closed; read before closing it")
                self._pool._buffers.remove(self)
                self._take_resident()
                if self._spill is not None:
                    self._spill.close()

    def _take_resident(self) -> dict[int, list[Run]]:
        self._dictionary_addresses.clear()
        self._dictionary_bytes = 0
        return self._holding.rest()

    def _check_open(self) -> None:
        if self._error is not None:
            raise self._error

    @contextmanager
    def _disk(self) -> Iterator[None]:
        self._check_open()
        try:
            with _spill_errors(self._pool.spill_dir):
                yield
        except BaseException as error:
            self.close()
            self._error = SpillError(str(error) or repr(error))
            raise


def reader_of(schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> pa.RecordBatchReader:
    """A reader with at least one batch: ``polars.from_arrow`` takes the schema from the first."""

    def padded() -> Iterator[pa.RecordBatch]:
        if (first := next(batches, None)) is None:
            first = empty_batch(schema)
        yield first
        del first
        yield from batches

    return pa.RecordBatchReader.from_batches(schema, padded())


@contextmanager
def _spill_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise SpillError(
            f"cannot spill to {folder}: {error.strerror or error}; "
            "use a writable spill directory with enough free space, or raise the memory limit"
        ) from error


def _concatenated(runs: list[Run]) -> list[pa.RecordBatch]:
    batches = [run.rows for run in runs]
    if len(batches) == 1 or any(map(_keeps_dictionaries, batches[0].schema.types)):
        return batches
    try:
        return [concat(batches)]
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return batches  # e.g. dictionaries that together overflow their index type


def _keeps_dictionaries(kind: pa.DataType) -> bool:
    """Concatenation unifies dictionaries, which may reorder them."""
    if pa.types.is_dictionary(kind):
        return bool(kind.ordered) or kind.value_type.num_fields > 0
    return any_type(kind, pa.types.is_dictionary)


def _dictionary_buffers(array: Any) -> Iterator[pa.Buffer]:
    kind = array.type
    if isinstance(kind, pa.BaseExtensionType):
        yield from _dictionary_buffers(array.storage)
    elif pa.types.is_dictionary(kind):
        yield from filter(None, array.dictionary.buffers())
    elif pa.types.is_struct(kind) or pa.types.is_union(kind):
        for index in range(kind.num_fields):
            yield from _dictionary_buffers(array.field(index))
    elif kind.num_fields:
        yield from _dictionary_buffers(array.values)


def schema_error(expected: pa.Schema, found: pa.Schema) -> SchemaError:
    """Name only the first difference: peers receive a truncated message."""
    pairs = enumerate(zip_longest(expected, found), 1)
    number, old, new = next(
        (n, old, new) for n, (old, new) in pairs if old is None or new is None or old != new
    )
    return SchemaError(
        f"column {number} differs between batches: expected {_column(old)}, got {_column(new)}; "
        "cast all batches of an input to one schema"
    )


def _column(field: pa.Field[Any] | None) -> str:
    if field is None:
        return "no column"
    return f"({field.name}: {field.type}{'' if field.nullable else ' not null'})"
