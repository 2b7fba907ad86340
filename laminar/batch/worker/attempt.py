"""``Attempt``: what the code of a task uses to read its inputs and to write its output."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock, get_ident
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, TypeVar

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool
from laminar.arrow.buffer.segments import Step, narrowed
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
    RunningCall,
    RunTask,
)
from laminar.batch.report.stage_record import KeySample
from laminar.batch.scheduling.stages import Input
from laminar.batch.worker.calls import Call, FinishedCalls, is_raised_by_user, stack_of
from laminar.batch.worker.heavy_hitters import HeavyHitters
from laminar.errors import ClosedError, OutputLostError
from laminar.shuffle.retained.handle import Layout, Partitions, ShuffleOutput
from laminar.shuffle.retained.options import ReadOptions, WriteHints, WriteOptions
from laminar.shuffle.retained.read_plan import ALL_ROWS
from laminar.support.task_clock import TaskClock, in_phase, timed

if TYPE_CHECKING:  # the driver imports this module, and has no node
    from laminar.blocking.node import BlockingNode

T = TypeVar("T")

LONG_CALL_S: Final = 1.0
SAMPLED_EVERY: Final = 101

Flush: TypeAlias = Callable[[], Output]
"""Waits until the files of a task are durable. Meanwhile, its thread runs the next task."""


class Work(Protocol):
    """The code and data that all tasks of a stage share. A worker has one copy for its threads."""

    def run(self, attempt: Attempt, argument: Any) -> Output | Flush:
        """Run a task. An exception fails the job, unless an input was lost or the disk is full."""


class Prefetching(Work, Protocol):
    """Work that reads remote files."""

    def prefetch(self, attempt: Attempt, argument: Any) -> object:
        """Start the downloads of a task that may have to wait for a thread. Must not block."""


@dataclass(slots=True)
class Resources:
    """What a worker keeps from one job to the next."""

    node: BlockingNode
    make_folder: Callable[[str | None], Path]
    """Returns its temporary folder, which the first call creates in the given place."""
    send: Callable[[FromWorker], None]
    peers: set[str] = field(default_factory=set)
    """The nodes that are alive, including this one."""
    memory_releases: dict[Hashable, Callable[[], None]] = field(default_factory=dict)
    """Called when the process exceeds its memory limit."""
    spill_dirs: Callable[[], list[Path]] = list
    """Returns the usable folders of the current job's ``--spill-dir``. Raises ``SpillError``."""
    _kept: dict[Hashable, Any] = field(default_factory=dict)
    _lock: Lock = field(default_factory=Lock)

    def folder(self) -> Path:
        """The worker's temporary folder, which not every job needs. Raises ``SpillError``."""
        chosen = self.spill_dirs()
        return self.make_folder(str(chosen[0]) if chosen else None)

    def kept(self, key: Hashable, make: Callable[[], T]) -> T:
        """The worker's only object for ``key``."""
        with self._lock:
            if key not in self._kept:
                self._kept[key] = make()
            found: T = self._kept[key]
            return found


@dataclass(slots=True, eq=False)
class JobState:
    """What a worker has of one job."""

    number: int
    settings: JobSettings
    buffers: Callable[[], BufferPool]
    """Returns the same pool each time. Raises :class:`~laminar.errors.SpillError`."""
    stages: dict[int, DefineStage] = field(default_factory=dict)
    plans: dict[tuple[int, int], Any] = field(default_factory=dict)
    inputs: dict[tuple[Input, bool], Inputs] = field(default_factory=dict)
    """By source, and by whether the handles are whole."""
    shared: dict[Hashable, Any] = field(default_factory=dict)
    """What its tasks have in common beyond their stage."""
    on_end: list[Callable[[], None]] = field(default_factory=list)
    """Called when the job and all its attempts have ended."""
    totals: Counter[str] = field(default_factory=Counter)
    """By the names of ``WorkerProgress``."""
    lock: Lock = field(default_factory=Lock)


