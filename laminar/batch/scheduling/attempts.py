"""The attempts that occupy the workers' slots."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic

from laminar.batch.scheduling.lineage import Task
from laminar.batch.scheduling.orders import Cancel, H, Order, Run
from laminar.batch.scheduling.workers import Worker, Workers


@dataclass(slots=True, eq=False)
class Attempt(Generic[H]):
    """It is *live* until it ends or is cancelled."""

    number: int
    task: Task[H]
    worker: Worker[H]
    started_at: float
    is_cancelled: bool = False


class Attempts(Generic[H]):
    """Cancelled attempts can outlast their job."""

    def __init__(self, workers: Workers[H], emit: Callable[[Order[H]], None]) -> None:
        self.by_number: dict[int, Attempt[H]] = {}
        """The oldest is the first."""
        self.by_task: dict[Task[H], list[Attempt[H]]] = {}
        self.next_number = 0
        self._workers, self._emit = workers, emit

    def live(self, task: Task[H]) -> list[Attempt[H]]:
        """Those whose output would be kept."""
        return [attempt for attempt in self.by_task.get(task, ()) if not attempt.is_cancelled]

    def have_ended_before(self, number: int) -> bool:
        """Whether none with a lower number is left."""
        return next(iter(self.by_number), number) >= number

    def start(self, task: Task[H], worker: Worker[H], now: float, *, alone: bool = False) -> None:
        """``worker`` has a free slot, or only free ones if it is to run ``alone``."""
        attempt = Attempt(self.next_number, task, worker, now)
        self.next_number += 1
        self.by_number[attempt.number] = attempt
        self.by_task.setdefault(task, []).append(attempt)
        worker.attempts[attempt.number] = None
        worker.reserved_by = attempt.number if alone else None
        self._workers.changed(worker)
        self._emit(Run(attempt.number, worker.name, task.id))

    def flush(self, number: int) -> None:
        """It needs its slot no longer."""
        if attempt := self.by_number.get(number):
            attempt.worker.flushing.add(number)
            self._workers.changed(attempt.worker)

    def cancel(self, task: Task[H]) -> list[Attempt[H]]:
        """Returns those that were live."""
        attempts = self.live(task)
        for attempt in attempts:
            attempt.is_cancelled = True
            self._emit(Cancel(attempt.number, attempt.worker.name))
        return attempts

    def end(self, number: int) -> Attempt[H] | None:
        """Free its slot; None if it has ended before."""
        if attempt := self.by_number.pop(number, None):
            del attempt.worker.attempts[number]
            attempt.worker.flushing.discard(number)
            if attempt.worker.reserved_by == number:
                attempt.worker.reserved_by = None
            self._workers.changed(attempt.worker)
            self.by_task[attempt.task].remove(attempt)
            if not self.by_task[attempt.task]:
                del self.by_task[attempt.task]
        return attempt
