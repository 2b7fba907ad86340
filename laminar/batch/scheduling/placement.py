"""Task placement: gives the waiting tasks of a job to workers that have a free slot.

The next task in the lineage's queue normally goes to the least busy worker. The exceptions:

- A task that needs a whole worker, or is suspected of crashing its workers, waits for an idle one.
- A merge waits for the worker that holds its inputs, and the tasks of a bundle stay together; see
  :mod:`.locality`.
- A task with side effects waits until its cancelled attempt has ended.
- A task that prefetches its input may queue on a busy worker.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic

from laminar.batch.scheduling.attempts import Attempts
from laminar.batch.scheduling.holders import Holders
from laminar.batch.scheduling.lineage import Lineage, Task
from laminar.batch.scheduling.locality import Assignments, Claims
from laminar.batch.scheduling.orders import H, Order
from laminar.batch.scheduling.retries import Retries
from laminar.batch.scheduling.stages import StageSpec
from laminar.batch.scheduling.workers import Worker, Workers


class Placement(Generic[H]):
    """Chooses a worker for each waiting task of one job, and starts an attempt there."""

    def __init__(
        self,
        lineage: Lineage[H],
        retries: Retries,
        workers: Workers[H],
        attempts: Attempts[H],
        holders: Holders[H],
        emit: Callable[[Order[H]], None],
    ) -> None:
        self.assignments = Assignments(lineage, self._fits_any_slot)
        self._lineage = lineage
        self._retries = retries
        self._workers = workers
        self._attempts = attempts
        self._holders = holders
        self._emit = emit
        self._claims_by_stage: dict[int, Claims] = {}
        self._has_given_up = False

    def add_stage(self, number: int, stage: StageSpec) -> None:
        """Register the bundles of a new stage, if it has any."""
        if stage.bundle_starts:
            self._claims_by_stage[number] = Claims(len(stage.tasks), stage.bundle_starts)

    def start_waiting(self, now: float) -> bool:
        """Start as many tasks as possible; return whether no task is left waiting for a slot.

        If a task is out of retries, emit ``GiveUp``, and start nothing more in this job.
        """
        if self._has_given_up:
            return False
        for holder in self.assignments.workers_among(self._workers.free):
            self._start_assigned(holder, now)

        postponed: list[Task[H]] = []
        while (task := self._next_task(now)) is not None:
            if task.stage.replaces_inputs and self._assign_to_holder(task, now):
                continue
            if give_up := self._retries.give_up_order(task.id):
                self._emit(give_up)
                self._has_given_up = True
                break
            if task.stage.is_exclusive and task in self._attempts.by_task:
                # A cancelled attempt has not ended yet. The task counts as running during this
                # loop, so that it does not block the tasks behind it in the queue.
                postponed.append(task)
                self._lineage.set_running(task, True)
            elif not self._start_on_best_worker(task, now):
                break
        for postponed_task in postponed:
            self._lineage.set_running(postponed_task, False)
        return task is None

    def _next_task(self, now: float) -> Task[H] | None:
        """The next task in the queue. If the queue is empty, free workers first steal merges."""
        if task := self._lineage.next_startable():
            return task
        while self._workers.free:
            group = self.assignments.take_backlog()
            if group is None:
                break
            worker = next(iter(self._workers.free))
            self.assignments.give(group, worker)
            self._start_assigned(worker, now)
        return self._lineage.next_startable()  # a stolen group may have returned to the queue

    def _start_on_best_worker(self, task: Task[H], now: float) -> bool:
        """Start ``task`` or another task of its stage; return False if no worker can take it."""
        alone = task.stage.runs_alone or self._retries.runs_alone(task.id)
        if alone:
            worker = self._workers.newest_idle()
        else:
            worker = self._workers.least_busy()
            if worker is None and self._may_queue(task):
                worker = self._workers.shortest_queue()
        if worker is None:
            return False
        task = self._prefer_claimed_task(task, worker)
        self._attempts.start(task, worker, now, alone=alone)
        self._lineage.set_running(task, True)
        return True

    def _may_queue(self, task: Task[H]) -> bool:
        """Whether ``task`` may wait on a busy worker, and download its input meanwhile.

        The last tasks of a stage may not, so that they go to whichever worker is free first.
        """
        return task.stage.prefetches and len(task.group.waiting) >= len(self._workers.by_name)

    def _fits_any_slot(self, task: Task[H]) -> bool:
        """Whether any free slot can start ``task``, without a further condition."""
        return not (
            task.stage.runs_alone
            or (task.stage.is_exclusive and task in self._attempts.by_task)
            or self._retries.runs_alone(task.id)
            or self._retries.give_up_order(task.id)
        )

    def _prefer_claimed_task(self, task: Task[H], worker: Worker[H]) -> Task[H]:
        """The task to start on ``worker`` in place of ``task``, to keep bundles together."""
        claims = self._claims_by_stage.get(task.id.stage)
        if claims is None:
            return task
        is_rerun = task.is_finished or self._retries.was_set_back(task.id)
        if is_rerun or task.size_bytes > task.stage.outsized_bytes:
            return task  # too urgent to wait for its bundle
        for index in claims.tasks_for(worker.name):
            claimed_task = self._lineage.tasks[task.id.stage][index]
            if claimed_task.is_startable and self._fits_any_slot(claimed_task):
                return claimed_task
        return task

    def _assign_to_holder(self, task: Task[H], now: float) -> bool:
        """Leave the group of ``task`` to the worker with its inputs; False if there is none."""
        holders = map(self._holders.holder_of, task.group.sources)
        worker = self.assignments.assign(task, holders)
        if worker is None:
            return False
        self._start_assigned(worker, now)
        return True

    def _start_assigned(self, worker: Worker[H], now: float) -> None:
        """Fill the free slots of ``worker`` with the tasks that wait for it."""
        while task := self.assignments.next_for(worker):
            if worker not in self._workers.free:
                break
            self._attempts.start(task, worker, now)
            self._lineage.set_running(task, True)
