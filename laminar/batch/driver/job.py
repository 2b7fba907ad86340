"""``Job``: the interface through which a program, such as a SQL query, runs its stages.

A program adds each stage once it knows the sizes of that stage's inputs::

    job.add(scan)
    scanned = await job.next_completed()
    job.add(plan_join(scanned.outputs))
    job.release(scan.number)
    result = await job.next_completed()
"""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import anyio

from laminar.batch.driver.call_policy import CallPolicy, RunningCall
from laminar.batch.driver.members import Members
from laminar.batch.driver.stage import Stage, with_merges
from laminar.batch.events import log_new_events
from laminar.batch.output.publisher import Destination
from laminar.batch.protocol import CallResult, FilePiece, Finished, JobSettings, Output
from laminar.batch.report.monitor import Monitor
from laminar.batch.report.progress import Progress
from laminar.batch.report.stage_record import TaskResult
from laminar.batch.request.hosts import unresponsive_s
from laminar.batch.scheduling.orders import Complete, GiveUp
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.batch.scheduling.stages import TaskId
from laminar.batch.summary import OnProgress, Snapshot, StageProgress, Summary
from laminar.batch.worker.results import result_storage_error
from laminar.errors import LaminarError, WorkerError
from laminar.io.location import display_name
from laminar.support.option_names import spell
from laminar.support.redaction import without_secrets
from laminar.support.units import duration


@dataclass(frozen=True, slots=True)
class JobRequest:
    """What a pool must know to run a job."""

    settings: JobSettings
    destination: Destination
    started: float
    """When the user's call began, by ``time.perf_counter``."""
    on_progress: OnProgress | None
    wants_totals: bool
    """Whether to wait for the workers' last reports, which complete the summary."""
    retries: int
    """How often a failed call of the user's function is repeated."""
    monitor: Monitor | None
    may_be_small: bool
    """Whether the job starts with one worker, and calls ``Pool.start`` if it needs more."""


