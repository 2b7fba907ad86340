"""The interface between a worker and the code of a task, like Spark's ``TaskContext``.

Each stage has a ``Work`` object, whose ``run`` method receives an ``Attempt``. Through the attempt,
the task reads the outputs of earlier stages, writes its own output, and notices a cancellation.
State has three lifetimes:

- ``attempt.worker``, the ``Resources``, lasts as long as the worker process;
- ``attempt.job``, the ``JobState``, is shared by the tasks of one job on this worker;
- the ``Attempt`` itself belongs to one run of one task.
"""

from __future__ import annotations

import os
import platform
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock, get_ident
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, TypeVar

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool
from laminar.arrow.buffer.segments import Step, narrowed
from laminar.batch.driver.call_policy import RunningCall
from laminar.batch.exchange.ranged_rows import RangedRows
from laminar.batch.exchange.shares import Portion, handles_of
from laminar.batch.protocol import (
    Calling,
    CallResult,
    CallsFinished,
    DefineStage,
    FromWorker,
    Inputs,
    JobSettings,
    Notice,
    Output,
    RunTask,
)
from laminar.batch.report.stage_record import KeySample
from laminar.batch.scheduling.stages import Input
from laminar.batch.scheduling.workers import FLUSHES_MAX
from laminar.batch.worker.calls import Call, FinishedCalls, format_user_stack, is_raised_by_user
from laminar.batch.worker.heavy_hitters import HeavyHitters
from laminar.errors import ClosedError, ConfigError, OutputLostError, PeerUnreachableError
from laminar.shuffle.retained.handle import ALL_ROWS, Layout, Partitions, ShuffleOutput
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.output import Output as PartitionedOutput
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.row_writer import RowWriter
from laminar.shuffle.retained.write_hints import WriteHints
from laminar.shuffle.retained.writing import writing_blocking
from laminar.shuffle.stored.client import StoreFolder
from laminar.shuffle.stored.output import StoredOutput
from laminar.shuffle.stored.upload import Upload
from laminar.storage.cloud.names import is_remote
from laminar.support.task_clock import TaskClock, in_phase, timed

if TYPE_CHECKING:  # the driver imports this module, and has no node
    from laminar.blocking.node import BlockingNode
    from laminar.blocking.retained import BlockingShuffleReader

T = TypeVar("T")

LONG_CALL_S: Final = 1.0
"""A call of a user's function that has run this long is reported to the driver, with its stack."""

SAMPLED_EVERY: Final = 101
"""To find hot keys, a task samples one in this many of the rows that it writes."""

Flush: TypeAlias = Callable[[], Output]
"""A function that waits until a task's files are durable, while the next task gets the thread."""


class Work(Protocol):
    """The code and data that all tasks of a stage share. A worker has one copy for its threads.

    If the stage ``prefetches``, a method ``prefetch`` with the arguments of :meth:`run` starts the
    downloads of a task that may have to wait for a thread. It must not block.
    """

    def run(self, attempt: Attempt, argument: Any) -> Output | Flush:
        """Run a task. An exception fails the job, unless an input was lost or the disk is full."""


@dataclass(slots=True)
class Resources:
    """The node, folder and cached objects that a worker keeps from one job to the next."""

    node: BlockingNode
    make_folder: Callable[[str | None], Path]
    """Returns the worker's temporary folder, which the first call creates in the given place."""
    send: Callable[[FromWorker], None]
    """Sends a message to the driver."""
    peers: set[str] = field(default_factory=set)
    """The nodes that are alive, including this one."""
    memory_releases: dict[Hashable, Callable[[], None]] = field(default_factory=dict)
    """Functions that free memory, which are called when the process exceeds its memory limit."""
    spill_dirs: Callable[[], list[Path]] = list
    """Returns the usable folders of the current job's ``--spill-dir``. Raises ``SpillError``."""
    _singletons: dict[Hashable, Any] = field(default_factory=dict)
    _lock: Lock = field(default_factory=Lock)

    def folder(self) -> Path:
        """The worker's temporary folder, which not every job needs. Raises ``SpillError``."""
        spill_dirs = self.spill_dirs()
        parent = str(spill_dirs[0]) if spill_dirs else None
        return self.make_folder(parent)

    def singleton(self, key: Hashable, make: Callable[[], T]) -> T:
        """Return the worker's singleton for ``key``, which ``make`` creates on first use."""
        with self._lock:
            if key not in self._singletons:
                self._singletons[key] = make()
            singleton: T = self._singletons[key]
            return singleton


