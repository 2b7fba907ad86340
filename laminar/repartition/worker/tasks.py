"""A worker's part of a job: reads splits, exchanges rows with its peers, writes its partitions.

Each reading thread splits its own batches. Only rows for other workers pass through the fabric::

    files ──▶ read and split ──┬─▶ fabric ──▶ other workers
              (threads)        └─▶ sink ◀──── fabric
                                   └─▶ encode (threads) ──▶ files

The slowest stage backpressures the others, across processes through the flow-control window. The
coordinator decides what to read and when to finish.
"""

from __future__ import annotations

import math
import sys
from collections import defaultdict
from collections.abc import Callable, Container, Iterator
from contextlib import closing
from functools import partial
from itertools import count

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio import CapacityLimiter
from anyio.streams.memory import MemoryObjectReceiveStream

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.summary import WorkerProgress, packed, report_interval_min_s
from laminar.batch.worker.environment import usable_spill_dirs
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.io.read.text.long_records import PROCESS_LOCK
from laminar.io.schema import unpack_schema
from laminar.io.target import File
from laminar.io.write.part_files import part_files
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.repartition.placement import owners, shares
from laminar.repartition.protocol import (
    AnyMessage,
    Assignment,
    CheckpointCompleted,
    CheckpointStarted,
    Finished,
    Forgot,
    FromWorker,
    Readmitted,
    Received,
    Unreachable,
    Work,
)
from laminar.repartition.scheduler import Finish, Forget, Readmit, Recall, TakeCheckpoint
from laminar.repartition.seeded.sink import ShardSink
from laminar.repartition.worker.arrivals import Arrivals
from laminar.repartition.worker.cpu_load import CpuLoad
from laminar.repartition.worker.deliveries import Delivery, ReadEnd, encode_ends
from laminar.repartition.worker.fabric import Fabric, node_name
from laminar.repartition.worker.file_sink import FileSink
from laminar.repartition.worker.reading import ReadThread, ReadTotals, RunningRead, Step
from laminar.repartition.worker.router import Routes
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender

REPORT_INTERVAL_S = 0.2
REPORTS_PER_S_MAX = 500
"""Limit for all workers together, to bound the load on the coordinator."""

REPORTS_WITH_OLD_ROWS = 5
"""Rows per partition are recomputed once in this many reports: there may be many partitions."""

LIBRARY_BYTES = FIXED_PART_BYTES // 2
"""Resident without any rows. Ignoring it would release pages in every report at a small limit."""


