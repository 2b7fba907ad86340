"""The sink of a random shuffle: collects a worker's rows, and then writes one shard after another.

Any input row may be the first of a shard, so no file can be begun before all rows have arrived.
Each finished shard is reported at once, and is not written again after a failure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path
from threading import Lock
from typing import Final

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio.abc import TaskGroup

from laminar.arrow.buffer.partition_buffer import PartitionBuffer
from laminar.batch.worker.result_writer import ROW_GROUP_BYTES_MAX, durable_files, encoding_of
from laminar.errors import ClosedError
from laminar.io.memory_budget import MIB, Budget
from laminar.io.naming import part_name
from laminar.io.target import File
from laminar.io.write.dictionary_choice import SAMPLE_ROWS, dictionary_columns
from laminar.io.write.part_files import PartFiles
from laminar.io.write.partition_output import PartitionOutput, Written
from laminar.io.write.temporary_folder import temporary_place
from laminar.io.write.writers import WriterBudget
from laminar.repartition.placement import owned
from laminar.repartition.protocol import Assignment
from laminar.repartition.scheduler import Counts
from laminar.repartition.seeded.buckets import Buckets
from laminar.repartition.seeded.partitioner import RandomPartitioner

BUCKET_COPIES: Final = 4
"""A thread has a bucket as it was read, concatenated, in order, and in a row group."""

BUCKET_BYTES_MAX: Final = 256 * MIB
"""Far below the 2 GiB that the offsets of a text column can address."""


class ShardSink:
    """The shards of one worker, with the methods of a ``FileSink`` apart from checkpoints.

    ``on_finished`` is called with the files of whole shards, once they are durable.
    """

    def __init__(
        self,
        number: int,
        job: Assignment,
        seed: int,
        budget: Budget,
        files: PartFiles,
        spill_dirs: Sequence[Path],
        on_finished: Callable[[tuple[File, ...]], None],
    ) -> None:
        self.busy = False
        """Always false while rows arrive, because none are encoded then."""
        self.rows_written = 0
        self._number = number
        self._job = job
        self._own_shards = owned(number, job.spec.partitions, job.spec.workers)
        self._files = files
        self._on_finished = on_finished
        # The threads that write take a quarter of the memory for held and encoded rows.
        thread_bytes = budget.holding_bytes // 2 // job.spec.threads
        bucket_bytes_max = min(BUCKET_BYTES_MAX, thread_bytes // BUCKET_COPIES)
        self.partitioner = RandomPartitioner(job, seed, bucket_bytes_max)
        folders = spill_dirs or files.scratch or temporary_place()
        self._buckets = Buckets(3 * budget.holding_bytes // 2, bucket_bytes_max, folders)
        if job.spec.writing.row_group_rows is None:
            thread_bytes = min(thread_bytes, 2 * ROW_GROUP_BYTES_MAX)
        self._writer_budget = WriterBudget(budget.footers_bytes, thread_bytes)
        self._encoding = encoding_of(job.spec, job.layout)
        self._arrived: list[tuple[pa.RecordBatch, list[tuple[int, int, int]]]] = []
        self._closed: dict[int, tuple[Written, ...]] = {}
        """The shards that are written, and not yet known to be durable."""
        self._adding = anyio.Lock(fast_acquire=True)
        self._reporting = anyio.Lock()
        self._counting = Lock()

    def start(self, tasks: TaskGroup) -> None:
        """Spill in the background until ``tasks`` is cancelled."""
        self._tasks = tasks

    async def wait_for_threads(self, count: int) -> None:
        """Return at once: readers have no encoders to yield to."""

    def partition_rows(self, received: Counts) -> Counts:
        """The rows of each shard, given the rows ``received`` by bucket."""
        rows = Counter(dict.fromkeys(self._own_shards, 0))
        for bucket, count in received.items():
            rows[bucket // self.partitioner.buckets_per_shard] += count
        return {**rows, **self._job.begun}

    def hold(self, batch: pa.RecordBatch, runs: Sequence[tuple[int, int, int]]) -> None:
        """Accept rows, except those of finished shards; :meth:`drain` must follow."""
        per_shard = self.partitioner.buckets_per_shard
        finished = self._job.begun
        self._arrived.append((batch, [run for run in runs if run[0] // per_shard not in finished]))

    async def drain(self) -> None:
        """Move the accepted rows into their buckets, which waits if the disk is behind."""
        async with self._adding:
            while self._arrived:
                full = await anyio.to_thread.run_sync(self._buckets.add, *self._arrived.pop())
                if full is not None:
                    self._tasks.start_soon(self._spill, full)

    async def _spill(self, buffer: PartitionBuffer) -> None:
        with suppress(ClosedError):  # all shards are written
            await anyio.to_thread.run_sync(buffer.spill)

    async def finish(self) -> tuple[File, ...]:
        """Write all shards that are not finished. Their files go to ``on_finished``."""
        await self.drain()
        due = (shard for shard in self._own_shards if shard not in self._job.begun)
        limiter = anyio.CapacityLimiter(self._job.spec.threads)

        async def write_shards() -> None:
            for shard in due:
                written = await anyio.to_thread.run_sync(
                    self._write, shard, limiter=limiter, abandon_on_cancel=True
                )
                self._closed[shard] = written
                tasks.start_soon(self._report_closed)

        async with anyio.create_task_group() as tasks:
            for _ in range(self._job.spec.threads):
                tasks.start_soon(write_shards)
        await anyio.to_thread.run_sync(self._buckets.close)  # a replacement may need the disk
        return ()

    async def _report_closed(self) -> None:
        async with self._reporting:
            closed, self._closed = self._closed, {}
            if closed:
                self._on_finished(
                    await anyio.to_thread.run_sync(durable_files, self._files, closed)
                )

    def _write(self, shard: int) -> tuple[Written, ...]:
        batches = self._rows_of(shard)
        if self._encoding.dictionaries is None and (first := next(batches, None)):
            sample = pa.Table.from_batches([first.slice(0, SAMPLE_ROWS)])
            self._encoding = replace(self._encoding, dictionaries=dictionary_columns(sample))
            batches = chain([first], batches)
        job = self._job
        incarnation = job.incarnations[self._number]
        writer_id = job.run_id if incarnation == 1 else f"{job.run_id}{incarnation:02x}"
        name = part_name(shard, writer_id, job.spec.output_format)
        output = PartitionOutput(
            self._files, name, self._encoding, self._writer_budget, job.spec.writing
        )
        output.write_in_order(batches)
        return output.close()

    def _rows_of(self, shard: int) -> Iterator[pa.RecordBatch]:
        for bucket, positions in self.partitioner.buckets_of(shard):
            yield from self._buckets.read(bucket, positions)
            with self._counting:
                self.rows_written += len(positions)
