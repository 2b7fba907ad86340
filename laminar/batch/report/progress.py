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

ATTEMPTS_KEPT: Final = 2000


class Progress:
    """Times are seconds since the start of the job."""

    def __init__(self) -> None:
        self.events: list[str] = []
        """One message per lost or excluded worker, failing link or warning."""
        self.lost: list[WorkerProgress] = []
        self.retries = self.losses = 0
        self._warnings: dict[str, None] = {}
        self._stages: dict[int, StageRecord] = {}
        self._first_merges: dict[int, int] = {}
        """In a merged stage, users see the merges as further tasks, from this number."""
        self._timeline = Timeline()
        self._attempts: dict[int, TaskAttempt] = {}
        self._running: dict[int, TaskId] = {}
        self._ended: deque[int] = deque()

    def stage_added(
        self, stage: StageProgress, name_of: Callable[[int], str] | None = None, merges: int = 0
    ) -> None:
        """``name_of`` describes a task; ``merges`` are further tasks, which merge the outputs."""

        def name(task: int) -> str:
            return name_of(task) if name_of and task < stage.tasks else f"task {task}"

        self._stages[stage.number] = StageRecord(replace(stage, tasks=stage.tasks + merges), name)
        if merges:
            self._first_merges[stage.number] = stage.tasks

    def _shown(self, task: TaskId) -> TaskId:
        """The id that users see; see :func:`~laminar.batch.driver.stage.with_merges`."""
        if task.stage < 0:
            return TaskId(-task.stage, task.task)
        return TaskId(task.stage, self._first_merges.get(task.stage, 0) + task.task)

    def stage_completed(self, number: int, now: float) -> None:
        """The stage's time stops, although tasks may run again."""
        self._stages[number].ended_s = now

    def attempt_started(self, number: int, worker: int, task: TaskId, now: float) -> None:
        """``worker`` is the number that users see."""
        self._running[number] = task
        task = self._shown(task)
        is_retry = self._stages[task.stage].started(task.task, now)
        self._attempts[number] = TaskAttempt(worker, *task, now, is_retry)
        self.retries += is_retry

    def task_of(self, attempt: int) -> TaskId | None:
        """None if the attempt has ended, is cancelled, or belongs to an earlier job."""
        return self._running.get(attempt)

    def attempt_finished(
        self, number: int, result: TaskResult, times: TaskTimes, now: float
    ) -> None:
        """``result`` replaces an earlier one of the task."""
        if (task := self.task_of(number)) is None:
            return
        attempt = self._attempts[number]
        started_s = max(attempt.started_s, now - times.total)  # it may have waited on its worker
        self._end(number, replace(attempt, state="finished", ended_s=now), started_s)
        if task.stage in self._first_merges:  # the rows were counted when they were first written
            result = result._replace(rows=0, size_bytes=0)
        self._stages[attempt.stage].finished(attempt.task, result, times)

    def attempt_ended(
        self,
        number: int,
        state: Literal["failed", "cancelled"],
        now: float,
        *,
        is_lost: bool = False,
    ) -> None:
        """Only its first end counts."""
        if number in self._running:
            attempt = replace(self._attempts[number], state=state, ended_s=now, is_lost=is_lost)
            self._end(number, attempt, attempt.started_s)
            if state == "failed":
                self._stages[attempt.stage].failed(now - attempt.started_s)

    def _end(self, number: int, attempt: TaskAttempt, started_s: float) -> None:
        del self._running[number]
        self._attempts[number] = attempt
        self._timeline.add(replace(attempt, started_s=started_s))
        self._ended.append(number)
        while self._ended and len(self._attempts) > ATTEMPTS_KEPT:
            del self._attempts[self._ended.popleft()]

    def paused(self, stage: int, seconds: float) -> None:
        """A task waits so long for its retry."""
        self._stages[abs(stage)].failed(seconds)

    def sampled(self, stage: int, sample: KeySample) -> None:
        """Add keys of the rows that a stage has shuffled."""
        self._stages[abs(stage)].sampled(sample)

    def warn(self, text: str) -> None:
        """Record a warning, unless it is a repetition."""
        if text not in self._warnings:
            self._warnings[text] = None
            self.events.append(text)

    def worker_lost(self, text: str, last: WorkerProgress | None) -> None:
        """The first losses are named in the summary."""
        self.losses += 1
        self.events.append(text)
        self.lost += [last] if last else []
        if self.losses <= NAMED_MAX:
            self._warnings[text] = None

    @property
    def attempts(self) -> tuple[TaskAttempt, ...]:
        """The latest ones."""
        return tuple(self._attempts.values())

    def stages(self, now: float) -> tuple[StageProgress, ...]:
        """In the order of their numbers."""
        return tuple(self._stages[number].at(now) for number in sorted(self._stages))

    @property
    def timeline(self) -> tuple[TaskAttempt, ...]:
        """See ``Snapshot.timeline``."""
        return (*self._timeline.bars, *map(self._attempts.__getitem__, self._running))

    @property
    def notes(self) -> tuple[str, ...]:
        """The warnings, and the cost of lost workers."""
        workers = "a worker was" if self.losses == 1 else f"{self.losses:,} workers were"
        cost = f"{workers} lost; {self.retries:,} task{'s' * (self.retries != 1)} ran again"
        return (*self._warnings, *[cost] * bool(self.losses))
