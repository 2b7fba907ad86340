"""Writes row groups in threads, while the event loop collects the next ones."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import chain
from threading import Lock
from typing import Final, TypeAlias, TypeVar

import anyio
import anyio.to_thread
from anyio import CapacityLimiter
from anyio.abc import TaskGroup

from laminar.arrow.buffer.row_buffer import Run
from laminar.io.write.partition_output import PartitionOutput, Written
from laminar.io.write.row_groups import Bundle, assemble, bundles

T = TypeVar("T")

Generation: TypeAlias = tuple[dict[int, list[Run]], bool, bool]
"""Row groups by partition, whether they are the last, and whether to finish files at once."""

Outputs: TypeAlias = dict[int, PartitionOutput]
"""The open outputs, by partition."""

PREFETCHED_OUTPUTS: Final = 16


class Flusher:
    """Writes one generation of row groups at a time; the next one blocks until then.

    This bounds the data being encoded to one generation. The row groups of a generation are written
    by up to ``threads`` threads, those of one partition in arrival order.
    """

    def __init__(
        self, open_output: Callable[[int], PartitionOutput], threads: int, *, slices: bool = False
    ) -> None:
        """With ``slices``, a row group may reach its output as many batches."""
        self._slices = slices
        self._open_output = open_output
        self._outputs: Outputs = {}
        self._limiter = CapacityLimiter(threads)
        self._send, self._receive = anyio.create_memory_object_stream[Generation](0)
        self._counting = Lock()
        self._active: list[anyio.Event] = []
        """For each thread that is writing, in the order in which they will stop."""
        self.rows_written = 0
        self.busy = False

    def start(self, tasks: TaskGroup) -> None:
        """Run the writer in ``tasks`` until they are cancelled; a write error fails the group."""
        tasks.start_soon(self._run)

    async def write(
        self, row_groups: dict[int, list[Run]], *, last: bool = False, close: bool = False
    ) -> None:
        """Submit row groups by partition; waits until the previous generation is written.

        Nothing may follow the ``last`` ones. With ``close``, each file is finished right after its
        row group, so that disk I/O overlaps with encoding; the next generation waits for that too.
        """
        await self._send.send((row_groups, last, close))

    async def wait_idle(self) -> None:
        """Wait until all row groups are written."""
        await self.write({})  # accepted only once all earlier generations are written

    async def wait_for_threads(self, count: int) -> None:
        """Wait until ``count`` of the threads are idle, or have been since the call."""
        excess = len(self._active) + count - int(self._limiter.total_tokens)
        if excess > 0:
            await self._active[excess - 1].wait()

    async def take_outputs(self) -> Outputs:
        """Wait until idle, and detach the open outputs; later rows go to new files."""
        await self.wait_idle()
        taken, self._outputs = self._outputs, {}
        return taken

    async def close(self, outputs: Outputs) -> dict[int, tuple[Written, ...]]:
        """Finish the files of ``outputs``, and return them by partition."""
        files: dict[int, tuple[Written, ...]] = {}
        prefetch = _prefetcher(list(outputs.values()))

        def close(partition: int) -> None:
            prefetch()
            files[partition] = outputs[partition].close()

        await self._consume(list(outputs), close)
        return files

    async def _run(self) -> None:
        async with self._receive, self._send:
            async for row_groups, last, close in self._receive:
                self.busy = True
                for partition in row_groups.keys() - self._outputs.keys():
                    self._outputs[partition] = self._open_output(partition)
                pending = bundles(row_groups)
                closing = chain.from_iterable(map(reversed, pending)) if close else ()
                prefetch = _prefetcher([self._outputs[partition] for partition in closing])
                await self._consume(pending, partial(self._write, last, close, prefetch))
                self.busy = False

    def _write(self, last: bool, close: bool, prefetch: Callable[[], None], bundle: Bundle) -> None:
        for partition, rows in assemble(bundle, slices=self._slices):
            output, count = self._outputs[partition], rows.num_rows
            prefetch()
            output.write(rows, last=last)
            del rows  # free the memory: closing may merge spilled rows
            if close:
                output.close()
            with self._counting:
                self.rows_written += count

    async def _consume(self, pending: list[T], handle: Callable[[T], None]) -> None:
        """Empty ``pending`` in the threads, without a round trip to the loop for each item."""

        def work() -> None:
            while True:
                try:
                    item = pending.pop()
                except IndexError:
                    return
                handle(item)

        async def run() -> None:
            try:
                await anyio.to_thread.run_sync(work, limiter=self._limiter, abandon_on_cancel=True)
            finally:
                self._active.pop(0).set()

        try:
            async with anyio.create_task_group() as tasks:
                for _ in range(min(len(pending), int(self._limiter.total_tokens))):
                    self._active.append(anyio.Event())
                    tasks.start_soon(run)
        finally:
            pending.clear()  # stops abandoned threads


def _prefetcher(outputs: list[PartitionOutput]) -> Callable[[], None]:
    """A function to call before each of ``outputs`` is closed, from the last to the first.

    The disk then loads the spilled rows of the next ones while the threads encode.
    """

    def prefetch() -> None:
        with suppress(IndexError):
            outputs.pop().prefetch()

    for _ in range(PREFETCHED_OUTPUTS):
        prefetch()
    return prefetch
