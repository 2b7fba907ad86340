"""``BlockingShuffleReader``."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final, Self, cast

import pyarrow as pa

from laminar.arrow.readers import RepeatableReader, remembered
from laminar.blocking.portal import checked_timeout
from laminar.errors import ClosedError, LaminarError, OutputLostError
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.losses import combined
from laminar.shuffle.retained.read import Read
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.support.forks import inherited_error, is_inherited
from laminar.support.interrupts import is_interrupt
from laminar.support.loop_thread import LoopThread, Reply

_PASSED: Final = "_laminar_readers"
"""The attribute of an engine's error that lists the readers whose blocks it has left."""


class _Passed(list["_Scans"]):
    """Readers that cannot explain an error. An outer reader may find that it is a loss."""

    def __reduce__(self) -> tuple[Any, ...]:
        return list, ()


class BlockingShuffleReader(RepeatableReader):
    """A ``pyarrow.RecordBatchReader``; created by :func:`laminar.read_shuffle` or a blocking node.

    DuckDB scans a reader only once, so give each scan its own; other engines may scan it again.
    DuckDB and polars replace an error of their input by one of their own: use the reader in a
    ``with`` block, which then raises the :class:`~laminar.errors.OutputLostError` itself, or the
    exception of a signal handler. The error has the lost outputs of all readers whose blocks it
    leaves.

    Threads that iterate at the same time get each batch once between them; an error in one fails
    all. An iteration that begins after the end raises :class:`~laminar.errors.ClosedError`, so
    threads that may start late must share one ``iter(reader)``. Each scan by an engine gets all
    remaining rows. Any thread may call :meth:`close`, which fails a waiting read.
    """

    def __init__(
        self,
        thread: LoopThread,
        fetcher: Fetcher,
        options: ReadOptions,
        timeout_s: float | None = None,
    ) -> None:
        self._scans = scans = _Scans(thread, fetcher, options, checked_timeout(timeout_s))
        super().__init__(options.schema, scans.batches, _refusal, options.encoded_schema)

    def __enter__(self) -> Self:
        self._scans.interrupts = []
        return self

    def __exit__(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        scans = self._scans
        interrupts, scans.interrupts = scans.interrupts, None
        self.close()
        if not isinstance(error, Exception):
            return
        cause: BaseException | None = error
        if not isinstance(error, LaminarError):
            if interrupts and error is not interrupts[0]:
                raise interrupts.pop(0)
            if is_interrupt(error):
                return
            cause = copy(scans.failure)
        if cause is None:
            vars(error).setdefault(_PASSED, _Passed()).append(scans)
        elif isinstance(cause, OutputLostError):
            for each in (scans, *vars(error).pop(_PASSED, ())):
                cause = each.with_losses(cause)
        if cause is not None and cause is not error:
            raise cause

    def close(self) -> None:
        """Stop prefetching, and free what was prefetched. Idempotent."""
        self._scans.close()


def _refusal(why: str) -> ClosedError:
    return ClosedError(f"this reader {why}")


class _Scans:
    """The passes over the rows of one reader. The first starts at once, so that it prefetches."""

    def __init__(
        self, thread: LoopThread, fetcher: Fetcher, options: ReadOptions, timeout_s: float
    ) -> None:
        self.failure: BaseException | None = None
        """The error that has ended a pass."""
        self.interrupts: list[BaseException] | None = None
        """Kept only during a ``with`` block, because their frames refer to the reader."""
        self._thread, self._fetcher, self._options = thread, fetcher, options
        self._timeout_s = timeout_s
        self._closed = False
        thread.check_other_thread()
        self._latest = fetcher.open(options, thread.post_unless_ended)
        self._unused = [self._latest]
        self._reads = {self._latest}
        """The reads in progress."""

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yield all rows, in a new pass."""
        self._check_open()
        read = None
        try:
            read = self._next_read()
            while self._take(read):
                read.add_batches(*read.decoder.batches(read.taken))
                while read.batches:
                    self._check_open()
                    # A variable would keep the batch after close().
                    yield cast("pa.RecordBatch", read.next_batch())
        except BaseException as error:
            if is_interrupt(error):
                if self.interrupts is not None:
                    self.interrupts.append(error)
            elif isinstance(error, LaminarError | TimeoutError):
                self.failure = self.failure or remembered(error)
            if read is not None:
                read.fail(_refusal("is closed"))
            raise
        finally:
            self._reads.discard(read)

    def _next_read(self) -> Read:
        if self._unused:
            with suppress(IndexError):  # another thread was faster
                return self._unused.pop()
        self._latest = read = self._fetcher.open(self._options, self._thread.post_unless_ended)
        self._reads.add(read)
        return read

    def _take(self, read: Read) -> bool:
        """Wait for the next rows, and return whether there are any."""
        deadline, wake = time.monotonic() + self._timeout_s, None
        self._check_open()
        while (has_rows := self._fetcher.take(read, self._timeout_s)) is None:
            read.raise_if_failed()
            if read.lost:
                self._thread.call(self._fetcher.fail_with_losses, read, self._timeout_s)
            elif wake is None or wake.has_arrived:  # and look again: rows may have just arrived
                self._thread.check_other_thread()
                read.wake = partial((wake := Reply[None]()).send, None)
            elif (left_s := deadline - time.monotonic()) > 0:
                wake.wait(left_s)
            elif parts := read.parts:
                raise TimeoutError(
                    f"a read has waited timeout_s ({self._timeout_s:g} s) for "
                    f"{parts[0].outputs[0]}: check that node or store, and repeat the read"
                )
        return has_rows

    def _check_open(self) -> None:
        if is_inherited(self._thread):  # its rows may have been read ahead
            raise inherited_error("reader")
        if self._closed:
            raise _refusal("is closed: read inside its with block")

    def with_losses(self, error: OutputLostError) -> OutputLostError:
        """Add the lost outputs of this reader to the ``error`` of any reader."""
        if isinstance(self.failure, OutputLostError):
            return combined(error, self.failure)
        with suppress(ClosedError):  # its node can tell no more
            return self._thread.call(
                self._fetcher.with_losses_of, self._latest, error, self._timeout_s
            )
        return error

    def close(self) -> None:
        """Fail the passes in progress, and refuse new passes."""
        self._closed = True
        for read in self._reads.copy():  # another thread may start a pass
            read.fail(_refusal("is closed: call read_shuffle again"))
