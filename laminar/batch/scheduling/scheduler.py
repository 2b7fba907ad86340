"""``Scheduler``: takes the events of workers and attempts, and returns orders."""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from typing import Final, Generic

from laminar.batch.scheduling.attempts import Attempts
from laminar.batch.scheduling.durations import Durations, is_slow
from laminar.batch.scheduling.holders import Holders
from laminar.batch.scheduling.lineage import Lineage, Task
from laminar.batch.scheduling.locality import Assignments, Claims
from laminar.batch.scheduling.orders import Complete, Exclude, H, Order, Retire
from laminar.batch.scheduling.retries import Retries
from laminar.batch.scheduling.stages import Input, StageSpec
from laminar.batch.scheduling.workers import Worker, Workers

CHECK_INTERVAL_S: Final = 0.05
"""How often to look for slow attempts, and for outputs to move."""


class Scheduler(Generic[H]):
    """Runs one job after another on the same workers.

    Call :meth:`orders` after any events, and at least every ``CHECK_INTERVAL_S``. An event of a
    worker, attempt or output that is no longer known is ignored, so events may be late or repeated.
    """

    def __init__(self) -> None:
        self._orders: list[Order[H]] = []
        self._workers: Workers[H] = Workers()
        self._attempts = Attempts(self._workers, self._orders.append)
        self._holders = Holders(self._workers, self._orders.append)
        self._next_check = -math.inf
        self._begin_job()

    def _begin_job(self) -> None:
        self._lineage: Lineage[H] = Lineage()
        self._retries = Retries()
        self._claims: dict[int, Claims] = {}
        self._assignments = Assignments(self._lineage, self._is_ordinary)
        self._durations: dict[int, Durations] = {}
        self._incomplete: dict[int, None] = {}
        self._has_failed = False
        self._retry_at: dict[Task[H], float] = {}
        """Tasks that wait for a retry. They count as running, so their inputs stay."""

    # -- the job -----------------------------------------------------------------------------

    def add_stage(self, number: int, stage: StageSpec) -> None:
        """Its inputs must be held. It is held itself until :meth:`release`."""
        self._lineage.add(number, stage)
        self._incomplete[number] = None
        self._durations[number] = Durations([task.size_bytes for task in stage.tasks])
        if stage.bundle_starts:
            self._claims[number] = Claims(len(stage.tasks), stage.bundle_starts)

    def release(self, stage: int) -> None:
        """No further stage will read ``stage``."""
        self._lineage.release(stage)
        self._incomplete.pop(stage, None)

    def outputs(self, wanted: Input) -> list[H]:
        """The current outputs of these tasks, which must all have one."""
        tasks = self._lineage.tasks[wanted.stage]
        outputs = [it for index in wanted.tasks if (it := tasks[index].output) is not None]
        if len(outputs) < len(wanted.tasks):
            raise LookupError(f"stage {wanted.stage} lacks an output")
        return outputs

    def version(self, source: Input) -> int:
        """Changes whenever an output of ``source``, the input of some task, does."""
        return self._lineage.version(source)

    def end_job(self) -> None:
        """Cancel all attempts. The caller frees the outputs that have been reported so far."""
        for task in self._attempts.by_task:
            self._attempts.cancel(task)
        self._holders.clear()
        for worker in self._workers:
            worker.is_full = False
            self._workers.changed(worker)
        self._begin_job()

    # -- workers -----------------------------------------------------------------------------

    @property
    def usable_workers(self) -> int:
        """Without one, the job waits for an arrival. The deadline is the caller's."""
        return sum(worker.is_usable for worker in self._workers)

    def worker_arrived(self, name: str, slots: int) -> None:
        """It runs ``slots`` tasks at a time."""
        self._workers.add(name, slots)

    def worker_lost(self, name: str, reason: str, *, crashed: bool) -> None:
        """``crashed`` if the process died by itself, and not with its machine or by an order."""
        if worker := self._workers.by_name.get(name):
            for number in list(worker.attempts):
                self._fail(number, reason, crashed=crashed and number not in worker.flushing)
            self.outputs_lost(list(worker.outputs), reason)
            self._holders.forget_target(worker)
            self._assignments.withdraw(worker)
            self._workers.remove(worker)
            self._next_check = -math.inf

    def worker_draining(self, name: str) -> None:
        """Its machine goes soon: it takes no new task, and its outputs move to others."""
        if worker := self._workers.by_name.get(name):
            worker.is_draining, self._next_check = True, -math.inf
            self._workers.changed(worker)

    def worker_stalled(self, name: str, now: float) -> None:
        """It has been silent for too long: its tasks get second attempts, and it gets no more."""
        if worker := self._workers.by_name.get(name):
            self._pause(worker, now)

    # -- attempts and outputs ----------------------------------------------------------------

    def attempt_flushing(self, number: int) -> None:
        """It has computed its output, and waits for storage; its worker can start another task."""
        self._attempts.flush(number)

    def attempt_finished(self, number: int, output: H, digest: Hashable, now: float) -> None:
        """Outputs of one task may have equal digests only if they have the same rows."""
        if (attempt := self._attempts.end(number)) is None:
            return
        task, seconds = attempt.task, now - attempt.started_at
        self._holders.keep(task, output, attempt.worker)
        if attempt.is_cancelled:
            self._holders.drop(output)
            return
        for other in self._attempts.cancel(task):
            if is_slow(now - other.started_at, seconds):
                self._pause(other.worker, now)
        self._durations[task.id.stage].add(task.size_bytes, seconds)
        stale = self._lineage.finish(task, output, digest)
        for reader in stale:
            self._attempts.cancel(reader)
            if reader.output is not None:
                self._holders.drop(reader.output)
        self._lineage.reset(stale)
        self._retries.finished(task.id, self._lineage.finished)
        if task.stage.replaces_inputs and not (task.group.running or task.group.waiting):
            for source in task.group.sources:
                if source.output is not None and source.is_consumed:
                    self._drop(source.output)

    def attempt_failed(self, number: int, reason: str) -> bool:
        """It has ended without an output, and is repeated if need be.

        Returns False if it was cancelled: then its error is not the job's.
        """
        return self._fail(number, reason)

    def attempt_raised(self, number: int, retry_at: float) -> None:
        """The user's code has failed. The caller limits how often that may happen."""
        if (attempt := self._attempts.end(number)) and not attempt.is_cancelled:
            self._retry_at[attempt.task] = retry_at

    def disk_full(self, number: int, reason: str) -> None:
        """An attempt has failed for lack of space. Its worker frees some, or is excluded."""
        attempt = self._attempts.by_number.get(number)
        if attempt is None or not self._fail(number, reason):
            return
        worker = attempt.worker
        if number >= worker.evicted_before and not self._evict(worker) and not worker.is_full:
            worker.is_full, self._next_check = True, -math.inf
            self._workers.changed(worker)
            self._orders.append(Exclude(worker.name))

    def outputs_lost(self, outputs: Iterable[H], reason: str) -> None:
        """They cannot be read."""
        for output in outputs:
            if task := self._holders.tasks.get(output):
                self._retries.set_back(task.id, reason)
                self._drop(output)

    def copy_ended(self, number: int, copy: H | None) -> None:
        """``copy`` is None if it has failed."""
        if task := self._holders.end_copy(number, copy, self._attempts.next_number):
            self._lineage.set_output(task, copy)

    # -- decisions ---------------------------------------------------------------------------

    def orders(self, now: float) -> list[Order[H]]:
        """What to do about the events so far. Skip the orders for a worker that is gone."""
        while self._lineage.needless:
            task = self._lineage.needless.pop()
            if task.is_running and not task.is_needed:
                self._attempts.cancel(task)
                self._lineage.set_running(task, False)
        if is_due := now >= self._next_check:
            self._next_check = now + CHECK_INTERVAL_S
            self._readmit()
            self._end_pauses(now)
            self._workers.resume(now)
            self._assignments.withdraw_inactive()
            self._drain()
        self._holders.start_copies()
        if not self._has_failed and self._start_waiting(now) and is_due:
            self._start_second_attempts(now)
        for stage in [it for it in self._incomplete if self._lineage.is_complete(it)]:
            del self._incomplete[stage]
            every_task = Input(stage, range(len(self._lineage.tasks[stage])))
            self._orders.append(Complete(stage, tuple(self.outputs(every_task))))
        orders, self._orders[:] = self._orders.copy(), []
        return orders

    def _start_waiting(self, now: float) -> bool:
        """Returns whether no task is left that waits for a slot."""
        postponed: list[Task[H]] = []
        for worker in self._assignments.workers_among(self._workers.free):
            self._start_assigned(worker, now)
        while task := self._lineage.next_startable() or self._steal_assigned(now):
            if task.stage.replaces_inputs and self._assign(task, now):
                continue
            if refusal := self._retries.refusal(task.id):
                self._orders.append(refusal)
                self._has_failed = True
                break
            if task.stage.is_exclusive and task in self._attempts.by_task:
                postponed.append(task)  # until its cancelled attempt has ended
            else:
                alone = task.stage.runs_alone or self._retries.runs_alone(task.id)
                chosen = self._workers.newest_idle() if alone else self._workers.least_busy()
                if chosen is None and not alone and self._may_queue(task):
                    chosen = self._workers.shortest_queue()
                if chosen is None:
                    break
                task = self._claimed(task, chosen)
                self._attempts.start(task, chosen, now, alone=alone)
            self._lineage.set_running(task, True)
        for skipped in postponed:
            self._lineage.set_running(skipped, False)
        return task is None

    def _may_queue(self, task: Task[H]) -> bool:
        """The last tasks of a stage go to whichever worker is free first."""
        return task.stage.prefetches and len(task.group.waiting) >= len(self._workers.by_name)

    def _is_ordinary(self, task: Task[H]) -> bool:
        """Whether any free slot can start ``task``, without a further condition."""
        return not (
            task.stage.runs_alone
            or (task.stage.is_exclusive and task in self._attempts.by_task)
            or self._retries.runs_alone(task.id)
            or self._retries.refusal(task.id)
        )

    def _claimed(self, task: Task[H], worker: Worker[H]) -> Task[H]:
        """The task to start on ``worker`` in place of ``task``, to keep bundles together."""
        claims = self._claims.get(task.id.stage)
        is_urgent = task.is_finished or self._retries.was_set_back(task.id)  # a rerun
        if claims is None or is_urgent or task.size_bytes > task.stage.outsized_bytes:
            return task
        for index in claims.tasks_for(worker.name):
            claimed = self._lineage.tasks[task.id.stage][index]
            if claimed.is_startable and self._is_ordinary(claimed):
                return claimed
        return task

    def _assign(self, task: Task[H], now: float) -> bool:
        """Leave the group of ``task`` to the worker that has its inputs, if there is one."""
        worker = self._assignments.assign(task, map(self._holders.holder_of, task.group.sources))
        if worker is not None:
            self._start_assigned(worker, now)
        return worker is not None

    def _start_assigned(self, worker: Worker[H], now: float) -> None:
        while (task := self._assignments.next_for(worker)) and worker in self._workers.free:
            self._attempts.start(task, worker, now)
            self._lineage.set_running(task, True)

    def _steal_assigned(self, now: float) -> Task[H] | None:
        """Use idle slots for other workers' backlogs; returns a task that this has put back."""
        while self._workers.free and (group := self._assignments.take_backlog()):
            worker = next(iter(self._workers.free))
            self._assignments.give(group, worker)
            self._start_assigned(worker, now)
        return self._lineage.next_startable()

    def _start_second_attempts(self, now: float) -> None:
        for task, attempts in self._attempts.by_task.items():
            live = self._attempts.live(task)
            if len(live) != 1 or task.stage.is_exclusive or self._retries.runs_alone(task.id):
                continue
            if task in self._retry_at:
                continue
            expected_s = self._durations[task.id.stage].expected_s(task.size_bytes)
            if live[0].worker.paused_until is not None:
                expected_s = 0
            if task.has_inputs and is_slow(now - live[0].started_at, expected_s):
                alone = task.stage.runs_alone
                choose = self._workers.newest_idle if alone else self._workers.least_busy
                if worker := choose([attempt.worker for attempt in attempts]):
                    self._attempts.start(task, worker, now, alone=alone)

    def _end_pauses(self, now: float) -> None:
        for task in [task for task, retry_at in self._retry_at.items() if retry_at <= now]:
            del self._retry_at[task]
            self._lineage.set_running(task, bool(self._attempts.live(task)))

    def _drain(self) -> None:
        for worker in [worker for worker in self._workers if worker.is_draining]:
            if outputs := self._holders.unconsumed(worker):
                self._holders.move(outputs)
            elif not worker.attempts and self._attempts.have_ended_before(worker.moved_before):
                self._orders.append(Retire(worker.name))
                self.worker_lost(worker.name, f"{worker.name} was drained", crashed=False)

    def _readmit(self) -> None:
        """As a last resort, use the excluded workers whose outputs have been consumed since."""
        for worker in () if self.usable_workers else self._workers:
            if worker.is_full and self._evict(worker):
                worker.is_full = False
                self._workers.changed(worker)

    def _fail(self, number: int, reason: str, *, crashed: bool = False) -> bool:
        attempt = self._attempts.end(number)
        if attempt is None or attempt.is_cancelled:
            return False
        self._retries.set_back(attempt.task.id, reason, crashed=crashed)
        self._lineage.set_running(attempt.task, bool(self._attempts.live(attempt.task)))
        return True

    def _pause(self, worker: Worker[H], now: float) -> None:
        self._workers.pause(worker, now)
        self._next_check = -math.inf

    def _drop(self, output: H) -> None:
        self._lineage.set_output(self._holders.tasks[output], None)
        self._holders.drop(output)

    def _evict(self, worker: Worker[H]) -> bool:
        """Drop its consumed outputs; returns whether it had any."""
        consumed = [it for it in worker.outputs if self._holders.tasks[it].is_consumed]
        for output in consumed:
            self._drop(output)
            worker.evicted_before = self._attempts.next_number
        return bool(consumed)
