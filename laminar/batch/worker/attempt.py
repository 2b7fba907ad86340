"""``Attempt``: what the code of a task uses to read its inputs and to write its output."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock
from typing import Any, Protocol, TypeAlias, TypeVar

import pyarrow as pa

from laminar.batch.protocol import FromWorker, Inputs, Notice, Output
from laminar.batch.scheduling.stages import Input, TaskId
from laminar.blocking.node import BlockingNode
from laminar.errors import ClosedError, OutputLostError
from laminar.shuffle.buffer.partition_buffer import BufferPool
from laminar.shuffle.retained.handle import Partitions, ShuffleOutput

T = TypeVar("T")

Flush: TypeAlias = Callable[[], Output]
"""Waits until the files of a task are durable. Meanwhile, its thread runs the next task."""


class Work(Protocol):
    """The code and data that all tasks of a stage share. A worker has one copy for its threads."""

    def run(self, attempt: Attempt, argument: Any) -> Output | Flush:
        """Run a task. An exception fails the job, unless an input was lost or the disk is full."""


@dataclass(slots=True)
class Resources:
    """What a worker keeps from one job to the next."""

    node: BlockingNode
    folder: Callable[[], Path]
    """Returns its temporary folder, which not every job needs. Raises ``SpillError``."""
    send: Callable[[FromWorker], None]
    peers: set[str] = field(default_factory=set)
    """The nodes that are alive, including this one."""
    memory_releases: dict[Hashable, Callable[[], None]] = field(default_factory=dict)
    """Called when the process exceeds its memory limit."""
    _kept: dict[Hashable, Any] = field(default_factory=dict)
    _lock: Lock = field(default_factory=Lock)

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
    buffers: Callable[[], BufferPool]
    """Returns the same pool each time. Raises :class:`~laminar.errors.SpillError`."""
    works: dict[int, Work] = field(default_factory=dict)
    inputs: dict[Input, Inputs] = field(default_factory=dict)
    shared: dict[Hashable, Any] = field(default_factory=dict)
    """What its tasks have in common beyond their stage."""
    on_end: list[Callable[[], None]] = field(default_factory=list)
    """Called when the job and all its attempts have ended."""
    totals: Counter[str] = field(default_factory=Counter)
    """By the names of ``WorkerProgress``."""
    partition_rows: Counter[int] = field(default_factory=Counter)
    lock: Lock = field(default_factory=Lock)


class Attempt:
    """One run of a task, in one thread. Only :meth:`cancel` and :meth:`lose` come from others."""

    def __init__(
        self,
        number: int,
        task: TaskId,
        inputs: Mapping[Input, Inputs],
        job: JobState,
        worker: Resources,
    ) -> None:
        self.number, self.task, self.job, self.worker = number, task, job, worker
        self.inputs = inputs
        self.is_cancelled = False
        self.lost: OutputLostError | None = None
        """Why a read has failed; the task's code may have replaced or ignored that error."""
        self.written: ShuffleOutput | None = None
        self._reads: dict[pa.RecordBatchReader, Sequence[ShuffleOutput]] = {}

    def read(
        self, outputs: Sequence[ShuffleOutput], partitions: Partitions | None = None
    ) -> Iterator[pa.RecordBatch]:
        """The rows of ``partitions``, by default all, in batches that are not empty."""
        if not outputs:
            return
        with self.worker.node.read_shuffle(outputs, partitions) as reader:
            self._reads[reader] = outputs
            try:
                self.lose()
                yield from filter(len, self.checked(reader))
            except OutputLostError as error:
                self.lost = self.lost or OutputLostError(str(error), outputs=error.outputs)
                raise
            finally:
                del self._reads[reader]

    def write(self, batches: Iterable[pa.RecordBatch], **placement: Any) -> ShuffleOutput:
        """Keep the task's output; ``placement`` are options of ``write_shuffle``."""
        self.written = self.worker.node.write_shuffle(
            f"stage {self.task.stage}",
            self.checked(batches),
            memory_limit=self.job.buffers(),
            **placement,
        )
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
