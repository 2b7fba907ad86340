"""Writes row groups in threads, beside the loop that collects the next ones."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeAlias, TypeVar

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio import CapacityLimiter
from anyio.abc import TaskGroup
from anyio.streams.memory import MemoryObjectReceiveStream

from laminar.io.write.partition_output import PartitionOutput, Written
from laminar.shuffle.buffer.row_buffer import Run, merged

T = TypeVar("T")

Generation: TypeAlias = tuple[dict[int, list[Run]], bool, bool]
"""Row groups by partition, whether they are the last, and whether to finish files at once."""

Outputs: TypeAlias = dict[int, PartitionOutput]
"""What is being written, by partition."""


class Flusher:
    """Takes one generation of row groups at a time; a second one has to wait.

    That bounds what is being encoded to one generation. The row groups of a generation are
    written by up to ``threads`` threads, those of one partition in the order they came.
    """

    def __init__(self, open_output: Callable[[int], PartitionOutput], threads: int) -> None:
        self._open_output = open_output
        self._outputs: Outputs = {}
        self._limiter = CapacityLimiter(threads)
        self._send, self._receive = anyio.create_memory_object_stream[Generation](0)
        self.rows_written = 0
        self.busy = False

    def start(self, tasks: TaskGroup) -> None:
        """Write in ``tasks``, until they are cancelled; an error ends them."""
        tasks.start_soon(self._run, self._receive)

    async def write(
        self, row_groups: dict[int, list[Run]], *, last: bool = False, close: bool = False
    ) -> None:
        """Hand over row groups by partition; waits until the ones before are written.

        After the ``last`` ones, nothing may follow. With ``close`` their files are finished behind
        them, so that the disk works while others are encoded; others wait for that, too.
        """
        await self._send.send((row_groups, last, close))

    async def take_outputs(self) -> Outputs:
        """Wait until all is written; what comes next is for other files."""
        await self.write({})  # when that is taken, all before it are written
        taken, self._outputs = self._outputs, {}
        return taken

    async def close(self, outputs: Outputs) -> dict[int, tuple[Written, ...]]:
        """Finish the files of ``outputs``, which are on the disk then; returns them."""
        files: dict[int, tuple[Written, ...]] = {}

        async def close(partition: int, output: PartitionOutput) -> None:
            files[partition] = await self._thread(output.close)

        async with anyio.create_task_group() as tasks:
            for partition, output in outputs.items():
                tasks.start_soon(close, partition, output)
        return files

    async def _run(self, generations: MemoryObjectReceiveStream[Generation]) -> None:
        async with generations, self._send:
            async for row_groups, last, close in generations:
                self.busy = True
                async with anyio.create_task_group() as tasks:
                    while row_groups:
                        tasks.start_soon(self._write, *row_groups.popitem(), last, close)
                self.busy = False

    async def _write(self, partition: int, runs: list[Run], last: bool, close: bool) -> None:
        if partition not in self._outputs:
            self._outputs[partition] = self._open_output(partition)
        write = partial(_write_and_drop, self._outputs[partition], runs, last, close)
        count = await self._thread(write)
        self.rows_written += count

    async def _thread(self, call: Callable[[], T]) -> T:
        return await anyio.to_thread.run_sync(call, limiter=self._limiter, abandon_on_cancel=True)


def _write_and_drop(output: PartitionOutput, runs: list[Run], last: bool, close: bool) -> int:
    rows = pa.Table.from_batches(merged(runs))
    runs.clear()  # the last reference to what was copied
    count = rows.num_rows
    output.write(rows, last=last)
    if close:
        del rows  # there may be others to merge
        output.close()
    return count
