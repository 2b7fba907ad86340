"""Tracks the attempts that occupy the workers' slots, and emits ``Run`` and ``Cancel`` orders."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic

from laminar.batch.scheduling.lineage import Task
from laminar.batch.scheduling.orders import Cancel, H, Order, Run
from laminar.batch.scheduling.workers import Worker, Workers


@dataclass(slots=True, eq=False)
class Attempt(Generic[H]):
    """One run of a task on a worker. An attempt is *live* until it ends or is cancelled."""

    number: int
    task: Task[H]
    worker: Worker[H]
    started_at: float
    is_cancelled: bool = False


class Attempts(Generic[H]):
    """All attempts that have not ended, including cancelled attempts of earlier jobs."""

    def __init__(self, workers: Workers[H], emit: Callable[[Order[H]], None]) -> None:
        self.by_number: dict[int, Attempt[H]] = {}
        """The attempts in the order of their numbers, so the oldest is first."""
        self.by_task: dict[Task[H], list[Attempt[H]]] = {}
        self.next_number = 0
        self._workers = workers
        self._emit = emit

    def live(self, task: Task[H]) -> list[Attempt[H]]:
        """The attempts of ``task`` that are not cancelled, so that their output would be kept."""
        return [attempt for attempt in self.by_task.get(task, ()) if not attempt.is_cancelled]

    def have_ended_before(self, number: int) -> bool:
        """Whether all attempts with a lower number than ``number`` have ended."""
        oldest_number = next(iter(self.by_number), None)
        return oldest_number is None or oldest_number >= number

    def start(self, task: Task[H], worker: Worker[H], now: float, *, alone: bool = False) -> None:
        """Order ``worker`` to run ``task``. With ``alone``, the attempt reserves an idle worker."""
        attempt = Attempt(self.next_number, task, worker, now)
        self.next_number += 1
        self.by_number[attempt.number] = attempt
        self.by_task.setdefault(task, []).append(attempt)
        worker.attempts[attempt.number] = None
        worker.reserved_by = attempt.number if alone else None
        self._workers.refresh(worker)
        self._emit(Run(attempt.number, worker.name, task.id))

    def mark_flushing(self, number: int) -> None:
        """Free the slot of an attempt that only waits for storage."""
        if attempt := self.by_number.get(number):
            attempt.worker.flushing.add(number)
            self._workers.refresh(attempt.worker)

    def cancel(self, task: Task[H]) -> list[Attempt[H]]:
        """Cancel and return the live attempts of ``task``."""
        attempts = self.live(task)
        for attempt in attempts:
            attempt.is_cancelled = True
            self._emit(Cancel(attempt.number, attempt.worker.name))
        return attempts

    def end(self, number: int) -> Attempt[H] | None:
        """Remove and return an attempt, which frees its slot; None if it has ended before."""
        attempt = self.by_number.pop(number, None)
        if attempt is None:
            return None
        worker = attempt.worker
        del worker.attempts[number]
        worker.flushing.discard(number)
        if worker.reserved_by == number:
            worker.reserved_by = None
        self._workers.refresh(worker)

        task_attempts = self.by_task[attempt.task]
        task_attempts.remove(attempt)
        if not task_attempts:
            del self.by_task[attempt.task]
        return attempt
