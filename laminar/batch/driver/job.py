"""``Job``: what the code of a kind of job uses to run its stages."""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import anyio

from laminar.batch.driver.call_policy import CallPolicy
from laminar.batch.driver.members import Members
from laminar.batch.driver.stage import Stage, with_merges
from laminar.batch.events import log_new_events
from laminar.batch.output.publisher import Destination
from laminar.batch.protocol import CallResult, FilePiece, Finished, JobSettings, Output, RunningCall
from laminar.batch.report.monitor import Monitor
from laminar.batch.report.progress import Progress
from laminar.batch.report.stage_record import TaskResult
from laminar.batch.request.hosts import TIMEOUTS
from laminar.batch.scheduling.orders import Complete, GiveUp
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.batch.scheduling.stages import TaskId
from laminar.batch.summary import OnProgress, Snapshot, StageProgress, Summary
from laminar.batch.worker.results import cannot_keep
from laminar.errors import LaminarError, WorkerError
from laminar.io.location import display_name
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
    monitor: Monitor | None


class Job:
    """Created by :meth:`~.pool.Pool.job`, which calls the second half of its methods."""

    def __init__(
        self,
        number: int,
        request: JobRequest,
        scheduler: Scheduler[Output],
        members: Members,
        dispatch: Callable[[], None],
    ) -> None:
        self.number, self.request = number, request
        self.stages: dict[int, Stage] = {}
        self.progress = Progress()
        limit_bytes = request.destination.spec.memory_limit_bytes
        timeout_s = request.settings.call_timeout_s
        self.calls = CallPolicy(request.retries, timeout_s, limit_bytes, random.Random())
        self.results: dict[TaskId, dict[int, CallResult]] = {}
        """The results of the finished calls of unfinished tasks, by partition."""
        self.flushing: set[int] = set()
        """The attempts that have computed their result, and wait for storage."""
        self.failure: BaseException | None = None
        self.phase = "starting"
        self.present: Callable[[Snapshot], Snapshot] = lambda snapshot: snapshot
        """Adds what only this kind of job knows."""
        self._scheduler, self._members, self._dispatch = scheduler, members, dispatch
        self._completed: deque[Complete[Output]] = deque()
        self._changed = anyio.Event()
        self._logged = 0

    # -- for the job's code ------------------------------------------------------------------

    def add(self, stage: Stage) -> None:
        """Start a stage. The stages that it reads must not be released yet."""
        self._check()
        cluster = self.request.destination.spec.size._replace(workers=len(self._members.slots) or 1)
        parts = with_merges(stage, cluster)
        for part in parts:
            self.stages[part.number] = part
            self._scheduler.add_stage(part.number, part.spec)
        merges = 0
        if len(parts) > 1:
            writing, merging = parts
            self._scheduler.release(writing.number)  # only the merges read its outputs
            merges = len(merging.arguments)
        sources = {source.stage for task in stage.spec.tasks for source in task.inputs}
        planned = StageProgress(
            stage.number,
            stage.description,
            tasks=len(stage.arguments),
            inputs=(*stage.follows, *sorted(sources)),
            function=stage.function,
            started_s=self.seconds,
        )
        self.progress.stage_added(planned, stage.name_of, merges)
        self.show()
        self._dispatch()

    def release(self, stage: int) -> None:
        """No further stage will read ``stage``."""
        self._check()
        self._scheduler.release(stage)

    async def next_completed(self) -> Complete[Output]:
        """Wait until another stage has all its outputs. Raises the error that ends the job."""
        while self.failure is None and not self._completed:
            self._changed = anyio.Event()
            await self._changed.wait()
        self._check()
        return self._completed.popleft()

    async def wait_for_flushes(self) -> None:
        """After a failure, wait until the results that were already computed are stored."""
        while self.flushing:
            self._changed = anyio.Event()
            await self._changed.wait()

    def summary(
        self, rows: int, bytes_written: int, partitions: int, notes: Sequence[str]
    ) -> Summary:
        """The statistics of the job, which has ended."""
        seconds, to = self.seconds, self.request.destination
        stages = self.progress.stages(seconds)
        reports = [*self.progress.lost, *(it.progress for it in self._members if it.progress)]
        return Summary(
            rows=rows,
            seconds=seconds,
            rows_per_second=rows / seconds,
            bytes_shuffled=sum(it.size_bytes for it in stages if not self._is_durable(it.number)),
            bytes_sent=sum(report.bytes_sent for report in reports),
            bytes_unencoded=sum(report.bytes_unencoded for report in reports),
            bytes_written=0 if to.is_private else bytes_written,
            bytes_spilled=sum(stage.spilled_bytes for stage in stages),
            workers=len(self._members.slots),
            threads=to.spec.threads,
            partitions=partitions,
            peak_rss_bytes=max((report.peak_rss_bytes for report in reports), default=0),
            output="" if to.is_private else display_name(to.spec.out),
            notes=(*notes, *self.progress.notes),
            stages=stages,
            retries=self.progress.retries,
        )

    def enter(self, phase: str) -> None:
        """Show a new phase. Raises the error of the progress callback."""
        self.phase = phase
        self.show()
        self._check()

    def warn(self, text: str) -> None:
        """Show a warning now, and in the summary."""
        self.progress.warn(without_secrets(text))
        self.show()

    def announce(self, text: str) -> None:
        """Show an event now; the summary does not repeat it."""
        self.progress.events.append(without_secrets(text))
        self.show()

    # -- for the pool ------------------------------------------------------------------------

    @property
    def seconds(self) -> float:
        """Since the user's call began."""
        return time.perf_counter() - self.request.started

    def finished(self, task: TaskId, report: Finished) -> None:
        """An attempt that was not cancelled has an output."""
        output = report.output
        result = TaskResult(output.rows, output.size_bytes, output.spilled_bytes)
        self.progress.attempt_finished(report.attempt, result, report.times, self.seconds)
        self.results.pop(task, None)
        if report.sample is not None:
            self.progress.sampled(task.stage, report.sample)
        if report.calls:
            self.calls.finished(task, report.times.computing / report.calls)
        self._pass_on(self.stages[task.stage].check, task.task, output)

    def attempt_ended(self, attempt: int) -> None:
        """The attempt has finished or failed, or its worker is lost."""
        self.flushing.discard(attempt)
        if self.failure is not None:
            self._changed.set()

    def calls_finished(self, task: TaskId, results: Mapping[int, CallResult]) -> None:
        """A later attempt of ``task`` need not repeat these calls."""
        self.results.setdefault(task, {}).update(results)
        for partition, result in results.items():
            self._pass_on(self.stages[task.stage].on_result, partition, result.value)

    def _pass_on(self, take: Callable[[int, Any], None] | None, key: int, value: object) -> None:
        try:
            if take is not None:
                take(key, value)
        except LaminarError as error:
            self.fail(error)

    def call_name(self, task: TaskId, call: RunningCall) -> str:
        """The subject of a message about ``call``."""
        function = self.stages[task.stage].function
        if call.partition is not None:
            return f"the call of {function} on partition {call.partition}"
        calling = f", which calls {function}," * bool(function)
        return f"task {task.task} of stage {abs(task.stage)}{calling}"

    def call_failed(self, task: TaskId, call: RunningCall, error: LaminarError) -> float | None:
        """The pause before its retry. Without one, the job fails with ``error``."""
        failures, pause_s = self.calls.failed(task, call.partition)
        if pause_s is None:
            self.fail(type(error)(f"after {failures} attempts, {error}") if failures > 1 else error)
        else:
            self.progress.paused(task.stage, pause_s)
            self.announce(
                f"retry {failures} of {self.calls.retries} in {duration(pause_s)}: {error}"
            )
        return pause_s

    def complete(self, order: Complete[Output]) -> None:
        """A stage has all its outputs."""
        self.progress.stage_completed(order.stage, self.seconds)
        self._completed.append(order)
        self._changed.set()

    def fail(self, error: BaseException) -> None:
        """The first error is the one to report."""
        self.failure = self.failure or error
        self._changed.set()

    def give_up(self, order: GiveUp) -> None:
        """Fail with the task that is to blame."""
        activity = self.activity(order.task)
        if order.kills_workers:
            what = f"{order.attempts} workers in a row died while {activity}"
            remedy = "if they ran out of memory, add memory or raise --partitions"
        else:
            what = f"{order.attempts} attempts were lost while {activity}, without any progress"
            remedy = "use machines that stay for longer, or check their links"
        self.fail(WorkerError(f"{order.reason}; {what}: {remedy}"))

    def activity(self, task: TaskId) -> str:
        """See :class:`Stage`."""
        return self.stages[task.stage].activity(task.task)

    def keep(self, piece: FilePiece) -> None:
        """Append to a file of the result."""
        place = self.request.destination.place
        try:
            with Path(place, Path(piece.name).name).open("ab") as file:
                file.write(piece.data)
        except OSError as error:
            self.fail(cannot_keep(place, error))

    def show(self) -> None:
        """Log new events, and pass a snapshot to the callback, whose error ends the job."""
        on_progress, monitor = self.request.on_progress, self.request.monitor
        self._logged = log_new_events(self.progress.events, self._logged)
        if on_progress is None and not (monitor and monitor.is_watched):
            return
        snapshot = self.record()
        try:
            if on_progress is not None and self.failure is None:
                on_progress(snapshot)
        except BaseException as error:  # noqa: BLE001 - raised in the job's own task
            self.fail(error)

    def record(self) -> Snapshot:
        """Take a snapshot, and give it to the monitor."""
        slots, seconds = self._members.slots, self.seconds
        silences = (
            0.0 if it.worker.exited or not it.address else it.worker.silent_s for it in slots
        )
        snapshot = Snapshot(
            self.phase,
            seconds,
            None,
            0,
            0,
            workers=tuple(member.progress for member in slots),
            pids=tuple(0 if it.worker.exited else it.worker.process.pid for it in slots),
            silent_s=tuple(it * (it >= TIMEOUTS.warning_s) for it in silences),
        )
        stages = self.progress.stages(seconds)
        snapshot = self.present(
            replace(
                snapshot,
                lost=tuple(self.progress.lost),
                losses=tuple(self.progress.events),
                stages=stages,
                attempts=self.progress.attempts,
                all_stages=stages,
                timeline=self.progress.timeline,
            )
        )
        if self.request.monitor is not None:
            self.request.monitor.record(snapshot)
        return snapshot

    def _check(self) -> None:
        if self.failure is not None:
            raise self.failure

    def _is_durable(self, stage: int) -> bool:
        return self.stages[stage].spec.is_durable
