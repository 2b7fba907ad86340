"""Retry limits: decides when the failures of a task fail the job.

A *setback* is any loss of an attempt or an output. A *crash* is a setback in which the worker died
by itself while it ran the task. Lost machines alone never end a job that makes progress.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from laminar.batch.scheduling.orders import GiveUp
from laminar.batch.scheduling.stages import TaskId

CRASHES_MAX: Final = 4
"""A task fails the job when this many workers in a row have crashed while they ran it."""

CRASHES_SHARED: Final = 2
"""After this many crashes a task runs alone: with all the memory, and as the only suspect."""

SETBACKS_MAX: Final = 10
"""The job fails if one task has this many setbacks while the job makes no progress."""


@dataclass(slots=True)
class _TaskFailures:
    crashes: int = 0
    """The number of crashes since the task last finished."""
    setbacks: int = 0
    """The number of setbacks while the job's progress has stayed at ``job_progress``."""
    job_progress: int = 0
    last_reason: str = ""


class Retries:
    """Counts the failures of each task of one job."""

    def __init__(self) -> None:
        self._failures: dict[TaskId, _TaskFailures] = {}
        self._job_progress = 0
        """The high-water mark of the number of finished tasks; repeated work does not raise it."""

    def record_success(self, task: TaskId, finished_count: int) -> None:
        """Clear ``task`` of blame for crashes. The job now has ``finished_count`` tasks done."""
        self._job_progress = max(self._job_progress, finished_count)
        if failures := self._failures.get(task):
            failures.crashes = 0

    def record_setback(self, task: TaskId, reason: str, *, crashed: bool = False) -> None:
        """Record that ``task`` has lost an attempt or its output."""
        failures = self._failures.setdefault(task, _TaskFailures())
        if failures.job_progress != self._job_progress:
            failures.job_progress = self._job_progress
            failures.setbacks = 0
        failures.setbacks += 1
        if crashed:
            failures.crashes += 1
        failures.last_reason = reason

    def was_set_back(self, task: TaskId) -> bool:
        """Whether ``task`` has ever lost an attempt or its output."""
        return task in self._failures

    def runs_alone(self, task: TaskId) -> bool:
        """Whether ``task`` is suspected of crashing its workers, and must not share one."""
        return task in self._failures and self._failures[task].crashes >= CRASHES_SHARED

    def give_up_order(self, task: TaskId) -> GiveUp | None:
        """The order that fails the job if ``task`` is out of retries; None if it may run."""
        failures = self._failures.get(task)
        if failures is None:
            return None
        if failures.crashes >= CRASHES_MAX:
            return GiveUp(task, failures.crashes, kills_workers=True, reason=failures.last_reason)
        if failures.setbacks >= SETBACKS_MAX and failures.job_progress == self._job_progress:
            return GiveUp(task, failures.setbacks, kills_workers=False, reason=failures.last_reason)
        return None
