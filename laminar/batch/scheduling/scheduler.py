"""``Scheduler``: a state machine that takes the events of workers and attempts, and returns orders.

The caller does all I/O. A job of one task runs like this::

    scheduler.worker_arrived("w1", slots=4)
    scheduler.add_stage(0, StageSpec([TaskSpec(size_bytes=100)]))
    scheduler.orders(now)    # [Run(attempt=0, worker="w1", task=TaskId(0, 0))]
    scheduler.attempt_finished(0, output, digest, now)
    scheduler.orders(now)    # [Complete(stage=0, outputs=(output,))]
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from typing import Final, Generic

from laminar.batch.scheduling.attempts import Attempts
from laminar.batch.scheduling.durations import Durations, is_slow
from laminar.batch.scheduling.holders import Holders
from laminar.batch.scheduling.lineage import Group, Lineage, Task
from laminar.batch.scheduling.orders import Complete, Exclude, H, Order, Retire
from laminar.batch.scheduling.placement import Placement
from laminar.batch.scheduling.retries import Retries
from laminar.batch.scheduling.stages import Input, StageSpec
from laminar.batch.scheduling.workers import Worker, Workers

CHECK_INTERVAL_S: Final = 0.05
"""How often to look for slow attempts, and for outputs to move."""

_IMMEDIATELY: Final = -math.inf


class Scheduler(Generic[H]):
    """Schedules one job after another on the same workers.

    Call :meth:`orders` after any events, and at least every ``CHECK_INTERVAL_S``. An event of a
    worker, attempt or output that is no longer known is ignored, so events may be late or repeated.
    """

    def __init__(self) -> None:
        self._orders: list[Order[H]] = []
        self._workers: Workers[H] = Workers()
        self._attempts = Attempts(self._workers, self._orders.append)
        self._holders = Holders(self._workers, self._orders.append)
        self._next_check_at = _IMMEDIATELY
        self._reset_job_state()

    def _reset_job_state(self) -> None:
        self._lineage: Lineage[H] = Lineage()
        self._retries = Retries()
        self._placement = Placement(
            self._lineage,
            self._retries,
            self._workers,
            self._attempts,
            self._holders,
            self._orders.append,
        )
        self._durations_by_stage: dict[int, Durations] = {}
        self._incomplete_stages: dict[int, None] = {}
        self._retry_at: dict[Task[H], float] = {}
        """When each task's backoff ends. Until then it counts as running, so its inputs stay."""

    # -- the job -----------------------------------------------------------------------------

    def add_stage(self, number: int, stage: StageSpec) -> None:
        """Add a stage, and hold it until :meth:`release`. The stages that it reads must be held."""
        self._lineage.add(number, stage)
        self._incomplete_stages[number] = None
        self._durations_by_stage[number] = Durations([task.size_bytes for task in stage.tasks])
        self._placement.add_stage(number, stage)

    def release(self, stage: int) -> None:
        """Declare that no stage added from now on will read ``stage``."""
        self._lineage.release(stage)
        self._incomplete_stages.pop(stage, None)

    def outputs(self, source: Input) -> list[H]:
        """The current outputs of the tasks in ``source``; ``LookupError`` if one is missing."""
        tasks = self._lineage.tasks[source.stage]
        outputs = [output for index in source.tasks if (output := tasks[index].output) is not None]
        if len(outputs) < len(source.tasks):
            raise LookupError(f"stage {source.stage} lacks an output")
        return outputs

    def version(self, source: Input) -> int:
        """A number that changes with any output of ``source``, which must be some task's input."""
        return self._lineage.version(source)

    def end_job(self) -> None:
        """Cancel all attempts. The caller frees the outputs that have been reported so far."""
        for task in self._attempts.by_task:
            self._attempts.cancel(task)
        self._holders.clear()
        for worker in self._workers:
            worker.is_full = False
            self._workers.refresh(worker)
        self._reset_job_state()

    # -- events of workers -------------------------------------------------------------------

    @property
    def usable_workers(self) -> int:
        """The number of workers that can hold new outputs.

        At zero, the job waits for a worker to arrive. The caller decides for how long.
        """
        return sum(worker.is_usable for worker in self._workers)

    def worker_arrived(self, name: str, slots: int) -> None:
        """Add a worker that runs ``slots`` tasks at a time."""
        self._workers.add(name, slots)

    def worker_lost(self, name: str, reason: str, *, crashed: bool) -> None:
        """Remove a worker: its attempts fail, and its outputs are lost.

        ``crashed`` means that the process died by itself, not with its machine or by an order.
        """
        worker = self._workers.by_name.get(name)
        if worker is None:
            return
        for number in list(worker.attempts):
            may_have_caused_crash = crashed and number not in worker.flushing
            self.attempt_failed(number, reason, crashed=may_have_caused_crash)
        self.outputs_lost(list(worker.outputs), reason)
        self._holders.requeue_copies_to(worker)
        self._placement.assignments.withdraw(worker)
        self._workers.remove(worker)
        self._next_check_at = _IMMEDIATELY

    def worker_draining(self, name: str) -> None:
        """Drain a worker whose machine goes soon: it gets no new task, and its outputs move."""
        if worker := self._workers.by_name.get(name):
            worker.is_draining = True
            self._workers.refresh(worker)
            self._next_check_at = _IMMEDIATELY

    def worker_stalled(self, name: str, now: float) -> None:
        """Pause an unresponsive worker: it gets no new task, and its tasks get second attempts."""
        if worker := self._workers.by_name.get(name):
            self._pause(worker, now)

    # -- events of attempts and outputs ------------------------------------------------------

    def attempt_flushing(self, number: int) -> None:
        """Free the slot of an attempt that has computed its output and only waits for storage."""
        self._attempts.mark_flushing(number)

    def attempt_finished(self, number: int, output: H, digest: Hashable, now: float) -> None:
        """Keep the output of an attempt, or drop it if the attempt was cancelled.

        Two outputs of one task may have equal digests only if they have the same rows.
        """
        attempt = self._attempts.end(number)
        if attempt is None:
            return
        task = attempt.task
        self._holders.add(task, output, attempt.worker)
        if attempt.is_cancelled:
            self._holders.drop(output)
            return

        elapsed_s = now - attempt.started_at
        for losing_attempt in self._attempts.cancel(task):
            if is_slow(now - losing_attempt.started_at, elapsed_s):
                self._pause(losing_attempt.worker, now)
        self._durations_by_stage[task.id.stage].add(task.size_bytes, elapsed_s)

        if stale_readers := self._lineage.finish(task, output, digest):
            self._invalidate(stale_readers)
        self._retries.record_success(task.id, self._lineage.finished_count)
        if task.stage.replaces_inputs:
            self._drop_replaced_inputs(task.group)

    def attempt_failed(self, number: int, reason: str, *, crashed: bool = False) -> bool:
        """End an attempt without an output. The task runs again if it is still needed.

        Returns False if the attempt was cancelled, so that its error must not fail the job.
        """
        attempt = self._attempts.end(number)
        if attempt is None or attempt.is_cancelled:
            return False
        self._retries.record_setback(attempt.task.id, reason, crashed=crashed)
        has_other_attempt = bool(self._attempts.live(attempt.task))
        self._lineage.set_running(attempt.task, has_other_attempt)
        return True

    def attempt_raised(self, number: int, retry_at: float) -> None:
        """End an attempt in which the user's code has failed, and retry at time ``retry_at``.

        The caller limits the number of such retries.
        """
        attempt = self._attempts.end(number)
        if attempt is not None and not attempt.is_cancelled:
            self._retry_at[attempt.task] = retry_at

    def disk_full(self, number: int, reason: str) -> None:
        """End an attempt that ran out of disk space. The worker frees some, or is excluded."""
        attempt = self._attempts.by_number.get(number)
        if attempt is None or not self.attempt_failed(number, reason):
            return
        worker = attempt.worker
        if number < worker.evicted_before:
            return  # space has been freed since the attempt started
        has_freed_space = self._evict_consumed(worker)
        if not has_freed_space and not worker.is_full:
            worker.is_full = True
            self._workers.refresh(worker)
            self._next_check_at = _IMMEDIATELY
            self._orders.append(Exclude(worker.name))

    def outputs_lost(self, outputs: Iterable[H], reason: str) -> None:
        """Drop outputs that cannot be read. Each is computed again only if it is needed."""
        for output in outputs:
            if task := self._holders.producers.get(output):
                self._retries.record_setback(task.id, reason)
                self._drop(output)

    def copy_ended(self, number: int, copy: H | None) -> None:
        """Take the result of a ``Copy`` order: the new output, or None after a failure."""
        if task := self._holders.end_copy(number, copy, self._attempts.next_number):
            self._lineage.set_output(task, copy)

    # -- decisions ---------------------------------------------------------------------------

    def orders(self, now: float) -> list[Order[H]]:
        """Decide what to do about the events so far.

        The caller must skip the orders for a worker that is gone.
        """
        if self._lineage.unneeded_tasks:
            self._cancel_unneeded_tasks()
        is_check_due = now >= self._next_check_at
        if is_check_due:
            self._next_check_at = now + CHECK_INTERVAL_S
            self._readmit_excluded_workers()
            self._end_backoffs(now)
            self._workers.end_pauses(now)
            self._placement.assignments.withdraw_inactive()
            self._drain_workers()
        self._holders.start_copies()
        has_started_all = self._placement.start_waiting(now)
        if has_started_all and is_check_due:
            self._start_second_attempts(now)
        self._report_complete_stages()
        orders = self._orders.copy()
        self._orders.clear()  # in place, because the scheduler's parts append to this list
        return orders

    def _cancel_unneeded_tasks(self) -> None:
        while self._lineage.unneeded_tasks:
            task = self._lineage.unneeded_tasks.pop()
            if task.is_running and not task.is_needed:
                self._attempts.cancel(task)
                self._lineage.set_running(task, False)

    def _readmit_excluded_workers(self) -> None:
        """As a last resort, use the excluded workers whose outputs have been consumed since."""
        if self.usable_workers:
            return
        for worker in self._workers:
            if worker.is_full and self._evict_consumed(worker):
                worker.is_full = False
                self._workers.refresh(worker)

    def _end_backoffs(self, now: float) -> None:
        due_tasks = [task for task, retry_at in self._retry_at.items() if retry_at <= now]
        for task in due_tasks:
            del self._retry_at[task]
            self._lineage.set_running(task, bool(self._attempts.live(task)))

    def _drain_workers(self) -> None:
        """Move outputs off the draining workers, and retire each once no attempt can need it."""
        draining_workers = [worker for worker in self._workers if worker.is_draining]
        for worker in draining_workers:
            if outputs := self._holders.unconsumed_outputs(worker):
                self._holders.queue_copies(outputs)
            elif not worker.attempts and self._attempts.have_ended_before(worker.moved_before):
                self._orders.append(Retire(worker.name))
                self.worker_lost(worker.name, f"{worker.name} was drained", crashed=False)

    def _start_second_attempts(self, now: float) -> None:
        """Speculative execution: start each straggler again on another worker."""
        for task, attempts in self._attempts.by_task.items():
            if not self._needs_second_attempt(task, now):
                continue
            current_workers = [attempt.worker for attempt in attempts]
            if task.stage.runs_alone:
                worker = self._workers.newest_idle(other_than=current_workers)
            else:
                worker = self._workers.least_busy(other_than=current_workers)
            if worker is not None:
                self._attempts.start(task, worker, now, alone=task.stage.runs_alone)

    def _needs_second_attempt(self, task: Task[H], now: float) -> bool:
        live_attempts = self._attempts.live(task)
        if len(live_attempts) != 1 or task.stage.is_exclusive:
            return False
        if self._retries.runs_alone(task.id) or task in self._retry_at:
            return False
        [attempt] = live_attempts
        expected_s = self._durations_by_stage[task.id.stage].expected_s(task.size_bytes)
        if attempt.worker.paused_until is not None:
            expected_s = 0  # the worker is already known to be slow
        return task.group.has_inputs and is_slow(now - attempt.started_at, expected_s)

    def _report_complete_stages(self) -> None:
        for stage in list(self._incomplete_stages):
            if self._lineage.is_complete(stage):
                del self._incomplete_stages[stage]
                all_tasks = Input(stage, range(len(self._lineage.tasks[stage])))
                self._orders.append(Complete(stage, tuple(self.outputs(all_tasks))))

    # -- changes of state --------------------------------------------------------------------

    def _invalidate(self, stale_readers: list[Task[H]]) -> None:
        """Discard the work of tasks that depend on an output whose rerun gave other rows."""
        for reader in stale_readers:
            self._attempts.cancel(reader)
            if reader.output is not None:
                self._holders.drop(reader.output)
        self._lineage.reset(stale_readers)

    def _pause(self, worker: Worker[H], now: float) -> None:
        self._workers.pause(worker, now)
        self._next_check_at = _IMMEDIATELY

    def _drop(self, output: H) -> None:
        self._lineage.set_output(self._holders.producers[output], None)
        self._holders.drop(output)

    def _drop_replaced_inputs(self, group: Group[H]) -> None:
        """Free the inputs of a group of merges or sorts, once its last task has finished."""
        if group.running_count or group.waiting:
            return
        for source in group.sources:
            if source.output is not None and source.is_consumed:
                self._drop(source.output)

    def _evict_consumed(self, worker: Worker[H]) -> bool:
        """Drop the consumed outputs of ``worker``; return whether it had any."""
        producers = self._holders.producers
        consumed_outputs = [output for output in worker.outputs if producers[output].is_consumed]
        if not consumed_outputs:
            return False
        for output in consumed_outputs:
            self._drop(output)
        worker.evicted_before = self._attempts.next_number
        return True
