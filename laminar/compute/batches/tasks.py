"""The task of ``map_batches``: reads a slice, calls the function, and writes its results."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple

import pyarrow as pa

from laminar.arrow.concatenation import Concatenator
from laminar.batch.driver.call_policy import BACKOFF_S
from laminar.batch.planner.row_count import count_rows
from laminar.batch.protocol import Retrying
from laminar.batch.request.spec import JobSpec
from laminar.batch.worker.calls import is_raised_by_user
from laminar.batch.worker.results import durable_output
from laminar.batch.worker.signals import cancel_alarm
from laminar.compute.batches.batching import row_range, with_batch_rows
from laminar.compute.batches.row_locations import Preceding, describe_rows
from laminar.compute.batches.slices import Slice
from laminar.compute.function import BatchFunction, PackedFunction
from laminar.compute.function_input import FunctionInput
from laminar.compute.plan import InputPlan, describe_files
from laminar.compute.results.detaching import Detacher
from laminar.compute.results.result_type import with_stable_indices
from laminar.compute.results.returned import Subject, call_function, result_batches
from laminar.compute.results.writing import ResultSink
from laminar.errors import FunctionError, JobError, LaminarError
from laminar.io.memory_budget import BATCH_BYTES_MAX
from laminar.io.read.access.input_file import check_unchanged
from laminar.io.read.plan import Split
from laminar.io.schema import conform_in_slices
from laminar.support.backoff import backoff_s

if TYPE_CHECKING:
    from laminar.batch.worker.attempt import Attempt, Flush

BATCHES_IN_MEMORY: Final = 16
"""Rows are joined to reach ``batch_rows`` up to this fraction of the memory limit."""

CANCELLATION_CHECK_S: Final = 0.1


class SliceTask(NamedTuple):
    """The argument of a task."""

    partition: int
    part: Slice
    splits: tuple[Split, ...]
    file_bytes: int
    """The slice's share of the input files, for the progress."""
    preceding: Preceding
    """The part of the first file that precedes ``splits``."""


class _Loaded(NamedTuple):
    """What a worker keeps from one task to the next."""

    call: Callable[[pa.RecordBatch], object]
    batch_rows: int | None
    source: FunctionInput


@dataclass(slots=True)
class BatchWork:
    """See :class:`~laminar.batch.worker.attempt.Work`. A worker runs one such task at a time."""

    spec: JobSpec
    """The spec of the input."""
    function: PackedFunction
    input: InputPlan
    sink: ResultSink
    retries: int
    data_name: str = ""
    """What errors call an input that was not given as files."""
    _loaded: _Loaded | None = field(default=None, init=False)

    def run(self, attempt: Attempt, task: SliceTask) -> Flush:
        """The value of the output is a list with the files of the slice."""
        if self._loaded is None:
            self._loaded = self._load(attempt, task.partition)
        results = self._results(attempt, self._loaded, task)
        flush = self.sink.write(attempt, task.partition, results, may_differ=True)
        attempt.count(bytes_read=task.file_bytes)
        return lambda: durable_output(attempt, [flush()])

    def _load(self, attempt: Attempt, partition: int) -> _Loaded:
        function: BatchFunction = self.function.load()
        with attempt.calling(partition):
            call = function.constructed()
        source = FunctionInput(self.spec, self.input, "laminar", attempt.job.buffers())
        return _Loaded(call, function.batch_rows, source)

    def _results(
        self, attempt: Attempt, loaded: _Loaded, task: SliceTask
    ) -> Iterator[pa.RecordBatch]:
        batches = _rows_of(task, loaded.source)
        if loaded.batch_rows is not None:
            bytes_max = self.spec.memory_limit_bytes // BATCHES_IN_MEMORY
            concatenator = Concatenator(loaded.source.schema)
            batches = with_batch_rows(batches, concatenator, loaded.batch_rows, bytes_max)
        detacher, metadata = Detacher(), self.sink.metadata(attempt, [loaded.source.schema])
        existing = partial(self.sink.existing_schema, attempt)
        rows = range(task.part.skipped_rows)
        for batch in attempt.cancellable(batches):
            rows = range(rows.stop, rows.stop + batch.num_rows)
            subject = partial(self._describe_batch, task, rows)
            for result in self._call(attempt, partial(loaded.call, batch), task.partition, subject):
                stable = with_stable_indices(result, [batch.schema], existing)
                for part in detacher.detached(stable, batch):
                    yield from metadata.applied(part)
            attempt.count(rows_read=batch.num_rows)

    def _describe_batch(self, task: SliceTask, rows: range) -> str:
        count = partial(count_rows, self.spec, self.input.plan.layout)
        try:
            place = describe_rows(rows, task.splits, task.preceding, count, self.data_name)
        except LaminarError as error:  # it must not replace the function's error
            return f"partition {task.partition} ({describe_files(task.splits)}; {error})"
        among = " among those that match the filter" if self.spec.reading.where else ""
        return f"partition {task.partition} ({place}; rows count from 0{among})"

    def _call(
        self, attempt: Attempt, call: Callable[[], object], partition: int, subject: Subject
    ) -> Iterator[pa.RecordBatch]:
        """Retry a call here: the driver would repeat all earlier calls of the slice with it."""
        for failures in count(1):
            has_rows = False
            with attempt.calling(partition):
                try:
                    returned = call_function(None, call, subject)
                    for batch in result_batches(None, returned, subject):
                        has_rows = True
                        yield batch
                except FunctionError as error:
                    cancel_alarm()
                    if has_rows or not self.retries or not is_raised_by_user(error):
                        raise  # the driver decides, and discards what the task has written
                    if failures > self.retries:
                        raise FunctionError(f"after {failures} attempts, {error}") from error
                    message = str(error)
                else:
                    return
            pause_s = backoff_s(failures - 1, *BACKOFF_S, random.Random())
            attempt.worker.send(Retrying(attempt.number, failures, pause_s, message))
            _pause(attempt, pause_s)


def _rows_of(task: SliceTask, source: FunctionInput) -> Iterator[pa.RecordBatch]:
    rows = 0
    for batch in row_range(source.from_files(task.splits), task.part.skipped_rows, task.part.rows):
        rows += batch.num_rows
        yield from conform_in_slices(batch, source.schema, BATCH_BYTES_MAX)
    if task.part.rows is not None:
        for split in task.splits:  # the reader checks a file only at the end of its split
            check_unchanged(split)
        if rows != task.part.rows:
            raise JobError(
                f"row count mismatch in {task.splits[0].source}: {task.part.rows:,} planned, "
                f"{rows:,} read; nothing was published"
            )


def _pause(attempt: Attempt, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while (remaining_s := deadline - time.monotonic()) > 0:
        attempt.check()
        time.sleep(min(remaining_s, CANCELLATION_CHECK_S))
