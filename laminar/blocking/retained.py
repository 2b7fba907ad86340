"""``BlockingShuffleReader``."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Self
from weakref import WeakKeyDictionary

import pyarrow as pa

from laminar.arrow.readers import RepeatableReader, remembered
from laminar.blocking.portal import checked_timeout
from laminar.errors import ClosedError, LaminarError
from laminar.shuffle.retained.parts import Delivery
from laminar.shuffle.retained.reader import ShuffleReader
from laminar.support.forks import inherited_error, is_inherited
from laminar.support.interrupts import is_interrupt
from laminar.support.loop_thread import LoopThread, Reply


class BlockingShuffleReader(RepeatableReader):
    """A ``pyarrow.RecordBatchReader``; created by :func:`laminar.read_shuffle` or a blocking node.

    An engine may scan it several times. DuckDB and polars replace an error of their input by one
    of their own: use the reader in a ``with`` block, which then raises the
    :class:`~laminar.errors.OutputLostError` itself, or the exception of a signal handler.

    Threads that iterate at the same time get each batch once between them; an error in one fails
    all. An iteration that begins after the end raises :class:`~laminar.errors.ClosedError`, so
    threads that may start late must share one ``iter(reader)``. Each scan by an engine gets all
    remaining rows. Any thread may call :meth:`close`, which fails a waiting read.
    """

    def __init__(
        self, thread: LoopThread, read: Callable[[], ShuffleReader], timeout_s: float | None = None
    ) -> None:
        self._attach(scans := _NodeScans(thread, read, checked_timeout(timeout_s)))
        scans.prefetch()  # last, so that the event loop does not compete with this thread

    @classmethod
    def _of(cls, scans: Scans) -> Self:
        reader = cls.__new__(cls)
        reader._attach(scans)
        return reader

    def _attach(self, scans: Scans) -> None:
        self._scans = scans
        super().__init__(scans.schema, scans.batches, lambda why: ClosedError(f"this reader {why}"))

    def __enter__(self) -> Self:
        self._scans.interrupts = []
        return self

    def __exit__(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        failure, interrupts = self._scans.failure, self._scans.interrupts
        self._scans.interrupts = None
        self.close()
        if isinstance(error, Exception) and not isinstance(error, LaminarError):
            if interrupts and error is not interrupts[0]:
                raise interrupts.pop(0)
            if failure is not None and not is_interrupt(error):
                raise copy(failure)

    def close(self) -> None:
        """Stop prefetching, and free what was prefetched. Idempotent."""
        self._scans.close()


def _reply_with_rows(reader: ShuffleReader, reply: Reply[list[Delivery] | None]) -> None:
    """On the event loop: reply once rows have arrived, or with ``None`` if the read is failing."""
    read = reader._read
    rows = reader._fetcher.take_nowait(read)
    if rows is None and read.is_healthy:
        read.on_progress = partial(reply.run_soon, partial(_reply_with_rows, reader))
    else:
        reply.send(rows)


class Scans(ABC):
    """The passes over the rows of one reader, and the error that has ended one of them."""

    def __init__(self, schema: pa.Schema) -> None:
        self.schema = schema
        self.failure: BaseException | None = None
        self.interrupts: list[BaseException] | None = None
        """Kept only during a ``with`` block, because their frames refer to the reader."""
        self._closed = False

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yield all rows, in a new pass."""
        self._check_open()
        try:
            yield from self._scan()
        except BaseException as error:
            if is_interrupt(error):
                if self.interrupts is not None:
                    self.interrupts.append(error)
            elif isinstance(error, LaminarError | TimeoutError):
                self.failure = self.failure or remembered(error)
            raise

    @abstractmethod
    def _scan(self) -> Iterator[pa.RecordBatch]: ...

    def _check_open(self) -> None:
        if self._closed:
            raise ClosedError("this reader is closed: read inside its with block")

    def close(self) -> None:
        """Fail the passes in progress, and refuse new passes."""
        self._closed = True


class _NodeScans(Scans):
    """The reads of a node's reader. The first starts at once, so that it prefetches."""

    def __init__(
        self, thread: LoopThread, read: Callable[[], ShuffleReader], timeout_s: float
    ) -> None:
        self._thread, self._read, self._timeout_s = thread, read, timeout_s
        self._unused = [read()]
        self._readers = WeakKeyDictionary(dict.fromkeys(self._unused))
        super().__init__(self._unused[0].schema)

    def _check_open(self) -> None:
        if is_inherited(self._thread):  # its rows may have been read ahead
            raise inherited_error("reader")
        super()._check_open()

    def _scan(self) -> Iterator[pa.RecordBatch]:
        reader = self._next_reader()
        while not reader._is_complete:
            reader._batches += reader._decode(self._fetch(reader))
            while reader._batches:
                with suppress(IndexError):  # another thread has just closed the reader
                    yield reader._pop_batch()

    def prefetch(self) -> None:
        if not self._unused[0]._read.ready_rows:
            self._thread.post(self._unused[0]._start)

    def _fetch(self, reader: ShuffleReader) -> list[Delivery]:
        if ready_rows := reader._read.take_ready_rows():
            return ready_rows
        reply = self._thread.ask(partial(_reply_with_rows, reader), self._timeout_s)
        if not reply.has_arrived:
            awaited = self._thread.call(reader._read.plan.awaited) or "its outputs"
            self._thread.call(reader.aclose)
            raise TimeoutError(
                f"a read has waited timeout_s ({self._timeout_s:g} s) for {awaited}: check that "
                "node and repeat the read, or write its outputs again"
            )
        rows = reply.result()
        return self._thread.call(reader._fetch) if rows is None else rows

    def _next_reader(self) -> ShuffleReader:
        with suppress(IndexError):
            return self._unused.pop()
        reader = self._read()
        self._readers[reader] = None
        self._thread.post(reader._start)
        return reader

    def close(self) -> None:
        super().close()
        if is_inherited(self._thread):
            return
        with suppress(ClosedError):  # the node is closed, and its reads with it
            # A copy, because another thread may start a scan.
            for reader in filter(None, (reference() for reference in self._readers.keyrefs())):
                if reader._is_complete:  # which spares a call to the event loop
                    reader._release_delivery()
                else:
                    self._thread.call(reader.aclose)
