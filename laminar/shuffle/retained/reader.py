"""``ShuffleReader``: drives one read from a task."""

from __future__ import annotations

from functools import partial
from typing import Protocol, Self

import anyio
import pyarrow as pa

from laminar.errors import ClosedError, OutputLostError
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.decoder import are_ready
from laminar.shuffle.retained.read import Read
from laminar.support.async_only import AsyncOnly
from laminar.support.time_slice import TimeSlice


class Source(Protocol):
    """What a reader needs of the fetcher, which itself has readers for broadcasts."""

    def take(self, read: Read) -> bool | None:
        """Deliver the next rows; ``False`` at the end, and ``None`` if ``read`` has to wait."""

    async def fail_with_losses(self, read: Read) -> None:
        """Fail ``read`` with all its lost outputs."""

    async def with_losses_of(self, read: Read, error: OutputLostError) -> OutputLostError:
        """Add the lost outputs of ``read`` to ``error``."""


class ShuffleReader(AsyncOnly):
    """An async iterator of record batches; created by :meth:`laminar.Node.read_shuffle`.

    The reader yields every row or raises :class:`~laminar.errors.OutputLostError`, which it then
    raises at every call. A cancelled iteration can be continued. To stop early, call :meth:`aclose`
    or use ``async with``, which adds the reader's lost outputs to the error of another reader. Only
    one task at a time may use a reader.
    """

    def __init__(self, fetcher: Source, read: Read) -> None:
        self.schema = read.decoder.schema
        """The schema of the rows."""
        self._fetcher = fetcher
        self._read = read
        self._time_slice = TimeSlice()
        self._guard = anyio.ResourceGuard("reading from")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        await self.aclose()
        if isinstance(error, OutputLostError):
            all_losses = await self._fetcher.with_losses_of(self._read, error)
            if all_losses is not error:
                raise all_losses

    async def aclose(self) -> None:
        """Stop prefetching, and free the prefetched rows. Idempotent."""
        self._read.fail(ClosedError("this reader is closed: call read_shuffle again"))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        read = self._read
        with self._guard:
            if self._time_slice.over():
                await self._time_slice.renew()
            while (batch := read.next_batch()) is None:
                if not (read.taken or await self._take()):
                    raise StopAsyncIteration
                decode = partial(read.decoder.batches, read.taken)
                read.add_batches(
                    *decode() if are_ready(read.taken) else await in_thread(decode, None)
                )
            return batch

    async def _take(self) -> bool:
        """Wait for the next rows, and return whether there are any. Cancellation loses none."""
        read = self._read
        while (has_rows := self._fetcher.take(read)) is None:
            read.raise_if_failed()
            if read.lost:
                await self._fetcher.fail_with_losses(read)
            else:
                read.wake = (progress := anyio.Event()).set
                await progress.wait()
        return has_rows

    async def read_all(self) -> pa.Table:
        """Read the remaining rows into a table. A cancelled call leaves them in the reader."""
        batches = []
        try:
            async for batch in self:
                batches.append(batch)
        except anyio.get_cancelled_exc_class():
            self._read.batches.extendleft(reversed(batches))
            raise
        return pa.Table.from_batches(batches, self.schema)
