"""A worker's part of a job: reads splits, exchanges rows with its peers, writes its partitions.

Four tasks, connected by queues that hold one thing each::

    files ──read──▶ send ──▶ (fabric: all workers) ──▶ collect ──▶ write ──▶ files

Whatever is slowest holds the others up, through the fabric's window across processes too. What to
read and when to finish, the job's process says.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterator
from itertools import count
from typing import TypeAlias

import anyio
import anyio.to_thread
import pyarrow as pa
from anyio import CapacityLimiter
from anyio.abc import TaskGroup
from anyio.streams.memory import MemoryObjectReceiveStream, MemoryObjectSendStream

from laminar.hosting.cores import default_workers
from laminar.io.memory_budget import Budget, divide
from laminar.io.naming import part_name
from laminar.io.read.plan import Split
from laminar.io.schema import physical_schema, selected, unpack_schema, without
from laminar.io.target import File
from laminar.io.write.part_files import part_files
from laminar.io.write.partition_output import PartitionOutput
from laminar.io.write.write_queue import Flusher, Outputs
from laminar.io.write.writers import (
    SAMPLE_ROWS,
    Encoding,
    Room,
    dictionary_columns,
)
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
from laminar.repartition.scheduler import Finish, Forget, Read, Readmit, Recall, Save
from laminar.repartition.worker.arrivals import Arrivals
from laminar.repartition.worker.fabric import BEGINS, Fabric, marked
from laminar.repartition.worker.heavy_hitters import HeavyHitters
from laminar.repartition.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.shuffle.arrow.codec import size_of
from laminar.shuffle.buffer.row_buffer import Holding, Run, sample
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender

REPORT_INTERVAL_S = 0.2
REPORTS_PER_S_MAX = 500
"""Of all workers together: the job's process has other things to do."""

REPORTS_WITH_OLD_ROWS = 5
"""Of so many reports one counts the rows by partition anew: there may be very many of them."""
ENCODE_THREADS_MAX = 4

Piece: TypeAlias = Read | pa.RecordBatch | int
"""What goes from the file to the fabric: what is read, its rows, and how many those were."""