class Job:
    """The stages, the progress and the first error of one job; see :meth:`~.pool.Pool.job`."""

    def __init__(
        self,
        number: int,
        request: JobRequest,
        scheduler: Scheduler[Output],
        members: Members,
        dispatch: Callable[[], None],
    ) -> None:
        self.number = number
        self.request = request
        self.stages: dict[int, Stage] = {}
        self.progress = Progress()
        limit_bytes = request.destination.spec.memory_limit_bytes
        timeout_s = request.settings.call_timeout_s
        self.call_policy = CallPolicy(request.retries, timeout_s, limit_bytes, random.Random())
        self.call_results: dict[TaskId, dict[int, CallResult]] = {}
        """The results of the finished calls of unfinished tasks, by partition."""
        self.flushing: set[int] = set()
        """The attempts that have computed their result, and wait for storage."""
        self.failure: BaseException | None = None
        self.phase = "starting"
        self.extend_snapshot: Callable[[Snapshot], Snapshot] = lambda snapshot: snapshot
        """A hook with which the program adds its own figures to each snapshot."""
        self._scheduler = scheduler
        self._members = members
        self._dispatch = dispatch
        self._completed_stages: deque[Complete[Output]] = deque()
        self._changed = anyio.Event()
        self._logged_event_count = 0

    # -- called by the program ---------------------------------------------------------------

    def add(self, stage: Stage) -> None:
        """Start a stage. The stages that it reads must not be released yet."""
        self._raise_if_failed()
        worker_count = len(self._members.slots) or 1
        cluster = self.request.destination.spec.size._replace(workers=worker_count)
        parts = with_merges(stage, cluster)
        for part in parts:
            self.stages[part.number] = part
            spec = part.spec
            if self.request.settings.store_folder is not None:
                spec = replace(spec, is_durable=True)
            self._scheduler.add_stage(part.number, spec)
        merge_count = 0
        if len(parts) > 1:
            write_stage, merge_stage = parts
            self._scheduler.release(write_stage.number)  # only the merges read its outputs
            merge_count = len(merge_stage.arguments)
        initial_progress = StageProgress(
            stage.number,
            stage.description,
            tasks=len(stage.arguments),
            inputs=(*stage.follows, *stage.input_stages()),
            function=stage.function,
            started_s=self.seconds,
            skipped=stage.skipped,
        )
        self.progress.stage_added(initial_progress, stage.name_of, merge_count)
        self.show()
        self._dispatch()

    def release(self, stage: int) -> None:
        """Declare that no stage added from now on will read ``stage``."""
        self._raise_if_failed()
        self._scheduler.release(stage)

    async def next_completed(self) -> Complete[Output]:
        """Wait until another stage has all its outputs. Raises the error that ends the job."""
        while self.failure is None and not self._completed_stages:
            self._changed = anyio.Event()
            await self._changed.wait()
        self._raise_if_failed()
        return self._completed_stages.popleft()

    async def wait_for_flushes(self) -> None:
        """After a failure, wait until the results that were already computed are stored."""
        while self.flushing:
            self._changed = anyio.Event()
            await self._changed.wait()

    def enter_phase(self, phase: str) -> None:
        """Show a new phase. Raises the error of the progress callback."""
        self.phase = phase
        self.show()
        self._raise_if_failed()

    def warn(self, text: str) -> None:
        """Show a warning now, and in the summary."""
        self.progress.warn(without_secrets(text))
        self.show()

    def announce(self, text: str) -> None:
        """Show an event now; the summary does not repeat it."""
        self.progress.events.append(without_secrets(text))
        self.show()

    def _raise_if_failed(self) -> None:
        if self.failure is not None:
            raise self.failure

    # -- called by the dispatcher and the pool -----------------------------------------------

    def task_finished(self, task: TaskId, report: Finished) -> None:
        """Record the output of an attempt that was not cancelled, and let its stage check it."""
        output = report.output
        result = TaskResult(output.rows, output.size_bytes, output.spilled_bytes)
        self.progress.attempt_finished(report.attempt, result, report.times, self.seconds)
        self.call_results.pop(task, None)
        if report.sample is not None:
            self.progress.sampled(task.stage, report.sample)
        if report.calls:
            self.call_policy.record_duration(task, report.times.computing / report.calls)
        self._run_hook(self.stages[task.stage].check, task.task, output)

    def attempt_ended(self, attempt: int) -> None:
        """Stop waiting for an attempt that has finished, has failed, or has lost its worker."""
        self.flushing.discard(attempt)
        if self.failure is not None:
            self._changed.set()

    def calls_finished(self, task: TaskId, results: Mapping[int, CallResult]) -> None:
        """Keep the results of calls, so that a later attempt of ``task`` need not repeat them."""
        self.call_results.setdefault(task, {}).update(results)
        for partition, result in results.items():
            self._run_hook(self.stages[task.stage].on_result, partition, result.value)

    def _run_hook(self, hook: Callable[[int, Any], None] | None, index: int, value: object) -> None:
        """Call a stage's optional hook for a task or a partition. An error fails the job."""
        if hook is None:
            return
        try:
            hook(index, value)
        except LaminarError as error:
            self.fail(error)

    def call_failed(self, task: TaskId, call: RunningCall, error: LaminarError) -> float | None:
        """Count a failure of ``call``, and return the seconds until its retry.

        If no retry is left, fail the job with ``error`` and return None.
        """
        failures, backoff_s = self.call_policy.record_failure(task, call.partition)
        if backoff_s is None:
            if failures > 1:
                error = type(error)(f"after {failures} attempts, {error}")
            self.fail(error)
            return None
        self.announce_retry(task, failures, backoff_s, str(error))
        return backoff_s

    def announce_retry(self, task: TaskId, failures: int, backoff_s: float, error: str) -> None:
        """Report that a failed call is repeated after ``backoff_s``."""
        self.progress.backoff_started(task.stage, backoff_s)
        retries = self.call_policy.retries
        self.announce(f"retry {failures} of {retries} in {duration(backoff_s)}: {error}")

    def stage_completed(self, order: Complete[Output]) -> None:
        """Hand a stage that has all its outputs to :meth:`next_completed`."""
        self.progress.stage_completed(order.stage, self.seconds)
        self._completed_stages.append(order)
        self._changed.set()

    def fail(self, error: BaseException) -> None:
        """Fail the job with ``error``, unless an earlier error has already done so."""
        self.failure = self.failure or error
        self._changed.set()

    def give_up(self, order: GiveUp) -> None:
        """Fail the job with a message that names the task that is out of retries."""
        activity = self.activity(order.task)
        if order.kills_workers:
            problem = f"{order.attempts} workers in a row died while {activity}"
            remedy = f"if they ran out of memory, add memory or raise {spell('--partitions')}"
        else:
            problem = f"{order.attempts} attempts were lost while {activity}, without any progress"
            remedy = "use machines that stay for longer, or check their links"
        self.fail(WorkerError(f"{order.reason}; {problem}: {remedy}"))

    def append_to_result(self, piece: FilePiece) -> None:
        """Append to a file of the result, for a worker that does not share the driver's folder."""
        folder = self.request.destination.place
        try:
            with Path(folder, Path(piece.name).name).open("ab") as file:
                file.write(piece.data)
        except OSError as error:
            self.fail(result_storage_error(folder, error))

    # -- messages, snapshots and the summary -------------------------------------------------

    @property
    def seconds(self) -> float:
        """The time since the user's call began."""
        return time.perf_counter() - self.request.started

    def activity(self, task: TaskId) -> str:
        """What ``task`` does, to follow "while" in a message: "computing partition 3"."""
        return self.stages[task.stage].activity(task.task)

    def call_name(self, task: TaskId, call: RunningCall) -> str:
        """The subject of a message about ``call``: "the call of enrich on partition 3"."""
        function = self.stages[task.stage].function
        if call.partition is not None:
            return f"the call of {function} on partition {call.partition}"
        name = f"task {task.task} of stage {abs(task.stage)}"  # with_merges negates the number
        if function:
            name += f", which calls {function},"
        return name

    def show(self) -> None:
        """Log new events, and pass a snapshot to ``on_progress``, whose error fails the job."""
        self._logged_event_count = log_new_events(self.progress.events, self._logged_event_count)
        on_progress = self.request.on_progress
        monitor = self.request.monitor
        is_watched = monitor is not None and monitor.is_watched
        if on_progress is None and not is_watched:
            return
        snapshot = self.take_snapshot()
        if on_progress is None or self.failure is not None:
            return
        try:
            on_progress(snapshot)
        except BaseException as error:  # noqa: BLE001 - raised in the job's own task
            self.fail(error)

    def take_snapshot(self) -> Snapshot:
        """Take a snapshot of the job's progress, and give it to the monitor."""
        members = self._members.slots
        seconds = self.seconds
        stages = self.progress.stages(seconds)
        snapshot = Snapshot(
            phase=self.phase,
            seconds=seconds,
            rows_total=None,
            bytes_total=0,
            files=0,
            workers=tuple(member.progress for member in members),
            pids=tuple(
                0 if member.worker.exited else member.worker.process.pid for member in members
            ),
            silent_s=tuple(map(unresponsive_s, members)),
            lost=tuple(self.progress.lost_workers),
            losses=tuple(self.progress.events),
            stages=stages,
            attempts=self.progress.attempts,
            all_stages=stages,
            timeline=self.progress.timeline,
        )
        snapshot = self.extend_snapshot(snapshot)
        if self.request.monitor is not None:
            self.request.monitor.record(snapshot)
        return snapshot

    def summary(
        self, rows: int, bytes_written: int, partitions: int, notes: Sequence[str]
    ) -> Summary:
        """The statistics of the job, which must have ended."""
        seconds = self.seconds
        stages = self.progress.stages(seconds)
        shuffles = (stage for stage in stages if not self.stages[stage.number].spec.is_durable)
        reports = list(self.progress.lost_workers)
        reports += [member.progress for member in self._members if member.progress is not None]
        destination = self.request.destination
        if destination.is_private:  # the result goes to the caller
            output = ""
            bytes_written = 0
        else:
            output = display_name(destination.spec.out)
        return Summary(
            rows=rows,
            seconds=seconds,
            rows_per_second=rows / seconds,
            bytes_shuffled=sum(stage.size_bytes for stage in shuffles),
            bytes_sent=sum(report.bytes_sent for report in reports),
            bytes_unencoded=sum(report.bytes_unencoded for report in reports),
            bytes_written=bytes_written,
            bytes_spilled=sum(stage.spilled_bytes for stage in stages),
            workers=len(self._members.slots),
            threads=destination.spec.threads,
            partitions=partitions,
            peak_rss_bytes=max((report.peak_rss_bytes for report in reports), default=0),
            output=output,
            notes=(*notes, *self.progress.notes),
            stages=stages,
            retries=self.progress.retries,
            store_write_requests=sum(report.store_write_requests for report in reports),
            store_read_requests=sum(report.store_read_requests for report in reports),
            bytes_stored=sum(report.bytes_stored for report in reports),
        )
