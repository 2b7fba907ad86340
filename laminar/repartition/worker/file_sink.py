"""The sink of ``laminar shuffle``: writes arriving rows into the files of their partition."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio.abc import TaskGroup

from laminar.arrow.buffer.row_buffer import Holding, Run, sample
from laminar.batch.worker.result_writer import durable_files, encoding_of
from laminar.io.memory_budget import MIB, Budget
from laminar.io.naming import part_name
from laminar.io.target import File
from laminar.io.write.dictionary_choice import SAMPLE_ROWS, dictionary_columns
from laminar.io.write.part_files import PartFiles
from laminar.io.write.partition_output import PartitionOutput
from laminar.io.write.write_queue import Flusher, Outputs
from laminar.io.write.writers import WriterBudget
from laminar.repartition.placement import owned
from laminar.repartition.protocol import Assignment
from laminar.repartition.scheduler import Counts

ROW_GROUP_ROWS: Final = 122_880
ROW_GROUP_BYTES_MIN: Final = 8 * MIB
"""Larger row groups hardly compress better, and collecting them costs page faults."""

SMALL_GROUP_BYTES: Final = 2 * MIB


class FileSink:
    """The files of one worker; ``shared`` maps its shares of hot partitions to those partitions."""

    def __init__(
        self,
        number: int,
        job: Assignment,
        budget: Budget,
        files: PartFiles,
        shared: Mapping[int, int],
    ) -> None:
        self._number = number
        self._job = job
        self._budget = budget
        self._files = files
        self._shared = shared
        own = owned(number, job.spec.partitions, job.spec.workers)
        self._partitions = len(own) + len(shared)
        self._unshared = set(own).difference(job.layout.spread)
        self._holding = Holding(budget.holding_bytes)
        self._rows_seen = self._bytes_seen = 0
        self._encoding = encoding_of(job.spec, job.layout)
        self._threads = job.spec.threads
        self._flusher = Flusher(
            self._open_output, self._threads, slices=not job.spec.writing.arranges
        )
        self._writer_budget = self._new_writer_budget()
        self._finishing = False
        self._borrowed = False
        """Whether held rows use memory that is budgeted for the encoder."""
        self._begun = set(job.begun)
        """Partitions that have a finished file."""
        self._generation = 0
        """The generation of the current files; incremented by every checkpoint."""
        self._closing = anyio.Semaphore(1)
        """Held while the files of a generation are being finished."""

    @property
    def busy(self) -> bool:
        """Whether row groups are being encoded."""
        return self._flusher.busy

    @property
    def rows_written(self) -> int:
        """Rows in files, finished or not."""
        return self._flusher.rows_written

    def start(self, tasks: TaskGroup) -> None:
        """Write in the background until ``tasks`` is cancelled."""
        self._flusher.start(tasks)

    async def wait_for_threads(self, count: int) -> None:
        """See :meth:`Flusher.wait_for_threads`."""
        await self._flusher.wait_for_threads(count)

    def partition_rows(self, received: Counts) -> Counts:
        """The rows of each partition, given those ``received`` by partition and share."""
        rows = Counter({number: self._job.begun.get(number, 0) for number in self._unshared})
        for number, count in received.items():
            rows[self._shared.get(number, number)] += count
        return rows

    def hold(self, batch: pa.RecordBatch, runs: Sequence[tuple[int, int, int]]) -> None:
        """Accept rows; :meth:`drain` must follow."""
        holding, before = self._holding, self._holding.size_bytes
        holding.add(batch, runs)
        holding.limit_bytes = self._budget.holding_bytes
        # Flush early, unless that shortens sorted runs or a long job fills its footers.
        is_mostly_free = 4 * self._writer_budget.footers_bytes > 3 * self._budget.footers_bytes
        if runs and is_mostly_free and not self._job.spec.writing.arranges:
            self._rows_seen += batch.num_rows
            self._bytes_seen += holding.size_bytes - before
            group = max(ROW_GROUP_BYTES_MIN, ROW_GROUP_ROWS * self._bytes_seen // self._rows_seen)
            holding.limit_bytes = min(holding.limit_bytes, self._partitions * group)

    async def drain(self) -> None:
        """Write row groups until the held rows fit the budget."""
        holding = self._holding
        if holding.size_bytes < holding.limit_bytes:
            return
        # Small row groups may grow into the share of the encoder, as long as that is idle.
        if holding.largest_bytes < SMALL_GROUP_BYTES:
            self._borrowed = True
            await self._flusher.wait_idle()
            if 2 * holding.size_bytes < 3 * holding.limit_bytes:
                return
        await self._write(holding.due(), last=False)
        if self._borrowed:
            await self._flusher.wait_idle()
            self._borrowed = False

    async def checkpoint(
        self, tasks: TaskGroup, begun: Callable[[], None], done: Callable[[tuple[File, ...]], None]
    ) -> None:
        """Finish the current files in the background; later rows go to new ones."""
        await self._closing.acquire()
        begun()
        await self._write(self._holding.rest(), last=True)
        outputs = await self._flusher.take_outputs()
        self._begun |= outputs.keys()
        self._generation += 1
        self._writer_budget = self._new_writer_budget()

        async def close() -> None:
            done(await self._close(outputs))
            self._closing.release()

        tasks.start_soon(close)

    async def finish(self) -> tuple[File, ...]:
        """Write the remaining rows, and an empty file for each partition without any."""
        self._finishing = True
        async with self._closing:
            await self._write(self._holding.rest(), last=True)
            outputs = await self._flusher.take_outputs()
            for partition in self._unshared.difference(outputs, self._begun):
                outputs[partition] = self._open_output(partition)
            return await self._close(outputs)

    async def _close(self, outputs: Outputs) -> tuple[File, ...]:
        written = await self._flusher.close(outputs)
        return await anyio.to_thread.run_sync(durable_files, self._files, written)

    async def _write(self, row_groups: dict[int, list[Run]], *, last: bool) -> None:
        if not row_groups:
            return
        if self._encoding.dictionaries is None:
            chosen = await anyio.to_thread.run_sync(_dictionaries, row_groups)
            self._encoding = dataclasses.replace(self._encoding, dictionaries=chosen)
        await self._flusher.write(row_groups, last=last, close=self._finishing)

    def _name(self, partition: int) -> str:
        """The name of the current file, unique across processes and generations."""
        job, incarnation = self._job, self._job.incarnations[self._number]
        later = f"{incarnation:02x}{self._generation:04x}"
        if partition in self._shared:
            partition = self._shared[partition]
            later += f"{self._number:02x}"
        elif incarnation == 1 and not self._generation:
            later = ""
        return part_name(partition, job.run_id + later, job.spec.output_format, job.spec.hash)

    def _new_writer_budget(self) -> WriterBudget:
        holding = self._budget.holding_bytes
        return WriterBudget(self._budget.footers_bytes, holding // self._threads, holding // 2)

    def _open_output(self, partition: int) -> PartitionOutput:
        name, options = self._name(partition), self._job.spec.writing
        return PartitionOutput(self._files, name, self._encoding, self._writer_budget, options)


def _dictionaries(row_groups: dict[int, list[Run]]) -> tuple[str, ...]:
    """The columns that get a dictionary in all files, judged by as many rows as one group has."""
    rows = sum(run.stop - run.start for runs in row_groups.values() for run in runs)
    rows_of_one = min(SAMPLE_ROWS, rows // len(row_groups))
    return dictionary_columns(sample(row_groups.values(), rows_of_one))
