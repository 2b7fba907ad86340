"""``RecordBatchReader`` objects that never end short in silence."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from copy import copy
from itertools import islice
from typing import Any

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.errors import ClosedError, LaminarError


def reader_of(schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> pa.RecordBatchReader:
    """A reader with at least one batch: ``polars.from_arrow`` takes the schema from the first."""
    return pa.RecordBatchReader.from_batches(schema, _Batches(schema, batches))


def remembered(error: BaseException) -> BaseException:
    """What to keep of ``error``, to raise copies of it later.

    Its traceback would keep the caller's frames alive for good: they refer to the reader, and the
    garbage collector cannot follow a cycle through pyarrow.
    """
    if isinstance(error, LaminarError | KeyboardInterrupt | TimeoutError):
        return copy(error)
    return ClosedError(f"this reader has failed with {error!r}")


class _Batches(Iterator[pa.RecordBatch]):
    """Raises a failure again at each call; a generator would end, as if it were complete."""

    def __init__(self, schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> None:
        self._schema, self._batches = schema, batches
        self._begun = False
        self._failure: BaseException | None = None

    def __next__(self) -> pa.RecordBatch:
        if self._failure is not None:
            raise copy(self._failure)
        try:
            batch = next(self._batches, None)
        except BaseException as error:
            self._failure = remembered(error)
            raise
        begun, self._begun = self._begun, True
        if batch is None and begun:
            raise StopIteration
        return empty_batch(self._schema) if batch is None else batch


class RepeatableReader(pa.ipc.RecordBatchStreamReader):
    """After its end, it gives its rows again as a whole, and refuses to be iterated again.

    A reader from ``from_batches`` cannot tell that it is read twice, and Python can subclass only
    the IPC reader. Its stream serves just the native code that bypasses these methods.
    ``refusal`` makes the error from its reason.
    """

    def __init__(
        self,
        schema: pa.Schema,
        batches: Callable[[], Iterator[pa.RecordBatch]],
        refusal: Callable[[str], Exception],
    ) -> None:
        self._cursor = _Cursor(schema, batches, refusal)
        stream: Any = _IpcStream(self._cursor)
        super().__init__(stream)

    @property
    def schema(self) -> pa.Schema:
        """The schema of the rows."""
        return self._cursor.schema

    def read_next_batch(self) -> pa.RecordBatch:
        """The next batch. Raises ``StopIteration`` at the end."""
        return self._cursor.advance()

    def __next__(self) -> pa.RecordBatch:
        return self._cursor.advance()

    def __iter__(self) -> Any:
        return iter(self._cursor.advance, None)

    def read_all(self) -> pa.Table:
        """The remaining rows; all of them if the end was reached before."""
        return pa.Table.from_batches(
            self._cursor.rest() if self._cursor.ended else self, self.schema
        )

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        rest: Any = self._cursor.rest()
        return rest.__arrow_c_stream__(requested_schema)


class _Cursor:
    """The position in an input, which ``batches`` can read any number of times."""

    def __init__(
        self,
        schema: pa.Schema,
        batches: Callable[[], Iterator[pa.RecordBatch]],
        refusal: Callable[[str], Exception],
    ) -> None:
        self.schema = schema
        self.ended = False
        self._refusal = refusal
        self._batches = batches
        self._position = 0
        self._reader = self.rest()

    def advance(self) -> pa.RecordBatch:
        # Starting over would never end a loop that takes a few batches until it gets none.
        if self.ended:
            raise self._refusal(
                "was already read to its end, and can be iterated only "
                "once: call read_all(), which returns its rows again"
            )
        try:
            batch = self._reader.read_next_batch()
        except StopIteration:
            self.ended = True
            raise
        self._position += 1
        return batch

    def rest(self) -> pa.RecordBatchReader:
        """An independent reader: an engine may scan an input twice at the same time."""
        start = 0 if self.ended else self._position
        return reader_of(self.schema, islice(self._batches(), start, None))


class _IpcStream(io.RawIOBase):
    """The batches of a cursor as an IPC stream, encoded on demand."""

    def __init__(self, cursor: _Cursor) -> None:
        self._cursor = cursor
        self._unread = pa.BufferReader(cursor.schema.serialize())

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1, /) -> bytes:
        if (data := self._unread.read(size)) or not size:
            return data
        try:
            batch = self._cursor.advance()
        except StopIteration:
            return b""
        encoded = pa.BufferOutputStream()
        with pa.ipc.new_stream(encoded, batch.schema) as writer:
            writer.write_batch(batch)
            end = encoded.tell()
        # Keep the dictionaries and the batch, without the end marker and the schema.
        self._unread = pa.BufferReader(encoded.getvalue().slice(0, end))
        pa.ipc.read_message(self._unread)
        return self._unread.read(size)