class Attempt:
    """One run of a task, in one thread. Others only cancel it, and report on it."""

    def __init__(self, order: RunTask, job: JobState, worker: Resources) -> None:
        self.number, self.task, self.job, self.worker = order.attempt, order.task, job, worker
        self.stage = job.stages[order.task.stage]
        self.plan: Any = None if order.plan is None else job.plans[order.task.stage, order.plan]
        self.inputs = {
            portion: job.inputs[portion.source, share is None]
            for portion, share in order.shares.items()
        }
        self._shares = order.shares
        self.is_cancelled = False
        self.lost: OutputLostError | None = None
        """Why a read has failed; the task's code may have replaced or ignored that error."""
        self.written: ShuffleOutput | None = None
        self._reads: dict[pa.RecordBatchReader, Sequence[ShuffleOutput]] = {}
        self.clock, self.kept = TaskClock(), ExitStack()
        """``kept`` is closed when the attempt leaves its thread."""
        self.sample: KeySample | None = None
        self.call: Call | None = None
        self.calls, self.finished_calls = 0, FinishedCalls()
        self.raised_by: RunningCall | None = None
        self._earlier = order.finished or {}
        self._started: dict[Hashable, Any] = {}
        self._announcing = Lock()

    def started(self, key: Hashable, start: Callable[[], AbstractContextManager[T]]) -> T:
        """The download for ``key``, which :meth:`Prefetching.prefetch` may have started."""
        if key not in self._started:
            self._started[key] = self.kept.enter_context(start())
        found: T = self._started[key]
        return found

    @contextmanager
    def calling(self, partition: int | None = None) -> Iterator[None]:
        """The block is one call of the user's code, which the driver may retry or end."""
        self.calls += 1
        self._set_call(Call(partition, get_ident(), self.clock.times.computing))
        try:
            yield
        except Exception as error:
            self.raised_by = RunningCall(partition) if is_raised_by_user(error) else None
            raise
        finally:
            self._set_call(None)

    def _set_call(self, call: Call | None) -> None:
        with self._announcing:
            self.call = call
            if self.job.settings.call_timeout_s is not None:
                self.worker.send(Calling(self.number, call and RunningCall(call.partition)))

    def report_call(self, rss_bytes: int) -> None:
        """Tell the driver where the current call is, unless that is of no interest yet."""
        settings = self.job.settings
        is_watched = settings.call_timeout_s is not None or rss_bytes > settings.excessive_bytes
        with self._announcing:
            if (call := self.call) is not None:
                seconds = self.clock.times.computing - call.computed_s
                if is_watched or (settings.code is not None and seconds >= LONG_CALL_S):
                    running = RunningCall(call.partition, seconds, stack_of(call))
                    self.worker.send(Calling(self.number, running, rss_bytes))

    def earlier_results(self) -> dict[int, Any]:
        """By partition, the results of the calls that other attempts have made on the same rows."""
        earlier = self._earlier.items()
        return {key: result.value for key, result in earlier if result.inputs == self._digests}

    def report_results(self) -> None:
        """Wait until the finished calls are durable, and hand their results to the driver."""
        if durable := self.finished_calls.flush():
            results = {key: CallResult(value, self._digests) for key, value in durable.items()}
            self.worker.send(CallsFinished(self.number, results))

    @property
    def _digests(self) -> tuple[bytes, ...]:
        return tuple(inputs.digest for inputs in self.inputs.values())

    def outputs(self, portion: Portion) -> Sequence[ShuffleOutput]:
        """The handles that describe just ``portion``, for the outputs that have rows in it."""
        share, handles = self._shares[portion], self.inputs[portion].outputs
        return handles if share is None else handles_of(share, handles)

    def read(
        self,
        outputs: Sequence[ShuffleOutput],
        partitions: Partitions | None = None,
        rows: range = ALL_ROWS,
    ) -> Iterator[pa.RecordBatch]:
        """Read ``partitions``, by default all, in batches that are not empty.

        ``rows`` limits the read to the rows at these positions.
        """
        if not outputs:
            return
        options = ReadOptions.of(outputs, partitions)._replace(rows=rows)
        with self.worker.node._read(options) as reader:
            self._reads[reader] = outputs
            try:
                self.lose()
                yield from filter(len, self.checked(timed("fetching", reader)))
            except OutputLostError as error:
                self.lost = self.lost or OutputLostError(str(error), outputs=error.outputs)
                raise
            finally:
                del self._reads[reader]

    def write(
        self, batches: Iterable[pa.RecordBatch], hints: WriteHints, **placement: Any
    ) -> ShuffleOutput:
        """Keep the task's output; ``placement`` are options of ``write_shuffle``."""
        batches = timed("computing", batches)
        if self.job.settings.samples_keys and placement.get("partitions", 1) > 1:
            batches = self._sampled(batches, placement.get("by", ()), placement["schema"])
        if self.stage.ranging is not None:
            key = RangedRows, self.task.stage
            if key not in self.job.shared:
                self.job.shared[key] = RangedRows(self.stage.ranging, placement)
            ranged: RangedRows = self.job.shared[key]
            batches, placement = map(ranged.numbered, batches), ranged.placement
            hints = hints._replace(neighbours=1)
        name = f"stage {abs(self.task.stage)}"
        options = WriteOptions(memory_limit=self.job.buffers(), hints=hints, **placement)
        with in_phase("writing"):
            self.written = self.worker.node._retained.write_blocking(
                name, self.checked(batches), options
            )
        return self.written

    def _sampled(
        self, batches: Iterable[pa.RecordBatch], by: Sequence[int | str], schema: pa.Schema
    ) -> Iterator[pa.RecordBatch]:
        names = [schema.field(key).name for key in by]
        keys = HeavyHitters(by, SAMPLED_EVERY, names)
        for batch in batches:
            keys.add(batch)
            yield batch
            del batch
        self.sample = KeySample(keys.rows, keys.top())

    def write_steps(
        self, steps: Iterable[Step], schema: pa.Schema, partitions: int, selected: range
    ) -> ShuffleOutput:
        """Keep the task's output, whose steps have ascending partitions within ``selected``."""
        name, options = f"stage {self.task.stage}", WriteOptions(memory_limit=self.job.buffers())
        layout = Layout(name, partitions, schema.serialize().to_pybytes(), (), ())
        with (
            in_phase("writing"),
            self.worker.node._retained.writing_blocking(name, options) as output,
        ):
            for step in self.checked(steps):
                output.add_run(schema, step)
            numbers = narrowed(np.arange(selected.start, selected.stop))
            self.written = output.finish(schema, layout, selected=numbers)
        return self.written

    def checked(self, batches: Iterable[T]) -> Iterator[T]:
        """``batches``, between which the attempt can be cancelled."""
        self.check()
        for batch in batches:
            self.check()
            yield batch
            del batch

    def check(self) -> None:
        """Raise if the attempt is of no further use."""
        if self.is_cancelled or self.lost:
            raise ClosedError("this attempt of the task was cancelled, or has lost an input")

    def count(self, **totals: int) -> None:
        """Add to the fields of the worker's progress."""
        with self.job.lock:
            self.job.totals.update(totals)

    def warn(self, text: str) -> None:
        """Show a warning now, and in the summary."""
        self.worker.send(Notice(self.job.number, text))

    def cancel(self) -> None:
        """Stop at the next batch."""
        self.is_cancelled = True
        for reader in self._reads.copy():
            reader.close()

    def lose(self) -> None:
        """Fail the reads from nodes that are gone, which would otherwise wait for a timeout."""
        for reader, outputs in self._reads.copy().items():
            if gone := [output for output in outputs if output.node not in self.worker.peers]:
                self.lost = self.lost or OutputLostError(f"{gone[0].node} is gone", outputs=gone)
                reader.close()