class ShuffleWorker:
    """The state of one worker from its assignment on."""

    def __init__(self, number: int, job: Assignment, send: Callable[[FromWorker], None]) -> None:
        self._number = number
        self._job = job
        self._to_coordinator = send
        spec, layout = job.spec, job.layout
        budget = spec.budget(layout, len(unpack_schema(layout.schema)))
        spill_dirs = usable_spill_dirs(spec.process.spill_dirs, partial(print, file=sys.stderr))
        files = part_files(job.place, spill_dirs)
        self._sink: FileSink | ShardSink
        if spec.seed is None:
            own = shares(number, spec.partitions, spec.workers, layout.spread)
            shared = {share: partition for partition, share in own.items()}
            self._sink = FileSink(number, job, budget, files, shared)
            routes = _hash_routes(job)
        else:
            report = self._files_finished
            self._sink = ShardSink(number, job, spec.seed, budget, files, spill_dirs, report)
            routes = Routes(self._sink.partitioner)
        self._totals = ReadTotals(spec.by)
        readers = [
            SplitReader(spec, layout, None, files.scratch, PROCESS_LOCK)
            for _ in range(layout.readers)
        ]
        self._read_ahead = readers[0].read_ahead
        self._threads = [
            ReadThread(number, routes, reader.batches, budget.batch_bytes, self._totals)
            for reader in readers
        ]
        self._arrivals = Arrivals(job.since)
        self._partition_rows = ""
        self._limiter = CapacityLimiter(layout.readers)
        self._load = CpuLoad(spec.threads)
        self._sink_turn = anyio.Lock(fast_acquire=True)
        self._reads: set[int] = set()
        """The reads that are assigned, and neither done nor recalled."""
        self._unsent_ends: dict[int, list[ReadEnd]] = defaultdict(list)
        """By receiver."""
        self._finishing = self._finished = False
        self._checkpoint_requested = False

    async def run(
        self,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
        messages: MemoryObjectReceiveStream[AnyMessage],
    ) -> None:
        """Execute the coordinator's commands until it shuts this worker down.

        Raises a :class:`~laminar.errors.LaminarError` if the job fails.
        """
        peers = list(zip(self._job.addresses, self._job.incarnations, strict=True))
        fabric = Fabric(sender, receiver, peers, self._report_unreachable)
        assign, works = anyio.create_memory_object_stream[RunningRead](math.inf)
        async with anyio.create_task_group() as self._tasks:
            self._tasks.start_soon(self._report, fabric)
            for rank in range(len(self._threads)):
                self._tasks.start_soon(self._read, rank, works, fabric)
            self._sink.start(self._tasks)
            self._tasks.start_soon(self._receive, fabric)
            async for message in messages:
                if isinstance(message, Work):
                    self._reads.add(message.read.number)
                    assign.send_nowait(RunningRead(message, self._read_ahead(message.splits)))
                elif isinstance(message, Forget):
                    fabric.forget(message.lost, message.reads)
                    self._forget(message.lost, message.reads)
                elif isinstance(message, Recall):
                    if message.reader == self._number:
                        self._reads.clear()
                    self._forget(message.reader, message.reads)
                elif isinstance(message, Readmit):
                    fabric.readmit(message.back, message.incarnation, message.address)
                    self._send(Readmitted(message.back, message.incarnation))
                elif isinstance(message, TakeCheckpoint):
                    self._checkpoint_requested = True
                elif isinstance(message, Finish):
                    self._tasks.start_soon(self._finish, fabric)

    def _send(self, *messages: FromWorker) -> None:
        """Send messages to the coordinator, after reporting any reads received since the last."""
        if ended := self._arrivals.take_ended():
            self._to_coordinator(Received(ended))
        for message in messages:
            self._to_coordinator(message)

    def _report_unreachable(self, worker: int, incarnation: int, reason: str) -> None:
        self._send(Unreachable(worker, incarnation, reason))

    def _forget(self, sender: int, reads: int) -> None:
        self._send(Forgot(sender, reads, self._arrivals.forget(sender, reads)))

    async def _read(
        self, rank: int, works: MemoryObjectReceiveStream[RunningRead], fabric: Fabric
    ) -> None:
        """Execute reads in one thread; a recalled one ends after its current batch."""
        async for read in works:
            number = read.work.read.number
            with closing(read.ahead), fabric.receivers(read.work.read) as receivers:
                steps = self._threads[rank].steps(read, receivers)
                while number in self._reads and (step := await self._next(read, steps)) is not None:
                    await self._deliver(step, receivers, fabric)
                    await self._yield_to_encoders(rank)
                del steps  # a recalled read still has a batch
            if number in self._reads:
                self._reads.remove(number)
                self._send(read.report())
                await self._send_ends(fabric)

    async def _yield_to_encoders(self, rank: int) -> None:
        """More runnable threads than cores cost a tenth more CPU time, and hold more rows.

        While the worker waits for a disk or a link, reading and encoding overlap instead.
        """
        if self._load.is_saturated():
            await self._sink.wait_for_threads(rank + 1)

    async def _next(self, read: RunningRead, steps: Iterator[Step]) -> Step | None:
        return await anyio.to_thread.run_sync(
            read.next_step, steps, limiter=self._limiter, abandon_on_cancel=True
        )

    async def _deliver(self, step: Step, receivers: Container[int], fabric: Fabric) -> None:
        """Empty ``step``. Workers start with different peers, and keep their own rows for last."""
        step.sort(key=lambda entry: (entry[0] - self._number) % self._job.spec.workers)
        while step:
            to, delivery = step.pop()
            if to not in receivers:
                continue
            if isinstance(delivery, pa.RecordBatch):
                await fabric.send(to, delivery)
            elif isinstance(delivery, ReadEnd) and to != self._number:
                self._unsent_ends[to].append(delivery)
            else:
                await self._accept(to, delivery)

    async def _send_ends(self, fabric: Fabric) -> None:
        """Send the ends of one read per thread together, since each message restarts the stream.

        Only the last reads are urgent: an end is not needed before a worker has all its rows.
        """
        threads = len(self._threads)
        least = threads if len(self._reads) >= threads else 1
        for to in [to for to, ends in self._unsent_ends.items() if len(ends) >= least]:
            if ends := self._unsent_ends.pop(to, None):  # unless another task has sent them
                await fabric.send(to, encode_ends(ends))

    async def _receive(self, fabric: Fabric) -> None:
        async for sender, delivery in fabric:
            await self._accept(sender, delivery)
            del delivery

    async def _accept(self, sender: int, delivery: Delivery) -> None:
        async with self._sink_turn:
            # Rows are counted and held in one step: their sender may be forgotten at any await.
            if isinstance(delivery, ReadEnd):
                if self._arrivals.end(sender, delivery):
                    self._send()  # else piggyback on the next message: 1,000 workers end many reads
            elif self._arrivals.add(sender, delivery):
                self._sink.hold(delivery.batch, delivery.runs)
                await self._sink.drain()
            if self._checkpoint_requested and isinstance(self._sink, FileSink):
                await self._sink.checkpoint(
                    self._tasks, self._checkpoint_started, self._files_finished
                )

    def _files_finished(self, files: tuple[File, ...]) -> None:
        self._send(CheckpointCompleted(files))

    def _checkpoint_started(self) -> None:
        self._checkpoint_requested = False
        self._send(CheckpointStarted(tuple(self._arrivals)))

    async def _finish(self, fabric: Fabric) -> None:
        """Write the remaining rows after all input has arrived."""
        self._checkpoint_requested, self._finishing = False, True
        files = await self._sink.finish()
        finished = Finished(files, *self._totals.sampled())
        self._finished = True
        self._count_rows()
        self._send(self._progress(fabric), finished)

    async def _report(self, fabric: Fabric) -> None:
        workers = self._job.spec.workers
        interval_s = max(
            REPORT_INTERVAL_S, report_interval_min_s(workers), workers / REPORTS_PER_S_MAX
        )
        for number in count():
            if number % REPORTS_WITH_OLD_ROWS == 0:
                self._count_rows()
            self._send(progress := self._progress(fabric))
            if progress.rss_bytes > self._job.spec.memory_limit_bytes + LIBRARY_BYTES:
                pa.default_memory_pool().release_unused()
            await anyio.sleep(interval_s)

    def _count_rows(self) -> None:
        self._partition_rows = packed(self._sink.partition_rows(self._arrivals.rows))

    def _state(self) -> str:
        if self._reads:
            return "reading and writing" if self._sink.busy else "reading"
        if self._finished:
            return "done"
        if self._finishing:
            return "writing"
        return "receiving"

    def _progress(self, fabric: Fabric) -> WorkerProgress:
        sent, unencoded, waited_s = fabric.traffic()
        return WorkerProgress(
            state=self._state(),
            rows_read=self._totals.rows,
            bytes_read=round(self._totals.file_bytes),
            bytes_held=self._totals.memory_bytes,
            rows_written=self._sink.rows_written,
            bytes_sent=sent,
            rss_bytes=rss_bytes(),
            peak_rss_bytes=peak_rss_bytes(),
            partition_rows=self._partition_rows,
            waited_s=packed(waited_s),
            bytes_unencoded=unencoded,
        )


def _hash_routes(job: Assignment) -> Routes:
    spec = job.spec
    partitioner = HashPartitioner(
        spec.by,
        [node_name(worker) for worker in range(spec.workers)],
        spec.partitions,
        placement=owners(spec.partitions, spec.workers),
        hash=spec.hash,
    )
    return Routes(partitioner, job.layout.spread)
