"""``RecordBatchReader`` objects that never end short in silence, and that threads may share.

Invariant: each batch of a pass goes to exactly one caller. An error or an interrupt in any thread
fails the pass for all threads, because the batches that this thread has taken may be lost.
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator
from copy import copy
from itertools import islice
from threading import Lock, RLock, current_thread, get_ident
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.errors import ClosedError, LaminarError
from laminar.support.forks import inherited_error
from laminar.support.interrupts import WAIT_S

_IPC_MARKER_BYTES: Final = 4
"""The size of the continuation marker, which is the first read of an IPC message."""

_READ_OPTIONS: Final = pa.ipc.IpcReadOptions()


def shared_reader(schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> pa.RecordBatchReader:
    """A reader of ``batches`` that threads may share, and that repeats an error at each call."""
    return pa.RecordBatchReader.from_batches(schema, _Batches(batches))


def reader_of(schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> pa.RecordBatchReader:
    """A :func:`shared_reader` with at least one batch: ``polars.from_arrow`` needs its schema."""
    return pa.RecordBatchReader.from_batches(schema, _Batches(batches, schema))


def remembered(error: BaseException) -> BaseException:
    """What to keep of ``error``, to raise copies of it later.

    Its traceback would keep the caller's frames alive for good: they refer to the reader, and the
    garbage collector cannot follow a cycle through pyarrow.
    """
    if isinstance(error, LaminarError | KeyboardInterrupt | TimeoutError):
        return copy(error)
    return ClosedError(f"this reader has failed with {error!r}")


class _Batches(Iterator[pa.RecordBatch]):
    """One pass over ``batches``, which only one thread at a time advances.

    With ``schema``, a pass without batches has an empty one.

    A generator refuses a second thread, and ``islice`` then frees it while it runs. After a
    failure, it would also end as if it were complete, so the failure is raised again at each call.

    pyarrow frees this object before it clears its pointer to it. Freeing it must therefore run no
    Python code, which would let another thread in: it has no finalizer and no weak references.
    """

    def __init__(self, batches: Iterator[pa.RecordBatch], schema: pa.Schema | None = None) -> None:
        self.taken = 0
        self.ended = False
        self._batches, self._schema = batches, schema
        self._failure: BaseException | None = None
        self._lock = RLock()  # a signal handler that reads gets an error, not a deadlock
        self._pid = os.getpid()

    def __next__(self) -> pa.RecordBatch:
        is_locked = False
        try:
            is_locked = self._lock.acquire(False) or self._wait_for_lock()
            if self._failure is not None:
                raise copy(self._failure)
            batch = next(self._batches, None)
            if batch is None and not self.taken and self._schema is not None:
                batch = empty_batch(self._schema)
            if batch is not None:
                self.taken += 1
                return batch
            self.ended = True
        except BaseException as error:
            self.fail(error)  # before the next thread finds the generator ended
            raise
        finally:
            if is_locked:
                self._lock.release()
        raise StopIteration

    def fail(self, error: BaseException) -> None:
        """Make all later calls raise ``error``, unless the pass has already failed."""
        if self._failure is None:
            self._failure = remembered(error)

    def _wait_for_lock(self) -> bool:
        """Return whether the lock was acquired. If not, the pass has failed."""
        while self._failure is None:  # an interrupt may have skipped the release
            if self._lock.acquire(timeout=WAIT_S):
                return True
            if self._pid != os.getpid():  # a fork does not copy the thread that holds the lock
                self.fail(inherited_error("reader"))
        return False


class RepeatableReader(pa.ipc.RecordBatchStreamReader):
    """After its end, it gives its rows again as a whole, and refuses to be iterated again.

    Threads that iterate at the same time get each batch once between them, and all end normally.
    An iteration that begins after the end is refused in any thread, because it looks like a second
    pass. Threads that may start so late must share one ``iter(reader)``.

    A reader from ``from_batches`` cannot tell that it is read twice, and Python can subclass only
    the IPC reader. Its stream serves just the native code that bypasses these methods.
    ``refusal`` makes the error from its reason. ``encoded_schema`` spares ``schema.serialize()``.
    """

    def __init__(
        self,
        schema: pa.Schema,
        batches: Callable[[], Iterator[pa.RecordBatch]],
        refusal: Callable[[str], Exception],
        encoded_schema: bytes = b"",
    ) -> None:
        self._cursor = _Cursor(schema, batches, refusal)
        stream: Any = _IpcStream(self._cursor)
        stream.read = io.BytesIO(encoded_schema or schema.serialize()).read  # until it is open
        super().__init__(pa.PythonFile(stream, "r"), options=_READ_OPTIONS)
        del stream.read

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
        return self._cursor.iterate()

    def read_all(self) -> pa.Table:
        """The remaining rows; all of them if the end was reached before.

        Raises an error while another thread's ``read_all()`` is taking the remaining rows.
        """
        return pa.Table.from_batches(self._cursor.take_all(), self.schema)

    def read_next_batch_with_custom_metadata(self) -> Any:
        """The next batch, and ``None`` for its metadata."""
        metadata: Any = None  # as in pyarrow, whose type stubs omit it
        return pa.lib.RecordBatchWithMetadata(self._cursor.advance(), metadata)

    def cast(self, target_schema: pa.Schema) -> Any:
        """A reader that takes its batches from this one, and casts them to ``target_schema``."""
        return shared_reader(self.schema, self._cursor.iterate()).cast(target_schema)

    def __arrow_c_stream__(self, requested_schema: Any = None) -> Any:
        rest: Any = reader_of(self.schema, self._cursor.rest())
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
        self.refusal = refusal
        self._batches = batches
        self._pass = _Batches(batches(), schema)
        self._advancing: set[object] = set()
        """The callers of :meth:`advance` that have not been told of the end."""
        self._taking_all = Lock()

    def advance(self, caller: object = None) -> pa.RecordBatch:
        """The next batch. Each ``caller``, by default the thread, gets ``StopIteration`` once."""
        caller = caller or current_thread()
        # Starting over would never end a loop that takes a few batches until it gets none.
        if self._pass.ended and caller not in self._advancing:
            raise self.refusal(
                "was already read to its end, and can be iterated only once: call read_all(), "
                "which returns its rows again, or let threads share one iter() of it"
            )
        self._advancing.add(caller)
        try:
            return next(self._pass)
        except StopIteration:
            self._advancing.discard(caller)
            raise

    def iterate(self) -> Iterator[pa.RecordBatch]:
        """An iterator that threads may share. After the end, its first step is refused."""
        if not self._pass.ended:
            self._advancing.discard(current_thread())  # the iterator tells it of the end
        return _Iteration(self._pass, self.advance)

    def take_all(self) -> list[pa.RecordBatch]:
        """The remaining batches, or after the end those of a new pass."""
        if not self._pass.ended:
            # A share of the rows would look like all of them, which a slightly later call gets.
            if not self._taking_all.acquire(blocking=False):
                raise self.refusal(
                    "is being read by read_all() in another thread: call it once, and share the "
                    "table"
                )
            try:
                if not self._pass.ended:
                    self._advancing.discard(current_thread())
                    return list(self._pass)
            except BaseException as error:
                self._pass.fail(error)
                raise
            finally:
                self._taking_all.release()
        return list(_Batches(self.rest(), self.schema))

    def rest(self) -> Iterator[pa.RecordBatch]:
        """An independent pass: an engine may scan an input twice at the same time."""
        taken = self._pass.taken
        start = 0 if self._pass.ended else taken
        return islice(self._batches(), start, None)


class _Iteration(Iterator[pa.RecordBatch]):
    """Takes batches from a pass. If that has ended before the first step, it calls ``refuse``."""

    def __init__(self, batches: _Batches, refuse: Callable[[], pa.RecordBatch]) -> None:
        self._batches, self._refuse = batches, refuse
        self._has_begun = False

    def __next__(self) -> pa.RecordBatch:
        if self._batches.ended and not self._has_begun:
            return self._refuse()
        self._has_begun = True
        return next(self._batches)


class _IpcStream:
    """The batches of a cursor as an IPC stream without its schema, encoded on demand.

    Arrow's decoder is not thread-safe, so a thread is refused while another is within a batch.
    """

    closed = False

    def __init__(self, cursor: _Cursor) -> None:
        self._cursor = cursor
        self._unread = memoryview(b"")
        self._owner: dict[str, int] = {}
        """The thread that is within a batch, if any. ``setdefault`` claims it atomically."""

    def close(self) -> None:
        self.closed = True

    def read(self, size: int = -1, /) -> bytes:
        if not size:
            return b""
        if self._owner.setdefault("thread", get_ident()) != get_ident():
            raise self._shared_error()
        try:
            if not self._unread:
                if size != _IPC_MARKER_BYTES:  # the decoder is still in another thread's batch
                    raise self._shared_error()
                self._unread = self._encode_next()
            data, self._unread = self._unread[:size], self._unread[size:]
            return bytes(data)
        finally:
            if not self._unread:
                self._owner.clear()

    def _encode_next(self) -> memoryview:
        try:
            batch = self._cursor.advance("native")  # a scan moves between Arrow's threads
        except StopIteration:
            return memoryview(b"")
        encoded = pa.BufferOutputStream()
        with pa.ipc.new_stream(encoded, batch.schema) as writer:
            writer.write_batch(batch)
            end = encoded.tell()
        # Keep the dictionaries and the batch, without the end marker and the schema.
        messages = pa.BufferReader(encoded.getvalue().slice(0, end))
        pa.ipc.read_message(messages)
        return memoryview(messages.read_buffer())

    def _shared_error(self) -> Exception:
        return self._cursor.refusal(
            "is being read by pyarrow in another thread: give each thread iter() of it instead"
        )
