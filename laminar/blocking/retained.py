"""``BlockingShuffleReader``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from typing import Any, Self
from weakref import WeakSet

import pyarrow as pa

from laminar.blocking.portal import LoopThread
from laminar.errors import ClosedError, LaminarError
from laminar.shuffle.arrow.readers import RepeatableReader, remembered
from laminar.shuffle.retained.reader import ShuffleReader


class BlockingShuffleReader(RepeatableReader):
    """A ``pyarrow.RecordBatchReader``; created by :meth:`laminar.BlockingNode.read_shuffle`.

    An engine may scan it several times. DuckDB and polars replace an error of their input by one
    of their own: use the reader in a ``with`` block, which then raises the
    :class:`~laminar.errors.OutputLostError` itself.
    """

    def __init__(self, thread: LoopThread, read: Callable[[], ShuffleReader]) -> None:
        self._scans = scans = _Scans(thread, read)
        super().__init__(scans.schema, scans.batches, lambda why: ClosedError(f"this reader {why}"))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        failure = self._scans.failure
        self.close()
        replaced = isinstance(error, Exception) and not isinstance(error, LaminarError)
        if failure is not None and replaced:
            raise copy(failure)

    def close(self) -> None:
        """Stop prefetching, and free what was prefetched. Idempotent."""
        self._scans.close()


class _Scans:
    """The reads of one reader. The first starts at once, so that it prefetches."""

    def __init__(self, thread: LoopThread, read: Callable[[], ShuffleReader]) -> None:
        self.failure: BaseException | None = None
        self._thread, self._read = thread, read
        self._unused = [thread.call(read)]
        self.schema = self._unused[0].schema
        self._readers = WeakSet(self._unused)
        self._closed = False

    def batches(self) -> Iterator[pa.RecordBatch]:
        if self._closed:
            raise ClosedError("this reader is closed: read inside its with block")
        try:
            reader = self._next_reader()
            while not reader._is_complete:
                yield from reader._decode(self._thread.call(reader._fetch))
        except (LaminarError, KeyboardInterrupt) as error:
            self.failure = self.failure or remembered(error)
            raise

    def _next_reader(self) -> ShuffleReader:
        with suppress(IndexError):
            return self._unused.pop()
        self._readers.add(reader := self._thread.call(self._read))
        return reader

    def close(self) -> None:
        self._closed = True
        with suppress(ClosedError):  # the node is closed, and its reads with it
            for reader in list(self._readers):
                if not reader._is_complete:  # which holds nothing
                    self._thread.call(reader.aclose)
