"""Arrow batches as frame bodies, without copying.

Each channel carries one Arrow IPC stream, cut at batch boundaries: the schema travels with the
first batch, dictionaries when they change or grow. pyarrow writes to and reads from small Python
file objects that pass its buffers through: the socket sends the batch's own memory, and a decoded
batch points into the receive buffer.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Literal, NamedTuple, Protocol, cast, runtime_checkable

import numpy as np
import pyarrow as pa

from laminar.arrow.compaction import columns_to_trim, trim, with_own_views
from laminar.arrow.decompression_limit import inflated_bytes
from laminar.arrow.ipc_limits import UNREADABLE, check_carried
from laminar.arrow.known_schema import KnownSchema
from laminar.arrow.nested_types import any_type
from laminar.arrow.pandas_index import with_named_index
from laminar.arrow.polars_objects import check_no_objects
from laminar.arrow.unifying import concat
from laminar.config import Compression
from laminar.errors import BatchTooLargeError, ProtocolError
from laminar.partition.gather import gather_rows, no_rows
from laminar.support.interrupts import raise_if_interrupt
from laminar.support.schema_cache import once_per_schema

SMALL_BUFFER_BYTES = 512
"""Buffers up to this mean size are joined: the copy is cheaper than a long vectored write."""

COPIED_COLUMN_BYTES = 4096
"""A batch with smaller columns is encoded into one buffer. Passing each of its buffers to Python
would cost more than the copy, and release the GIL each time."""

COPIED_BYTES_MAX = 1 << 20
"""A larger copy does not fit in the CPU's cache."""

_MESSAGE_PREFIX_BYTES = 8
"""The continuation marker and the size that precede the metadata of an IPC message."""

FRAME_COLUMNS = 256
"""Above this many columns the frame size grows in proportion: the per-column overhead equals that
of copying a few kilobytes."""


@runtime_checkable
class SupportsArrowArray(Protocol):
    """A record batch or struct array of another library (the Arrow PyCapsule interface)."""

    def __arrow_c_array__(self, requested_schema: object | None = None) -> tuple[object, object]:
        """See the Arrow PyCapsule interface."""


@runtime_checkable
class SupportsArrowStream(Protocol):
    """A table of another library: polars, pandas, DuckDB (the Arrow PyCapsule interface)."""

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """See the Arrow PyCapsule interface."""


ArrowData = pa.RecordBatch | pa.Table | SupportsArrowArray | SupportsArrowStream


def batches_of(data: ArrowData) -> Iterator[pa.RecordBatch]:
    """The record batches of any Arrow-compatible object, without copying; at least one.

    A named pandas index becomes a column.
    Raises ``TypeError`` when ``data`` does not have the Arrow PyCapsule interface.
    """
    if isinstance(data, pa.RecordBatch):
        yield data
    elif isinstance(data, SupportsArrowStream):
        reader = _reader_of(data)
        empty = True
        for batch in reader:
            empty = False
            yield batch
        if empty:  # deliver the schema even without rows
            yield empty_batch(reader.schema)
    elif isinstance(data, SupportsArrowArray):
        yield pa.record_batch(data)
    else:
        raise TypeError(
            f"expected a pyarrow.RecordBatch or an object with the Arrow PyCapsule interface "
            f"(polars, pandas, DuckDB), got {type(data).__name__}"
        )


def empty_batch(schema: pa.Schema) -> pa.RecordBatch:
    """A batch without rows, of any schema."""
    return pa.RecordBatch.from_arrays(list(map(no_rows, schema.types)), schema=schema)


def batches_to_send(data: ArrowData) -> Iterator[pa.RecordBatch]:
    """Like :func:`batches_of`, but the caller may change its frame while these are queued."""
    return batches_of(data) if is_pyarrow(data) else map(copied, batches_of(data))


def is_pyarrow(data: object) -> bool:
    """Whether ``data`` is immutable: converting a frame may share the memory of numpy arrays."""
    return isinstance(data, pa.RecordBatch | pa.Table | pa.RecordBatchReader)


def copied(batch: pa.RecordBatch) -> pa.RecordBatch:
    """The rows of ``batch`` in buffers of their own; dictionaries are shared."""
    if not batch.num_columns:
        return batch
    return with_own_views(gather_rows(batch, np.arange(batch.num_rows)))


