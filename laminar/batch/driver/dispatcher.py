"""Translates between the pure scheduler and the worker processes.

::

    worker ── message (Finished) ──▶ receive()  ── event (attempt_finished) ──▶ scheduler
    worker ◀── command (RunTask) ─── dispatch() ◀───────── order (Run) ──────── scheduler

On the way, the dispatcher reports progress, complete stages and errors to the current job.
"""

from __future__ import annotations

import math
import os
from dataclasses import replace
from typing import Final

import anyio

from laminar.batch import protocol
from laminar.batch.driver.call_policy import RunningCall
from laminar.batch.driver.job import Job
from laminar.batch.driver.members import Member, Members
from laminar.batch.driver.task_inputs import TaskInputs
from laminar.batch.protocol import Calling, CallsFinished, Failed, FromWorker, Output
from laminar.batch.scheduling import orders
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.batch.scheduling.stages import TaskId
from laminar.errors import NAMED_MAX, FunctionError
from laminar.hosting.supervisor import WorkerSupervisor
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.support.redaction import without_secrets

LEFTOVER_MAX_S: Final = 10.0
"""A worker is killed if an attempt has not stopped this long after its job has ended."""


class Dispatcher:
    """Connects a pool's workers, its scheduler and its current job. No method waits."""

    def __init__(self, members: Members, supervisor: WorkerSupervisor, threads: int) -> None:
        self.scheduler: Scheduler[Output] = Scheduler()
        self.job: Job | None = None
        self._members = members
        self._supervisor = supervisor
        self._threads = threads
        self._draining: set[Member] = set()
        """The workers that have received SIGTERM and still have work to hand over."""

        self._working_directory = ""
        self._reset_job_state()

    def _reset_job_state(self) -> None:
        self._outputs_by_handle: dict[ShuffleOutput, Output] = {}
        self._copy_originals: dict[int, Output] = {}
        """The output that each running copy duplicates, by the number of the copy."""
        self._inputs = TaskInputs(self.scheduler)
        self._disk_failure: Failed | None = None
        """The latest failure for lack of disk space."""
        self._excluded_names: dict[str, None] = {}
        """The workers that were excluded for a full disk, as an ordered set."""

    # -- jobs --------------------------------------------------------------------------------

    def begin_job(self, job: Job) -> None:
        """Make ``job`` the current job. A worker learns of the job with its first task."""
        self._working_directory = os.getcwd()
        self.job = job
        for member in self._members:
            member.progress = None

    def end_job(self) -> None:
        """Cancel the attempts of the current job, and free its outputs."""
        self.scheduler.end_job()
        self.dispatch()
        for member in self._members:
            member.limit_attempts(anyio.current_time() + LEFTOVER_MAX_S)
            if self.job and member.job == self.job.number:
                for attempt in self.job.flushing.intersection(member.attempts):
                    member.send(protocol.CancelTask(attempt))
                member.send(protocol.EndJob())
        self.job = None
        self._reset_job_state()

    # -- messages of workers -----------------------------------------------------------------

    def receive(self, member: Member, message: FromWorker) -> None:
        """Handle a message of a worker, and carry out the orders that follow from it.

        Raises :class:`~laminar.errors.WorkerError` if a link between workers stays down.
        """
        job = self.job
        match message:  # the cases that return cannot change the schedule
            case protocol.Report():
                member.update_progress(message)
                return
            case protocol.FilePiece() if job and job.number == message.job:
                job.append_to_result(message)
                return
            case protocol.Notice() if job and job.number == message.job:
                job.warn(message.text)
            case protocol.Ready(address):
                self._members.mark_ready(member, address)
                self.scheduler.worker_arrived(member.node, self._threads)
            case protocol.Draining():
                self._draining.add(member)
                self.scheduler.worker_draining(member.node)
            case protocol.LinkFailure(peer, reason, lost) if peer in self._members.by_node:
                target = self._members.by_node[peer].worker
                self._supervisor.link_failed(member.worker, target, reason, lost=lost)
            case protocol.Flushing(attempt) if job:
                self.scheduler.attempt_flushing(attempt)
                job.flushing.add(attempt)
            case protocol.Calling() | protocol.CallsFinished() | protocol.Retrying():
                self._handle_call_report(member, message)
                return
            case protocol.Finished():
                self._handle_finished(member, message)
            case protocol.Failed():
                self._handle_failed(member, message)
            case protocol.Copied():
                self._handle_copied(message)
        self.dispatch()

    def _handle_finished(self, member: Member, report: protocol.Finished) -> None:
        job = self.job
        output = report.output
        self._end_attempt(member, report.attempt)
        task = self._task_of(report.attempt)
        if job and task:
            self._register_output(output)
            job.task_finished(task, report)
            spec = job.stages[task.stage].spec
            if spec.replaces_inputs:
                self._inputs.forget(spec.tasks[task.task].inputs)
        self.scheduler.attempt_finished(report.attempt, output, output.digest, anyio.current_time())

    def _handle_failed(self, member: Member, failure: Failed) -> None:
        """Fail the job, unless the cause is a full disk, a lost input or a call with retries."""
        job = self.job
        attempt = failure.attempt
        self._end_attempt(member, attempt)
        task = self._task_of(attempt)
        if job is None or task is None:
            self.scheduler.attempt_failed(attempt, failure.message)
            return
        job.progress.attempt_ended(attempt, "failed", job.seconds)
        reason = f"{member.name} failed: {failure.message}"
        if failure.is_disk_full:
            self._disk_failure = failure
            self.scheduler.disk_full(attempt, reason)
        elif failure.lost:
            self.scheduler.attempt_failed(attempt, reason)
            outputs = self._outputs_by_handle
            lost_outputs = (outputs[handle] for handle in failure.lost if handle in outputs)
            self.scheduler.outputs_lost(lost_outputs, reason)
        elif failure.raised_by is not None:
            backoff_s = job.call_failed(task, failure.raised_by, failure.error()) or 0.0
            self.scheduler.attempt_raised(attempt, anyio.current_time() + backoff_s)
        else:
            was_live = self.scheduler.attempt_failed(attempt, reason)
            if was_live:
                job.fail(failure.error())

    def _handle_copied(self, report: protocol.Copied) -> None:
        # A copy from an earlier job has no original, but the scheduler still has to drop it.
        original = self._copy_originals.pop(report.copy, Output())
        copy = None
        if report.output:
            copy = replace(original, handle=report.output)
            self._register_output(copy)
        self.scheduler.copy_ended(report.copy, copy)

    def _task_of(self, attempt: int) -> TaskId | None:
        """The task of ``attempt``, or None unless that is a live attempt of the current job."""
        if self.job is None:
            return None
        return self.job.progress.task_of(attempt)

    def _end_attempt(self, member: Member, attempt: int) -> None:
        member.attempts.pop(attempt, None)
        if self.job:
            self.job.attempt_ended(attempt)

    def _register_output(self, output: Output) -> None:
        """Index ``output`` by its handle, which is how a worker names an input that is lost."""
        if output.handle is not None and self.job is not None:
            self._outputs_by_handle[output.handle] = output

    # -- calls of the user's functions -------------------------------------------------------

    def _handle_call_report(
        self, member: Member, message: Calling | CallsFinished | protocol.Retrying
    ) -> None:
        job = self.job
        task = self._task_of(message.attempt)
        match message:
            case CallsFinished() if job and task:
                job.calls_finished(task, message.results)
            case protocol.Retrying() if job and task:
                job.progress.retries += 1
                job.announce_retry(task, message.failures, message.backoff_s, message.error)
            case Calling(attempt, None):  # the call has returned
                member.calls.pop(attempt, None)
            case Calling(attempt, RunningCall() as call, rss_bytes):
                member.calls[attempt] = (call, anyio.current_time())
                if job and task and job.stages[task.stage].function:
                    location = _call_location(member, call)
                    for warning in job.call_policy.warnings(task, call, rss_bytes):
                        job.announce(f"{job.call_name(task, call)} {warning}{location}")

    def end_hung_calls(self) -> None:
        """Kill each worker with a call that has timed out, because a thread cannot be stopped."""
        job = self.job
        now = anyio.current_time()
        for member in self._members:
            for attempt, (call, reported_at) in list(member.calls.items()):
                if job is None or attempt not in member.attempts:
                    del member.calls[attempt]
                    continue
                is_being_killed = attempt in member.retry_at
                if not is_being_killed and job.call_policy.has_timed_out(call, now - reported_at):
                    backoff_s = self._report_timeout(job, member, attempt, call)
                    member.retry_at[attempt] = now + backoff_s
                    member.worker.process.kill("was stopped to end a call that had timed out")

    def _report_timeout(self, job: Job, member: Member, attempt: int, call: RunningCall) -> float:
        """Count a timeout as a failure of the call; return the seconds until a retry, or 0."""
        task = job.progress.task_of(attempt)
        if task is None:  # another attempt has won
            return 0.0
        problem = f"timed out after {job.call_policy.timeout_s:g} s (task_timeout_s)"
        location = _call_location(member, call)
        error = FunctionError(f"{job.call_name(task, call)} {problem}{location}")
        backoff_s = job.call_failed(task, call, error)
        if backoff_s is None:
            job.progress.attempt_ended(attempt, "failed", job.seconds)
            return 0.0
        return backoff_s

    # -- lost and unresponsive workers -------------------------------------------------------

    def worker_lost(self, member: Member, reason: str) -> None:
        """Remove a worker whose process has exited, and reschedule its work."""
        self._members.remove(member)
        self._draining.discard(member)
        for attempt, retry_at in member.retry_at.items():
            self.scheduler.attempt_raised(attempt, retry_at)
        self.scheduler.worker_lost(member.node, reason, crashed=member.worker.process.has_crashed)
        if self.job:
            self._report_loss(self.job, member, reason)
        member.progress = None
        self.dispatch()

    def _report_loss(self, job: Job, member: Member, reason: str) -> None:
        interrupted_tasks = self._live_tasks_on(member)
        for attempt in member.attempts:
            has_timed_out = attempt in member.retry_at
            job.progress.attempt_ended(attempt, "failed", job.seconds, is_lost=not has_timed_out)
            job.attempt_ended(attempt)
        if member.is_retired:
            job.warn(f"{member.name} received SIGTERM, and has handed over its work")
            return
        if interrupted_tasks:
            reason += f" (while {job.activity(interrupted_tasks[-1])})"
        text = without_secrets(f"{reason}; starting a replacement")
        job.progress.worker_lost(text, member.progress)

    def worker_stalled(self, member: Member) -> None:
        """Pause an unresponsive worker, so that its tasks get second attempts."""
        if self.job is None:
            return
        stages = (self.job.stages[task.stage] for task in self._live_tasks_on(member))
        # A function with side effects may merely hold the GIL, and gets no second attempt.
        if not any(stage.spec.is_exclusive for stage in stages):
            self.scheduler.worker_stalled(member.node, anyio.current_time())

    def _live_tasks_on(self, member: Member) -> list[TaskId]:
        tasks = map(self._task_of, member.attempts)
        return [task for task in tasks if task is not None]

    # -- orders of the scheduler -------------------------------------------------------------

    def dispatch(self) -> None:
        """Ask the scheduler for its orders, and carry them out."""
        job = self.job
        if job and job.failure is not None and job.stages:
            self.scheduler.end_job()  # start nothing more
        for order in self.scheduler.orders(anyio.current_time()):
            if isinstance(order, orders.Complete):
                if job:
                    for task in job.stages[order.stage].spec.tasks:
                        self._inputs.forget(task.inputs)
                    job.stage_completed(order)
            elif isinstance(order, orders.GiveUp):
                if job:
                    job.give_up(order)
            elif order.worker in self._members.by_node:
                self._send_order(self._members.by_node[order.worker], order, job)

        if self._draining and self._is_stuck():
            # A replacement needs the place of one of the draining workers.
            process = self._draining.pop().worker.process
            process.kill("received SIGTERM, and no other worker could take its outputs")
        elif job and self._disk_failure and self._excluded_names and self._is_stuck():
            names = ", ".join(list(self._excluded_names)[:NAMED_MAX])
            job.fail(self._disk_failure.error(f" (no worker has room left: {names})"))

    def _is_stuck(self) -> bool:
        """Whether no worker runs a task, is starting, or can take a task."""
        is_busy = any(member.attempts or member.is_starting for member in self._members)
        return not is_busy and not self.scheduler.usable_workers

    def _send_order(self, member: Member, order: orders.Order[Output], job: Job | None) -> None:
        match order:
            case orders.Run() if job:
                self._run(member, order, job)
            case orders.Cancel(attempt) if job and job.failure and attempt in job.flushing:
                pass  # a resumed job can use the result, so the attempt has until the job's end
            case orders.Cancel(attempt):
                member.send(protocol.CancelTask(attempt))
                if job:
                    job.progress.attempt_ended(attempt, "cancelled", job.seconds)
            case orders.Copy(number, _, output) if job and output.handle:
                self._send_job_once(member, job)
                self._copy_originals[number] = output
                member.send(protocol.CopyOutput(number, output.handle))
            case orders.Drop(_, output) if output.handle:
                self._outputs_by_handle.pop(output.handle, None)
                member.send(protocol.DropOutput(output.handle._without_partitions()))
            case orders.Exclude() if job and self._disk_failure:
                self._excluded_names[member.name] = None
                job.warn(f"{member.name} gets no more tasks: {self._disk_failure.message}")
            case orders.Retire():
                member.is_retired = True
                self._draining.discard(member)
                member.send(protocol.EXIT_COMMAND)

    def _send_job_once(self, member: Member, job: Job) -> None:
        if member.job != job.number:
            member.begin_job(job.number)
            settings = job.request.settings
            member.send(protocol.BeginJob(job.number, settings, self._working_directory))

    def _run(self, member: Member, order: orders.Run, job: Job) -> None:
        """Send a task to a worker, after whichever of job, stage, plan and inputs it lacks."""
        self._send_job_once(member, job)
        stage = job.stages[order.task.stage]
        index = order.task.task
        if stage.number not in member.known_stages:
            member.known_stages.add(stage.number)
            member.send(stage.definition)

        plan = None
        if stage.plans:
            plan = stage.plan_numbers[index]
            if (stage.number, plan) not in member.known_plans:
                member.known_plans.add((stage.number, plan))
                member.send(protocol.DefinePlan(stage.number, plan, stage.plans[plan]))

        shares = {}
        if stage.portions:
            for portion in stage.portions[index]:
                shares[portion] = self._inputs.prepare(member, portion)

        argument = stage.arguments[index]
        finished_calls = job.call_results.get(order.task)
        member.send(
            protocol.RunTask(order.attempt, order.task, shares, argument, plan, finished_calls)
        )
        member.attempts[order.attempt] = math.inf  # no deadline while the job runs
        job.progress.attempt_started(order.attempt, member.number, order.task, job.seconds)


def _call_location(member: Member, call: RunningCall) -> str:
    """The end of a message about a call: its worker, and its stack if that is known."""
    if call.stack:
        return f"; in {member.name}, it is at:\n{call.stack}"
    return f"; in {member.name}"
