"""Records what the tasks of a job do, for its snapshots and its summary. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Final, Literal

from laminar.batch.report.stage_record import KeySample, StageRecord, TaskResult
from laminar.batch.report.timeline import Timeline
from laminar.batch.scheduling.stages import TaskId
from laminar.batch.summary import StageProgress, TaskAttempt, WorkerProgress
from laminar.errors import NAMED_MAX
from laminar.support.task_times import TaskTimes
from laminar.support.units import plural

ATTEMPTS_KEPT: Final = 2000


class Progress:
    """The stages, attempts and events of one job. Times are seconds since the start of the job.

    To the scheduler, a merged stage ``n`` is two stages, ``-n`` and ``n``; see
    :func:`~laminar.batch.driver.stage.with_merges`. Users see one stage, whose last tasks are the
    merges. The methods take the scheduler's ids, and the records have the ids that users see.
    """

    def __init__(self) -> None:
        self.events: list[str] = []
        """One message per lost or excluded worker, failing link or warning."""
        self.lost_workers: list[WorkerProgress] = []
        """The last report of each lost worker that had sent one."""
        self.retries = 0
        self._lost_worker_count = 0
        self._warnings: dict[str, None] = {}
        """The events that the summary repeats, as an ordered set."""
        self._stages: dict[int, StageRecord] = {}
        self._first_merge_task: dict[int, int] = {}
        """For each merged stage, the task number under which users see its first merge."""
        self._timeline = Timeline()
        self._attempts: dict[int, TaskAttempt] = {}
        self._running: dict[int, TaskId] = {}
        """The scheduler's id of the task of each running attempt."""
        self._ended: deque[int] = deque()
        """The ended attempts in ``_attempts``, in the order in which they will be evicted."""

    # -- stages ------------------------------------------------------------------------------

    def stage_added(
        self, stage: StageProgress, name_of: Callable[[int], str] | None = None, merges: int = 0
    ) -> None:
        """Start recording a stage.

        ``name_of`` describes a task to the user. ``merges`` is the number of further tasks that
        merge the stage's outputs.
        """

        def task_name(task: int) -> str:
            if name_of is not None and task < stage.tasks:
                return name_of(task)
            return f"task {task}"

        with_merges = replace(stage, tasks=stage.tasks + merges)
        self._stages[stage.number] = StageRecord(with_merges, task_name)
        if merges:
            self._first_merge_task[stage.number] = stage.tasks

    def stage_completed(self, number: int, now: float) -> None:
        """Stop the clock of a stage, although its tasks may run again."""
        self._stages[number].ended_s = now

    def backoff_started(self, stage: int, seconds: float) -> None:
        """Count the time for which a task waits for its retry as lost."""
        self._stages[abs(stage)].add_lost_time(seconds)

    def sampled(self, stage: int, sample: KeySample) -> None:
        """Add a sample of the keys that a stage has shuffled."""
        self._stages[abs(stage)].add_sample(sample)

    # -- attempts ----------------------------------------------------------------------------

    def attempt_started(self, number: int, worker: int, task: TaskId, now: float) -> None:
        """Record the start of an attempt. ``worker`` is the worker number that users see."""
        self._running[number] = task
        stage, index = self._displayed_id(task)
        is_retry = self._stages[stage].record_start(index, now)
        self._attempts[number] = TaskAttempt(worker, stage, index, now, is_retry)
        if is_retry:
            self.retries += 1

    def task_of(self, attempt: int) -> TaskId | None:
        """The task of an attempt; None if that has ended, is cancelled, or is of an earlier job."""
        return self._running.get(attempt)

    def attempt_finished(
        self, number: int, result: TaskResult, times: TaskTimes, now: float
    ) -> None:
        """Record the result of an attempt, which replaces any earlier result of its task."""
        task = self.task_of(number)
        if task is None:
            return
        attempt = self._attempts[number]
        # The attempt may have waited on its worker before it began to work.
        work_started_s = max(attempt.started_s, now - times.total)
        self._record_end(number, replace(attempt, state="finished", ended_s=now), work_started_s)
        is_merge = task.stage in self._first_merge_task
        if is_merge:  # the rows were counted when they were first written
            result = result._replace(rows=0, size_bytes=0)
        self._stages[attempt.stage].record_result(attempt.task, result, times)

    def attempt_ended(
        self,
        number: int,
        state: Literal["failed", "cancelled"],
        now: float,
        *,
        is_lost: bool = False,
    ) -> None:
        """Record that an attempt has ended without a result, unless it has ended before."""
        if number not in self._running:
            return
        attempt = replace(self._attempts[number], state=state, ended_s=now, is_lost=is_lost)
        self._record_end(number, attempt, attempt.started_s)
        if state == "failed":
            self._stages[attempt.stage].add_lost_time(now - attempt.started_s)

    def _displayed_id(self, task: TaskId) -> TaskId:
        if task.stage < 0:
            return TaskId(-task.stage, task.task)
        return TaskId(task.stage, self._first_merge_task.get(task.stage, 0) + task.task)

    def _record_end(self, number: int, attempt: TaskAttempt, work_started_s: float) -> None:
        del self._running[number]
        self._attempts[number] = attempt
        self._timeline.add(replace(attempt, started_s=work_started_s))
        self._ended.append(number)
        while self._ended and len(self._attempts) > ATTEMPTS_KEPT:
            del self._attempts[self._ended.popleft()]

    # -- events ------------------------------------------------------------------------------

    def warn(self, text: str) -> None:
        """Record a warning, unless it is a repetition."""
        if text not in self._warnings:
            self._warnings[text] = None
            self.events.append(text)

    def worker_lost(self, text: str, last_report: WorkerProgress | None) -> None:
        """Record the loss of a worker. The summary names only the first few losses."""
        self._lost_worker_count += 1
        self.events.append(text)
        if last_report is not None:
            self.lost_workers.append(last_report)
        if self._lost_worker_count <= NAMED_MAX:
            self._warnings[text] = None

    # -- for snapshots and the summary -------------------------------------------------------

    @property
    def attempts(self) -> tuple[TaskAttempt, ...]:
        """The latest attempts, in the order of their start."""
        return tuple(self._attempts.values())

    def stages(self, now: float) -> tuple[StageProgress, ...]:
        """The progress of all stages, in the order of their numbers."""
        return tuple(self._stages[number].snapshot(now) for number in sorted(self._stages))

    @property
    def timeline(self) -> tuple[TaskAttempt, ...]:
        """All attempts of the job. In a large job, similar ended attempts are merged."""
        running_attempts = [self._attempts[number] for number in self._running]
        return (*self._timeline.bars, *running_attempts)

    @property
    def notes(self) -> tuple[str, ...]:
        """The notes for the summary: the warnings, and the cost of lost workers."""
        notes = list(self._warnings)
        reruns = f"{plural(self.retries, 'task')} ran again"
        if self._lost_worker_count == 1:
            notes.append(f"a worker was lost; {reruns}")
        elif self._lost_worker_count > 1:
            notes.append(f"{self._lost_worker_count:,} workers were lost; {reruns}")
        return tuple(notes)