@dataclass(slots=True, eq=False)
class JobState:
    """The state that the tasks of one job share on a worker."""

    number: int
    settings: JobSettings
    buffers: Callable[[], BufferPool]
    """Returns the job's one buffer pool. Raises :class:`~laminar.errors.SpillError`."""
    stages: dict[int, DefineStage] = field(default_factory=dict)
    plans: dict[tuple[int, int], Any] = field(default_factory=dict)
    """The data of each ``DefinePlan`` message, by stage and plan number."""
    inputs: dict[tuple[Input, bool], Inputs] = field(default_factory=dict)
    """The latest ``Inputs`` messages, by their ``source`` and ``is_whole``."""
    shared: dict[Hashable, Any] = field(default_factory=dict)
    """Objects that tasks store for the job's other tasks, under keys of their choice."""
    on_end: list[Callable[[], None]] = field(default_factory=list)
    """Functions to call when the job and all its attempts have ended."""
    totals: Counter[str] = field(default_factory=Counter)
    """The job's row and byte counters, by their field names in ``WorkerProgress``."""
    lock: Lock = field(default_factory=Lock)


class Attempt:
    """One run of a task, in one thread. Other threads only cancel the attempt, and report on it."""

    def __init__(self, command: RunTask, job: JobState, worker: Resources) -> None:
        self.number = command.attempt
        self.task = command.task
        self.job = job
        self.worker = worker
        self.stage = job.stages[command.task.stage]
        self.plan: Any = None
        if command.plan is not None:
            self.plan = job.plans[command.task.stage, command.plan]
        self.clock = TaskClock()
        self.cleanup = ExitStack()
        """Closes the attempt's downloads when the attempt leaves its task thread."""
        self.is_cancelled = False

        self.inputs: dict[Portion, Inputs] = {}
        for portion, share in command.shares.items():
            is_whole = share is None
            self.inputs[portion] = job.inputs[portion.source, is_whole]
        self.lost_input: OutputLostError | None = None
        """Why a read has failed; the task's code may have replaced or ignored that error."""
        self._shares = command.shares
        self._open_reads: dict[pa.RecordBatchReader, Sequence[ShuffleOutput]] = {}
        self._downloads: dict[Hashable, Any] = {}

        self.written_output: ShuffleOutput | None = None
        """The task's retained output, which the executor drops if the attempt then fails."""
        self.upload: Upload | None = None
        """The upload of a stored output, which the executor waits for after the task's work."""
        self.key_sample: KeySample | None = None

        self.call_count = 0
        self.finished_calls = FinishedCalls()
        self.failed_call: RunningCall | None = None
        """The call in which the user's code has raised an exception."""
        self._current_call: Call | None = None
        self._earlier_results = command.finished or {}
        self._call_lock = Lock()

    # Reading inputs

    def download(self, key: Hashable, start: Callable[[], AbstractContextManager[T]]) -> T:
        """Start the download for ``key``, or return the one that ``prefetch`` has started."""
        if key not in self._downloads:
            self._downloads[key] = self.cleanup.enter_context(start())
        download: T = self._downloads[key]
        return download

    def outputs(self, portion: Portion) -> Sequence[ShuffleOutput]:
        """Handles for the upstream outputs that have rows in ``portion``, limited to those rows."""
        share = self._shares[portion]
        handles = self.inputs[portion].outputs
        if share is None:  # the task reads the whole input
            return handles
        return handles_of(share, handles)

    def rows_before(self, portion: Portion) -> int:
        """The rows in all partitions before ``portion``, in the outputs that this attempt reads."""
        share = self._shares[portion]
        return 0 if share is None else share.rows_before

    def start_read(self, key: Hashable, outputs: Sequence[ShuffleOutput], rows: range) -> None:
        """Start to fetch all partitions of ``outputs``, for a later :meth:`read` with ``key``."""
        if outputs:
            self.download(key, lambda: closing(self._reader(outputs, None, rows)))

    def _reader(
        self, outputs: Sequence[ShuffleOutput], partitions: Partitions | None, rows: range
    ) -> BlockingShuffleReader:
        return self.worker.node._read(ReadOptions.of(outputs, partitions)._replace(rows=rows))

    def read(
        self,
        outputs: Sequence[ShuffleOutput],
        partitions: Partitions | None = None,
        rows: range = ALL_ROWS,
        key: Hashable = None,
    ) -> Iterator[pa.RecordBatch]:
        """Fetch ``partitions`` of ``outputs``, by default all, in batches that are not empty.

        ``rows`` limits the read to the rows at these positions.
        """
        if not outputs:
            return
        with self._downloads.pop(key, None) or self._reader(outputs, partitions, rows) as reader:
            self._open_reads[reader] = outputs
            try:
                self.fail_reads_from_lost_peers()  # a peer may have left before this read
                yield from filter(len, self.cancellable(timed("fetching", reader)))
            except OutputLostError as error:
                self._record_loss(str(error), error.outputs)
                raise
            except PeerUnreachableError as error:  # the scheduler can write the rows elsewhere
                cut_off = [output for output in outputs if output.node == error.peer]
                self._record_loss(str(error), cut_off)
                raise
            finally:
                del self._open_reads[reader]

    def fail_reads_from_lost_peers(self) -> None:
        """Fail the reads from nodes that are gone, which would otherwise wait for a timeout."""
        for reader, outputs in self._open_reads.copy().items():
            held = (output for output in outputs if output.node)
            lost = [output for output in held if output.node not in self.worker.peers]
            if lost:
                self._record_loss(f"{lost[0].node} is gone", lost)
                reader.close()

    def _record_loss(self, reason: str, outputs: Sequence[ShuffleOutput]) -> None:
        self.lost_input = self.lost_input or OutputLostError(reason, outputs=outputs)

    # Writing the output

    def write(
        self, batches: Iterable[pa.RecordBatch], hints: WriteHints, **placement: Any
    ) -> ShuffleOutput:
        """Partition ``batches``, and keep them on this worker or in the store as the task's output.

        ``placement`` has options of ``write_shuffle``, such as ``by`` and ``partitions``.
        """
        batches = timed("computing", batches)
        if self.job.settings.samples_keys and placement.get("partitions", 1) > 1:
            batches = self._sample_keys(batches, placement.get("by", ()), placement["schema"])
        if self.stage.ranging is not None:
            # The output will be merged, so its rows are sorted only into ranges of partitions.
            key = (RangedRows, self.task.stage)
            if key not in self.job.shared:
                self.job.shared[key] = RangedRows(self.stage.ranging, placement)
            ranged_rows: RangedRows = self.job.shared[key]
            batches = map(ranged_rows.with_partition_column, batches)
            placement = ranged_rows.placement
            hints = hints._replace(neighbours=1)
        name = f"stage {abs(self.task.stage)}"
        options = WriteOptions(hints=hints, **placement)
        with self._writing(name, options, is_sorted=False) as output:
            writer = RowWriter(output, options.routing(), options.schema, hints)
            writer.write_all(self.cancellable(batches), options.partition)
            self.written_output = writer.finish()
        return self.written_output

    @contextmanager
    def _writing(
        self, name: str, options: WriteOptions, *, is_sorted: bool
    ) -> Iterator[PartitionedOutput]:
        outputs, settings = self.worker.node._retained.store, self.job.settings
        place = settings.store_folder
        if place is None:
            options = options._replace(memory_limit=self.job.buffers())
        else:
            _check_shared(place)
            pool = outputs.memory_pool(settings.buffer_bytes)
            options = options._replace(memory_limit=pool, store=place)
        with (
            in_phase("writing"),
            writing_blocking(outputs, name, options, is_sorted=is_sorted) as output,
        ):
            if isinstance(output, StoredOutput):
                output.deferred_bytes_max = settings.buffer_bytes // (2 * FLUSHES_MAX)
            yield output
        if isinstance(output, StoredOutput):
            self.upload = output.upload

    def _sample_keys(
        self, batches: Iterable[pa.RecordBatch], by: Sequence[int | str], schema: pa.Schema
    ) -> Iterator[pa.RecordBatch]:
        """Pass ``batches`` through, and store their most frequent keys in ``key_sample``."""
        names = [schema.field(key).name for key in by]
        heavy_hitters = HeavyHitters(by, SAMPLED_EVERY, names)
        for batch in batches:
            heavy_hitters.add(batch)
            yield batch
            del batch  # free it before the next one is computed
        self.key_sample = KeySample(heavy_hitters.rows, heavy_hitters.top())

    def write_steps(
        self, steps: Iterable[Step], schema: pa.Schema, partitions: int, selected: range
    ) -> ShuffleOutput:
        """Keep rows whose partitions are already known as the task's output, as a merge does.

        The ``steps`` must have ascending partitions, within the ``selected`` range.
        """
        name = f"stage {self.task.stage}"
        layout = Layout(name, partitions, schema.serialize().to_pybytes(), (), ())
        with self._writing(name, WriteOptions(), is_sorted=True) as writer:
            for step in self.cancellable(steps):
                writer.add_run(schema, step)
            partition_numbers = narrowed(np.arange(selected.start, selected.stop))
            self.written_output = writer.finish(schema, layout, selected=partition_numbers)
        return self.written_output

    # Calling the user's code

    @contextmanager
    def calling(self, partition: int | None = None) -> Iterator[None]:
        """Mark the block as one call of the user's code, which the driver may retry or time out."""
        self.call_count += 1
        self._set_current_call(Call(partition, get_ident(), self.clock.times.computing))
        try:
            yield
        except Exception as error:
            self.failed_call = RunningCall(partition) if is_raised_by_user(error) else None
            raise
        finally:
            self._set_current_call(None)

    def _set_current_call(self, call: Call | None) -> None:
        with self._call_lock:
            self._current_call = call
            if self.job.settings.call_timeout_s is not None:  # the driver enforces the timeout
                running_call = None if call is None else RunningCall(call.partition)
                self.worker.send(Calling(self.number, running_call))

    def report_call(self, rss_bytes: int) -> None:
        """Send the current call's duration and stack to the driver, if the call needs watching."""
        settings = self.job.settings
        has_timeout = settings.call_timeout_s is not None
        uses_excessive_memory = rss_bytes > settings.excessive_bytes
        with self._call_lock:
            call = self._current_call
            if call is None:
                return
            seconds = self.clock.times.computing - call.computing_s_at_start
            is_long = settings.code is not None and seconds >= LONG_CALL_S
            if has_timeout or uses_excessive_memory or is_long:
                running_call = RunningCall(call.partition, seconds, format_user_stack(call))
                self.worker.send(Calling(self.number, running_call, rss_bytes))

    def earlier_results(self) -> dict[int, Any]:
        """The results, by partition, of calls that earlier attempts made on the same input rows."""
        digests, results = self._input_digests, self._earlier_results.items()
        return {partition: found.value for partition, found in results if found.inputs == digests}

    def report_results(self) -> None:
        """Wait until the results of the finished calls are durable, and send them to the driver."""
        values = self.finished_calls.flush().items()
        results = {partition: CallResult(value, self._input_digests) for partition, value in values}
        if results:
            self.worker.send(CallsFinished(self.number, results))

    @property
    def _input_digests(self) -> tuple[bytes, ...]:
        return tuple(inputs.digest for inputs in self.inputs.values())

    # Progress and cancellation

    def count(self, **totals: int) -> None:
        """Add to counters of the worker's progress, as in ``count(rows_read=100)``."""
        with self.job.lock:
            self.job.totals.update(totals)

    def warn(self, text: str) -> None:
        """Show a warning to the user now, and again in the job's summary."""
        self.worker.send(Notice(self.job.number, text))

    def cancel(self) -> None:
        """Make the task stop at its next batch, and close its open reads."""
        self.is_cancelled = True
        for reader in self._open_reads.copy():
            reader.close()

    def check(self) -> None:
        """Raise ``ClosedError`` if the attempt was cancelled, or has lost an input."""
        if self.is_cancelled or self.lost_input:
            raise ClosedError("this attempt of the task was cancelled, or has lost an input")

    def cancellable(self, batches: Iterable[T]) -> Iterator[T]:
        """Pass ``batches`` through, and :meth:`check` for cancellation before each batch."""
        self.check()
        for batch in batches:
            self.check()
            yield batch
            del batch  # free it before the next one is computed


def _check_shared(place: StoreFolder) -> None:
    """The driver has created a local ``place``, so a worker that finds it shares that disk."""
    if not is_remote(place.store) and not os.access(Path(*place), os.W_OK):
        raise ConfigError(
            f"the worker on {platform.node()} cannot write to {place.store}: shuffle_store must be "
            "a folder that all workers share, or a bucket"
        )