def _reader_of(data: pa.Table | SupportsArrowStream) -> pa.RecordBatchReader:
    if isinstance(data, pa.RecordBatchReader):
        return data  # the C interface would turn its exceptions into ArrowInvalid
    if not isinstance(data, pa.Table):
        check_no_objects(data)
        data = with_named_index(data)
    return (
        data.to_reader() if isinstance(data, pa.Table) else pa.RecordBatchReader.from_stream(data)
    )


def single_batch(data: ArrowData) -> pa.RecordBatch:
    """``data`` as one record batch; copies when it comes in several chunks.

    Raises ``TypeError`` as :func:`batches_of` does.
    """
    batches = list(batches_of(data))
    return batches[0] if len(batches) == 1 else concat(batches)


class _Sink:
    """A file that keeps the buffers written to it."""

    closed = False

    def __init__(self) -> None:
        self._written: list[bytes | pa.Buffer] = []
        self.write = self._written.append
        """Called by pyarrow for each buffer; the return value is ignored."""

    def take(self) -> tuple[list[bytes | pa.Buffer], int]:
        """Return the buffers written since the last call, joined if small, and their total size."""
        buffers = self._written.copy()
        self._written.clear()
        size = sum(map(len, buffers))
        if size <= len(buffers) * SMALL_BUFFER_BYTES:
            buffers = [b"".join(buffers)]
        return buffers, size

    def flush(self) -> None:
        """Do nothing: writes are not buffered."""

    def close(self) -> None:
        self.closed = True


class EncodedBatch(NamedTuple):
    """The body of a batch."""

    starts: bool
    """Whether the batch starts a new stream."""
    buffers: list[bytes | pa.Buffer]
    size: int
    """Total size of the buffers, in bytes."""


_new_body = tuple.__new__
"""Constructs a named tuple in half the time of calling its class."""


class BatchEncoder:
    """Turns the batches of one channel into bodies of its IPC stream."""

    def __init__(self, limit_bytes: int, compression: Compression | None = None) -> None:
        self._limit_bytes = limit_bytes
        self._compressed = compression is not None
        self._options = pa.ipc.IpcWriteOptions(compression=compression, emit_dictionary_deltas=True)
        self.saved_bytes = 0
        """About how much smaller ``compression`` made the last body."""
        self._sink = _Sink()
        self._known = KnownSchema(pa.schema([]))
        self._untrimmed: tuple[int, ...] = ()
        self._copied_bytes_max = -1
        """The size up to which a batch is encoded without the stream's writer."""
        self._last_size = 0
        self._always_restarts = False
        """Arrow omits a dictionary that equals the previous one, and takes -0.0 for 0.0."""
        self._writer: pa.ipc.RecordBatchStreamWriter | None = None

    def encode(self, batch: pa.RecordBatch, *, same_schema: bool = False) -> EncodedBatch:
        """The body of ``batch``; with ``same_schema``, the caller restarts at each new schema.

        Raises :class:`~laminar.errors.BatchTooLargeError` when it exceeds the limit, which
        then is due to its dictionaries, and :class:`~laminar.errors.SchemaError` for a schema
        that Arrow IPC cannot round-trip. The batch is then not part of the stream.
        """
        writer = self._writer
        starts = writer is None or not (same_schema or self._known.matches(batch.schema))
        if writer is None or starts:
            writer = self._open(batch.schema)
        # In an empty batch, any column may retain the offsets of its parent.
        columns = self._untrimmed if batch.num_rows else range(batch.num_columns)
        self._writer = None  # a partial write must restart the stream
        try:
            batch = trim(batch, columns) if columns else batch
            # Measuring each large batch would slow a stream down. A body also has metadata.
            may_be_small = not starts and self._last_size <= 2 * self._copied_bytes_max
            if may_be_small and batch.get_total_buffer_size() <= self._copied_bytes_max:
                self._sink.write(batch.serialize())
            else:
                writer.write_batch(batch)
        finally:
            buffers, size = self._sink.take()
        self._writer, self._last_size = None if self._always_restarts else writer, size
        largest = size
        if self._compressed:
            largest = max(size, inflated_bytes(b"".join(buffers)))
            self.saved_bytes = max(0, size_of(batch) - size)
        if largest > self._limit_bytes:
            self.restart()
            raise BatchTooLargeError(
                f"a batch of {batch.num_rows} rows takes {largest:,} bytes with its schema and "
                f"dictionaries, more than the largest frame of {self._limit_bytes:,}; raise "
                "max_frame_bytes on both sides, or send smaller dictionaries"
            )
        return _new_body(EncodedBatch, (starts, buffers, size))

    def restart(self) -> None:
        """The next batch starts a new stream, with its schema and dictionaries."""
        self._writer = None

    def _open(self, schema: pa.Schema) -> pa.ipc.RecordBatchStreamWriter:
        check_carried(schema)
        self._known = KnownSchema(schema)
        self._untrimmed = columns_to_trim(schema)
        self._always_restarts = any(any_type(kind, _encodes_floats) for kind in schema.types)
        needs_writer = self._compressed or has_dictionaries(schema)
        copied_bytes_max = min(COPIED_COLUMN_BYTES * len(schema), COPIED_BYTES_MAX)
        self._copied_bytes_max = -1 if needs_writer else copied_bytes_max
        return pa.ipc.new_stream(_file(self._sink, "w"), schema, options=self._options)


