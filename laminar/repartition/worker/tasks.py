"""A worker's part of a job: reads splits, exchanges rows with its peers, writes its partitions.

Four tasks, connected by single-item queues::

    files ──read──▶ send ──▶ (fabric: all workers) ──▶ collect ──▶ sink ──▶ files

The slowest task backpressures the others, across processes through the flow-control window. The
coordinator decides what to read and when to finish.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import TypeAlias

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio import CapacityLimiter
from anyio.abc import TaskGroup
from anyio.streams.memory import MemoryObjectReceiveStream, MemoryObjectSendStream

from laminar.io.memory_budget import divide
from laminar.io.read.plan import Split
from laminar.io.schema import unpack_schema
from laminar.io.write.part_files import part_files
from laminar.repartition.placement import owned, shares
from laminar.repartition.planner.split_reader import SplitReader
from laminar.repartition.protocol import (
    AnyMessage,
    Assignment,
    Done,
    Finished,
    Forgot,
    FromWorker,
    Progress,
    Readmitted,
    Received,
    Saved,
    Saving,
    Unreachable,
    Work,
    packed,
)
from laminar.repartition.scheduler import Finish, Forget, Readmit, Recall, Save
from laminar.repartition.worker.arrivals import Arrivals
from laminar.repartition.worker.collector import Collector
from laminar.repartition.worker.fabric import BEGINS, SOURCE, Fabric, marked
from laminar.repartition.worker.file_sink import FileSink
from laminar.repartition.worker.function_input import FunctionInput
from laminar.repartition.worker.function_sink import FunctionSink
from laminar.repartition.worker.heavy_hitters import HeavyHitters
from laminar.repartition.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.shuffle.arrow.codec import size_of
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender

REPORT_INTERVAL_S = 0.2
REPORTS_PER_S_MAX = 500
"""Limit for all workers together, to bound the load on the coordinator."""

PEERS_PER_S_MAX = 32
"""A report collects the statistics of every peer, so more workers report less often."""

REPORTS_WITH_OLD_ROWS = 5
"""Rows per partition are recomputed once in this many reports: there may be many partitions."""

Piece: TypeAlias = Work | pa.RecordBatch | int
"""An item from the reader to the sender: a read, then its batches, then its row count."""


class Worker:
    """The state of one worker from its assignment on."""

    def __init__(self, number: int, job: Assignment, say: Callable[[FromWorker], None]) -> None:
        self._number = number
        self._job = job
        self._tell = say
        spec, layout = job.spec, job.layout
        columns = len(unpack_schema(layout.schema))
        budget = divide(
            spec.memory_limit_bytes, spec.workers, layout.unit_bytes, columns, spec.partitions
        )
        own = shares(number, spec.partitions, spec.workers, layout.spread)
        self._shared = {share: partition for partition, share in own.items()}
        """Maps each of this worker's shares to its spread partition."""
        files = part_files(job.place)
        self._sink: FileSink | FunctionSink
        self._readers: Sequence[SplitReader | FunctionInput]
        if spec.compute and job.compute:
            self._sink = FunctionSink(
                number, job, spec.compute.function, job.compute, budget, files, self._say
            )
            self._readers = self._sink.inputs
            self._keys = [one.by for one in spec.compute.inputs]
        else:
            self._sink = FileSink(number, job, budget, files, self._shared)
            self._readers = [SplitReader(spec, layout, scratch=files.scratch)]
            self._keys = [spec.by]
        self._collector = Collector(spec.partitions, budget.batch_bytes)
        self._sample = HeavyHitters(spec.by)
        partitions = set(owned(number, spec.partitions, spec.workers)).difference(layout.spread)
        before = {partition: job.begun.get(partition, 0) for partition in partitions}
        self._arrivals = Arrivals(job.since, before)
        self._sources: dict[int, int] = {}
        """By sender: the index of the input that it is reading."""
        self._partition_rows = ""
        self._read_limiter = CapacityLimiter(1)
        self._read_scope = anyio.CancelScope()
        self._rows_read = 0
        self._bytes_read = 0.0
        self._bytes_held = 0
        self._reading = self._finishing = self._finished = False
        self._save_asked = False

    async def run(
        self,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
        messages: MemoryObjectReceiveStream[AnyMessage],
    ) -> None:
        """Execute the coordinator's commands until it shuts this worker down.

        Raises a :class:`~laminar.errors.LaminarError` if the job fails.
        """
        spec, spread = self._job.spec, self._job.layout.spread
        peers = list(zip(self._job.addresses, self._job.lives, strict=True))
        hash_name = (self._job.compute or spec).hash
        fabric = Fabric(
            sender, receiver, peers, self._keys, spec.partitions, self._miss, spread, hash_name
        )
        works = anyio.create_memory_object_stream[Work](math.inf)
        batches = anyio.create_memory_object_stream[Piece](0)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._report, fabric)
            tasks.start_soon(self._read, works[1], batches[0])
            tasks.start_soon(self._ship, batches[1], fabric)
            self._sink.start(tasks)
            tasks.start_soon(self._collect, fabric, tasks)
            async for message in messages:
                if isinstance(message, Work):
                    works[0].send_nowait(message)
                elif isinstance(message, Forget):
                    fabric.forget(message.lost, message.reads)
                    partly = self._arrivals.forget(message.lost, message.reads)
                    self._say(Forgot(message.lost, *partly))
                elif isinstance(message, Recall):
                    self._recall(message)
                elif isinstance(message, Readmit):
                    fabric.readmit(message.back, message.life, message.address)
                    self._say(Readmitted(message.back, message.life))
                elif isinstance(message, Save):
                    self._save_asked = True
                elif isinstance(message, Finish):
                    tasks.start_soon(self._finish, fabric)

    def _say(self, *messages: FromWorker) -> None:
        """Send messages to the coordinator, after reporting any reads received since the last."""
        if ended := self._arrivals.take_ended():
            self._tell(Received(ended))
        for message in messages:
            self._tell(message)

    def _miss(self, worker: int, life: int, reason: str) -> None:
        self._say(Unreachable(worker, life, reason))

    def _recall(self, order: Recall) -> None:
        if order.reader == self._number:
            self._read_scope.cancel()
        self._say(Forgot(order.reader, *self._arrivals.forget(order.reader, order.reads)))

    async def _read(
        self, works: MemoryObjectReceiveStream[Work], pieces: MemoryObjectSendStream[Piece]
    ) -> None:
        with self._read_scope:
            async for work in works:
                self._reading = True
                await pieces.send(work)
                rows = [await self._read_split(work.source, one, pieces) for one in work.splits]
                await pieces.send(sum(rows))
                self._reading = works.statistics().current_buffer_used > 0
        self._reading = False

    async def _read_split(
        self, source: int, split: Split, pieces: MemoryObjectSendStream[Piece]
    ) -> int:
        """Forward the batches of a split, and return its row count."""
        batches = self._readers[source].batches(split)
        counted, rows = 0.0, 0
        while (batch := await self._next(batches)) is not None:
            rows += batch.num_rows
            self._sample.add(batch)
            self._rows_read += batch.num_rows
            self._bytes_held += size_of(batch)
            if split.rows:
                step = split.size_bytes * batch.num_rows / split.rows
                counted += step
                self._bytes_read += step
            await pieces.send(batch)
            del batch
        self._bytes_read += split.size_bytes - counted
        return rows

    async def _next(self, batches: Iterator[pa.RecordBatch]) -> pa.RecordBatch | None:
        return await anyio.to_thread.run_sync(
            next, batches, None, limiter=self._read_limiter, abandon_on_cancel=True
        )

    async def _ship(self, pieces: MemoryObjectReceiveStream[Piece], fabric: Fabric) -> None:
        read = -1
        async for piece in pieces:
            if isinstance(piece, Work):
                read = piece.read.number
                await fabric.begin(piece.read, piece.source)
            elif isinstance(piece, int):
                await _send(fabric, self._collector.flush())
                await fabric.end(piece)
                self._say(Done(read))
            else:
                await _send(fabric, self._collector.add(piece))
            del piece

    async def _collect(self, fabric: Fabric, tasks: TaskGroup) -> None:
        async for sender, batch in fabric:
            # Accept the batch before any await, during which its sender may be forgotten.
            if (found := marked(batch)) is not None:
                self._take_mark(sender, *found)
            elif self._arrivals.expects(sender):
                source = self._sources[sender]
                self._arrivals.add(sender, runs := fabric.runs(batch, source))
                self._sink.hold(source, batch, runs)
                del batch
                await self._sink.drain()
            if self._save_asked and isinstance(self._sink, FileSink):
                await self._sink.save(tasks, self._saving, lambda files: self._say(Saved(files)))

    def _take_mark(self, sender: int, kind: bytes, number: int) -> None:
        if kind == BEGINS:
            self._arrivals.begin(sender, number)
            self._sources[sender] = 0
        elif kind == SOURCE:
            self._sources[sender] = number
        elif self._arrivals.end(sender, rows=number):
            self._say()  # else piggyback on the next message: 1,000 workers end many reads

    def _saving(self) -> None:
        self._save_asked = False
        self._say(Saving(tuple(self._arrivals)))

    async def _finish(self, fabric: Fabric) -> None:
        """Write the remaining rows after all input has arrived."""
        self._save_asked, self._finishing = False, True
        finished = Finished(await self._sink.finish(), self._sample.rows, self._sample.top())
        self._finished = True
        self._count_rows()
        self._say(self._progress(fabric))
        self._say(finished)

    async def _report(self, fabric: Fabric) -> None:
        workers = self._job.spec.workers
        interval_s = max(
            REPORT_INTERVAL_S, min(1.0, workers / PEERS_PER_S_MAX), workers / REPORTS_PER_S_MAX
        )
        for number in count():
            if number % REPORTS_WITH_OLD_ROWS == 0:
                self._count_rows()
            self._say(self._progress(fabric))
            await anyio.sleep(interval_s)

    def _count_rows(self) -> None:
        rows = {self._shared.get(part, part): rows for part, rows in self._arrivals.rows.items()}
        self._partition_rows = packed(rows)

    def _state(self) -> str:
        if self._reading:
            return "reading and writing" if self._sink.busy else "reading"
        if self._finished:
            return "done"
        if self._finishing:
            return "computing" if self._job.compute else "writing"
        return "receiving"

    def _progress(self, fabric: Fabric) -> Progress:
        return Progress(
            state=self._state(),
            rows_read=self._rows_read,
            bytes_read=round(self._bytes_read),
            bytes_held=self._bytes_held,
            rows_written=self._sink.rows_written,
            bytes_sent=fabric.bytes_sent,
            rss_bytes=rss_bytes(),
            peak_rss_bytes=peak_rss_bytes(),
            partition_rows=self._partition_rows,
            waited_s=packed(fabric.waited_s),
        )


async def _send(fabric: Fabric, batches: list[pa.RecordBatch]) -> None:
    while batches:
        await fabric.send(batches.pop(0))