class Worker:
    """The state of one worker from its assignment on."""

    def __init__(self, number: int, job: Assignment, say: Callable[[FromWorker], None]) -> None:
        self._number = number
        self._job = job
        self._tell = say
        spec, layout = job.spec, job.layout
        read = unpack_schema(layout.schema)
        logical = selected(read, spec.reading.select)
        self._budget: Budget = divide(
            spec.memory_limit_bytes, spec.workers, layout.unit_bytes, len(read)
        )
        spread = layout.spread
        self._partitions = set(owned(number, spec.partitions, spec.workers)).difference(spread)
        """Those that have files even if they have no rows."""
        own = shares(number, spec.partitions, spec.workers, spread)
        self._shared = {share: partition for partition, share in own.items()}
        """By the number of this worker's share, the partition that it is of."""
        self._sample = HeavyHitters(spec.by)
        self._files = part_files(job.place)
        self._reader = SplitReader(spec, layout, scratch=self._files.scratch)
        before = {partition: job.begun.get(partition, 0) for partition in self._partitions}
        self._arrivals = Arrivals(job.since, before)
        self._partition_rows = ""
        self._holding = Holding(self._budget.holding_bytes)
        kept = without(logical, spec.writing.partition_by)
        self._encoding = Encoding(
            kept,
            physical_schema(kept, layout.dictionary_columns),
            spec.output_format,
            spec.codec,
            order=tuple(
                key._replace(categories=tuple(layout.categories.get(key.column, ())))
                for key in spec.writing.order
                if key.column in kept.names
            ),
        )
        self._threads = max(1, min(ENCODE_THREADS_MAX, default_workers() // spec.workers))
        self._flusher = Flusher(self._open_output, self._threads)
        self._room = self._new_room()
        self._read_limiter = CapacityLimiter(1)
        self._read_scope = anyio.CancelScope()
        self._rows_read = 0
        self._bytes_read = 0.0
        self._bytes_held = 0
        self._reading = self._finishing = self._finished = False
        self._begun = set(job.begun)
        """Partitions that have a finished file."""
        self._generation = 0
        """Of files: it grows whenever all are finished."""
        self._save_asked = False
        self._closing = anyio.Semaphore(1)
        """Held while the files of a generation are being finished."""

    async def run(
        self,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
        messages: MemoryObjectReceiveStream[AnyMessage],
    ) -> None:
        """Do what the job's process says, until it lets go.

        Raises a :class:`~laminar.errors.LaminarError` when the job cannot be done.
        """
        spec, spread = self._job.spec, self._job.layout.spread
        peers = list(zip(self._job.addresses, self._job.lives, strict=True))
        fabric = Fabric(
            sender, receiver, peers, spec.by, spec.partitions, self._miss, spread, spec.hash
        )
        works = anyio.create_memory_object_stream[Work](math.inf)
        batches = anyio.create_memory_object_stream[Piece](0)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._report, fabric)
            tasks.start_soon(self._read, works[1], batches[0])
            tasks.start_soon(self._ship, batches[1], fabric)
            self._flusher.start(tasks)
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
        """Tell the job's process, after what has come before."""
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
                await pieces.send(work.read)
                await pieces.send(sum([await self._read_split(one, pieces) for one in work.splits]))
                self._reading = works.statistics().current_buffer_used > 0
        self._reading = False

    async def _read_split(self, split: Split, pieces: MemoryObjectSendStream[Piece]) -> int:
        """Pass on the rows of a split, and return how many they were."""
        batches = self._reader.batches(split)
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
            if isinstance(piece, Read):
                read = piece.number
                await fabric.begin(piece)
            elif isinstance(piece, int):
                await fabric.end(piece)
                self._say(Done(read))
            else:
                await fabric.send(piece)
            del piece

    async def _collect(self, fabric: Fabric, tasks: TaskGroup) -> None:
        async for sender, batch in fabric:
            # Taken before anything is waited for: the sender may be forgotten meanwhile.
            if (found := marked(batch)) is not None:
                self._take_mark(sender, *found)
            elif self._arrivals.add(sender, runs := fabric.runs(batch)):
                self._holding.add(batch, runs)
                del batch
                await self._write(self._holding.due(), last=False)
            if self._save_asked:
                await self._save(tasks)

    def _take_mark(self, sender: int, kind: bytes, number: int) -> None:
        if kind == BEGINS:
            self._arrivals.begin(sender, number)
        elif self._arrivals.end(sender, rows=number):
            self._say()  # else with what is said next: of a thousand workers these are very many

    async def _save(self, tasks: TaskGroup) -> None:
        """Finish the files of all that has come, beside what goes on."""
        await self._closing.acquire()
        self._save_asked = False
        self._say(Saving(tuple(self._arrivals)))
        await self._write(self._holding.rest(), last=True)
        outputs = await self._flusher.take_outputs()
        self._begun |= outputs.keys()
        self._generation += 1
        self._room = self._new_room()

        async def close() -> None:
            self._say(Saved(await self._close(outputs)))
            self._closing.release()

        tasks.start_soon(close)

    async def _finish(self, fabric: Fabric) -> None:
        """Write what is left; there is nothing more to come."""
        self._save_asked, self._finishing = False, True
        async with self._closing:
            await self._write(self._holding.rest(), last=True)
            outputs = await self._flusher.take_outputs()
            for partition in self._partitions:
                if partition not in outputs and partition not in self._begun:
                    outputs[partition] = self._open_output(partition)
            files = await self._close(outputs)
            finished = Finished(files, self._sample.rows, self._sample.top())
        self._finished = True
        self._count_rows()
        self._say(self._progress(fabric))
        self._say(finished)

    async def _close(self, outputs: Outputs) -> tuple[File, ...]:
        """Finish files, and wait until they are safe."""
        written = await self._flusher.close(outputs)
        names = [file.name for files in written.values() for file in files]
        receipts = await anyio.to_thread.run_sync(self._files.receipts, names)
        return tuple(
            File(name, partition, rows, size, receipts[name])
            for partition, files in written.items()
            for name, rows, size in files
        )

    async def _write(self, row_groups: dict[int, list[Run]], *, last: bool) -> None:
        if not row_groups:
            return
        if self._encoding.dictionaries is None:
            chosen = await anyio.to_thread.run_sync(_dictionaries, row_groups)
            self._encoding = dataclasses.replace(self._encoding, dictionaries=chosen)
        await self._flusher.write(row_groups, last=last, close=self._finishing)

    def _name(self, partition: int) -> str:
        """Of the file that is written now; no other process and no later file has the same."""
        job, life = self._job, self._job.lives[self._number]
        later = f"{life:02x}{self._generation:04x}" if life > 1 or self._generation else ""
        if partition in self._shared:
            partition = self._shared[partition]
            later = f"{life:02x}{self._generation:04x}{self._number:02x}"
        return part_name(partition, job.run_id + later, job.spec.output_format, job.spec.hash)

    def _new_room(self) -> Room:
        return Room(self._budget.footers_bytes, self._budget.holding_bytes // self._threads)

    def _open_output(self, partition: int) -> PartitionOutput:
        name, options = self._name(partition), self._job.spec.writing
        return PartitionOutput(self._files, name, self._encoding, self._room, options)

    async def _report(self, fabric: Fabric) -> None:
        for number in count():
            if number % REPORTS_WITH_OLD_ROWS == 0:
                self._count_rows()
            self._say(self._progress(fabric))
            await anyio.sleep(max(REPORT_INTERVAL_S, self._job.spec.workers / REPORTS_PER_S_MAX))

    def _count_rows(self) -> None:
        rows = {self._shared.get(part, part): rows for part, rows in self._arrivals.rows.items()}
        self._partition_rows = packed(rows)

    def _state(self) -> str:
        if self._reading:
            return "reading and writing" if self._flusher.busy else "reading"
        if self._finished:
            return "done"
        return "writing" if self._finishing else "receiving"

    def _progress(self, fabric: Fabric) -> Progress:
        return Progress(
            state=self._state(),
            rows_read=self._rows_read,
            bytes_read=round(self._bytes_read),
            bytes_held=self._bytes_held,
            rows_written=self._flusher.rows_written,
            bytes_sent=fabric.bytes_sent,
            rss_bytes=rss_bytes(),
            peak_rss_bytes=peak_rss_bytes(),
            partition_rows=self._partition_rows,
            waited_s=packed(fabric.waited_s),
        )


def _dictionaries(row_groups: dict[int, list[Run]]) -> tuple[str, ...]:
    """The columns that get a dictionary in all files, judged by as many rows as one group has."""
    rows = sum(run.stop - run.start for runs in row_groups.values() for run in runs)
    rows_of_one = min(SAMPLE_ROWS, rows // len(row_groups))
    return dictionary_columns(sample(row_groups.values(), rows_of_one))