def _encodes_floats(kind: pa.DataType) -> bool:
    return isinstance(kind, pa.DictionaryType) and any_type(kind.value_type, pa.types.is_floating)


def stream_buffers(batches: list[pa.RecordBatch]) -> tuple[list[bytes | pa.Buffer], int]:
    """``batches`` as a complete IPC stream, in buffers that share their memory, and its size."""
    sink = _Sink()
    with pa.ipc.new_stream(_file(sink, "w"), batches[0].schema) as writer:
        for batch in batches:
            writer.write_batch(batch)
    return sink.take()


def _file(handle: object, mode: Literal["r", "w"]) -> pa.PythonFile:
    """Wrap ``handle``, which implements only the methods that pyarrow calls."""
    return pa.PythonFile(cast(io.IOBase, handle), mode)


class BatchDecoder:
    """Turns the bodies of one channel back into batches."""

    def __init__(self, inflated_bytes_max: int, *, validate_full: bool = False) -> None:
        self._inflated_bytes_max = inflated_bytes_max
        self._validate_full = validate_full
        self._source = _Source()
        self._reader: pa.ipc.RecordBatchStreamReader | None = None
        self._schema: pa.Schema | None = None
        """The stream's schema, if its batches can be decoded without dictionaries."""

    def expect(self, schema: pa.Schema) -> None:
        """Decode bodies that have no dictionaries and do not start a stream with ``schema``."""
        self._schema = schema

    def decode(self, body: bytes | pa.Buffer, starts_stream: bool) -> pa.RecordBatch:
        """The batch in ``body``; it points into the body's memory.

        Raises :class:`~laminar.errors.ProtocolError` (``arrow``) when it holds anything but
        exactly one batch of the channel's stream.
        """
        if self._validate_full:
            self._check_inflated(body)
        try:
            if self._schema is None or starts_stream:
                batch, size = self._read_next(body, starts_stream)
            else:
                message = pa.ipc.read_message(pa.BufferReader(body))
                batch = pa.ipc.read_record_batch(message, self._schema)
                # The reader's tell() would release the GIL twice.
                size = _MESSAGE_PREFIX_BYTES + len(message.metadata) + len(message.body or b"")
            batch.validate(full=self._validate_full)
        except (pa.ArrowException, StopIteration, EOFError, OSError, ValueError) as error:
            raise_if_interrupt(error)
            raise ProtocolError("arrow", f"the batch cannot be read: {error}") from error
        if size != len(body):
            raise ProtocolError("arrow", "trailing bytes after the batch")
        if batch.num_rows < 0:  # validation misses this in a batch without columns
            raise ProtocolError("arrow", f"a batch of {batch.num_rows} rows")
        return batch

    def _read_next(
        self, body: bytes | pa.Buffer, starts_stream: bool
    ) -> tuple[pa.RecordBatch, int]:
        """Read the next batch and any preceding messages; return it and the bytes consumed."""
        source = self._source
        source.feed(body)
        if starts_stream:
            self._reader = _open_stream(source)
            schema = self._reader.schema
            self._schema = None if has_dictionaries(schema) else schema
        if self._reader is None:
            raise ProtocolError("arrow", "a batch arrived before the schema")
        batch = self._reader.read_next_batch()
        size = source.position
        source.feed(b"")  # release the reference to the body
        return batch, size

    def _check_inflated(self, body: bytes | pa.Buffer) -> None:
        """Check the declared decompressed size before pyarrow allocates it."""
        size = inflated_bytes(body)
        if size > self._inflated_bytes_max:
            raise ProtocolError(
                "arrow",
                f"a body of {len(body):,} bytes decompresses to {size:,}, more than the largest "
                f"frame of {self._inflated_bytes_max:,}",
            )


class _Source:
    """A file over one body at a time, whose reads are views of the body's memory."""

    closed = False

    def __init__(self) -> None:
        self._body = memoryview(b"")
        self.position = 0

    def feed(self, body: bytes | pa.Buffer) -> None:
        self._body = memoryview(body)
        self.position = 0

    def read(self, size: int = -1) -> memoryview:
        start = self.position
        stop = len(self._body) if size < 0 else min(start + size, len(self._body))
        self.position = stop
        return self._body[start:stop]

    def readable(self) -> bool:
        return True

    def close(self) -> None:
        self.closed = True


def _open_stream(source: _Source) -> pa.ipc.RecordBatchStreamReader:
    reader = pa.ipc.open_stream(_file(source, "r"))
    for field in reader.schema:
        _check_field(field)
    return reader


def _check_field(field: pa.Field[pa.DataType]) -> None:
    """Reject a field that pyarrow decodes but that raises when the column is accessed.

    Raises ``UnicodeDecodeError`` when a name is not UTF-8, and ``ProtocolError``.
    """
    _ = field.name
    _check_type(field.type)


def _check_type(kind: pa.DataType) -> None:
    if isinstance(kind, pa.BaseExtensionType):
        _check_type(kind.storage_type)
    elif pa.types.is_dictionary(kind):
        _check_type(kind.value_type)
    elif pa.types.is_timestamp(kind):
        _ = kind.tz
    elif kind.id in UNREADABLE:
        raise ProtocolError("arrow", f"Python cannot read a column of type {kind}")
    for index in range(kind.num_fields):
        _check_field(kind.field(index))


def size_of(batch: pa.RecordBatch) -> int:
    """Bytes of ``batch`` as a frame body, without dictionaries and before compression."""
    size: int = pa.ipc.get_record_batch_size(batch)
    return size


def overhead_bytes(batch: pa.RecordBatch) -> int:
    """An upper bound on the non-value bytes of a frame body with the schema of ``batch``."""
    # A buffer's metadata is larger than its padding, and than its compression prefix.
    return batch.schema.serialize().size + 3 * size_of(batch.slice(0, 0))


def fixed_row_bits(schema: pa.Schema) -> int:
    """Bits per row, including validity bits; 0 unless all rows have the same width."""
    bits = 0
    for field in schema:
        if not pa.types.is_primitive(field.type):
            return 0
        bits += field.type.bit_width + 1
    return bits


def has_dictionaries(schema: pa.Schema) -> bool:
    """Whether any column, at any depth, is dictionary-encoded."""
    return bool(encoded_columns(schema))


@once_per_schema
def encoded_columns(schema: pa.Schema) -> tuple[int, ...]:
    """The positions of the columns that have a dictionary at any depth."""
    kinds = enumerate(schema.types)
    return tuple(position for position, kind in kinds if any_type(kind, pa.types.is_dictionary))


class Piece(NamedTuple):
    """Rows that fit a frame."""

    rows: pa.RecordBatch
    size: int
    """Cached :func:`size_of`, which is slow for hundreds of columns."""


def split_rows(batch: pa.RecordBatch, target_bytes: int, limit_bytes: int) -> Iterator[Piece]:
    """Cut ``batch`` by rows into slices of about ``target_bytes`` each, in order.

    Those of a wide table are larger, see :data:`FRAME_COLUMNS`. Raises
    :class:`~laminar.errors.BatchTooLargeError` when a single row exceeds ``limit_bytes``.
    """
    size = size_of(batch)
    if size <= target_bytes:
        yield Piece(batch, size)
        return
    untrimmed = columns_to_trim(batch.schema)
    if untrimmed:
        batch = trim(batch, untrimmed)
        size = size_of(batch)
    wide_bytes = min(target_bytes * batch.num_columns // FRAME_COLUMNS, limit_bytes // 2)
    pieces = min(-(-size // max(target_bytes, wide_bytes)), batch.num_rows)
    if pieces <= 1:
        if size > limit_bytes:
            raise BatchTooLargeError(
                f"one row takes {size:,} bytes, more than the largest frame of {limit_bytes:,}; "
                "raise max_frame_bytes on both sides"
            )
        yield Piece(batch, size)
        return
    rows = -(-batch.num_rows // pieces)
    for offset in range(0, batch.num_rows, rows):
        piece = trim(batch.slice(offset, rows), untrimmed)
        size = size_of(piece)
        if size > limit_bytes:
            # Its rows differ in size: cut it again, finer.
            yield from split_rows(piece, target_bytes, limit_bytes)
        else:
            yield Piece(piece, size)
