"""Translates between the scheduler and the workers: messages to events, orders to commands."""

from __future__ import annotations

import math
import os
from dataclasses import replace
from typing import Final

import anyio

from laminar.batch import protocol
from laminar.batch.driver.job import Job
from laminar.batch.driver.members import Member, Members
from laminar.batch.driver.task_inputs import TaskInputs
from laminar.batch.protocol import Calling, CallsFinished, Failed, FromWorker, Output, RunningCall
from laminar.batch.scheduling import orders
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.errors import NAMED_MAX, FunctionError
from laminar.hosting.supervisor import WorkerSupervisor
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.support.redaction import without_secrets

LEFTOVER_MAX_S: Final = 10.0
"""A worker is killed if an attempt has not stopped this long after its job has ended."""


class Dispatcher:
    """None of its methods waits."""

    def __init__(self, members: Members, supervisor: WorkerSupervisor, threads: int) -> None:
        self.scheduler: Scheduler[Output] = Scheduler()
        self.job: Job | None = None
        self._members, self._supervisor, self._threads = members, supervisor, threads
        self._outputs: dict[ShuffleOutput, Output] = {}
        self._copied: dict[int, Output] = {}
        self._inputs = TaskInputs(self.scheduler)
        self._disk_failure: Failed | None = None
        self._excluded: dict[str, None] = {}
        self._draining: set[Member] = set()
        """Those that still have work to hand over."""
        self._folder = ""

    # -- jobs --------------------------------------------------------------------------------

    def begin(self, job: Job) -> None:
        """Workers learn of it with their first task."""
        self.job, self._folder = job, os.getcwd()
        for member in self._members:
            member.progress = None

    def end(self) -> None:
        """Cancel the attempts of the job, and free its outputs."""
        self.scheduler.end_job()
        self.dispatch()
        for member in self._members:
            deadline = anyio.current_time() + LEFTOVER_MAX_S
            member.attempts = {number: min(at, deadline) for number, at in member.attempts.items()}
            if self.job and member.job == self.job.number:
                for attempt in self.job.flushing.intersection(member.attempts):
                    member.send(protocol.CancelTask(attempt))
                member.send(protocol.EndJob())
        self.job = self._disk_failure = None
        self._outputs, self._copied, self._excluded = {}, {}, {}
        self._inputs = TaskInputs(self.scheduler)

    # -- events ------------------------------------------------------------------------------

    def receive(self, member: Member, message: FromWorker) -> None:
        """Raises :class:`~laminar.errors.WorkerError` if a link stays down."""
        job = self.job
        match message:
            case protocol.Report():
                member.update(message)
                return
            case protocol.FilePiece() if job and job.number == message.job:
                job.keep(message)
                return
            case protocol.Notice() if job and job.number == message.job:
                job.warn(message.text)
            case protocol.Ready(address):
                self._members.arrived(member, address)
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
            case protocol.Calling() | protocol.CallsFinished():
                self._follow_call(member, message)
                return
            case protocol.Finished():
                self._finished(member, message)
            case protocol.Failed():
                self._forget(member, message.attempt)
                self._failed(member, message)
            case protocol.Copied(number, handle):
                original = self._copied.pop(number, Output())
                copy = self._known(replace(original, handle=handle)) if handle else None
                self.scheduler.copy_ended(number, copy)
        self.dispatch()

    def _follow_call(self, member: Member, message: Calling | CallsFinished) -> None:
        job = self.job
        task = job.progress.task_of(message.attempt) if job else None
        if isinstance(message, CallsFinished):
            if job and task:
                job.calls_finished(task, message.results)
        elif (call := message.call) is None:
            member.calls.pop(message.attempt, None)
        else:
            member.calls[message.attempt] = call, anyio.current_time()
            if job and task and job.stages[task.stage].function:
                for text in job.calls.warnings(task, call, message.rss_bytes):
                    job.announce(f"{job.call_name(task, call)} {text}{_where(member, call)}")

    def end_hung_calls(self) -> None:
        """A thread cannot be stopped, so its worker is killed."""
        job, now = self.job, anyio.current_time()
        for member in self._members:
            for attempt, (call, reported_at) in list(member.calls.items()):
                if job is None or attempt not in member.attempts:
                    del member.calls[attempt]
                elif attempt not in member.retry_at and job.calls.has_timed_out(
                    call, now - reported_at
                ):
                    member.retry_at[attempt] = now + self._timed_out(job, member, attempt, call)
                    member.worker.process.kill("was stopped to end a call that had timed out")

    def _timed_out(self, job: Job, member: Member, attempt: int, call: RunningCall) -> float:
        if (task := job.progress.task_of(attempt)) is None:  # another attempt has won
            return 0.0
        problem = f"timed out after {job.calls.timeout_s:g} s (task_timeout_s)"
        error = FunctionError(f"{job.call_name(task, call)} {problem}{_where(member, call)}")
        if (pause_s := job.call_failed(task, call, error)) is None:
            job.progress.attempt_ended(attempt, "failed", job.seconds)
        return pause_s or 0.0

    def _finished(self, member: Member, report: protocol.Finished) -> None:
        attempt, output = report.attempt, report.output
        self._forget(member, attempt)
        if (job := self.job) and (task := job.progress.task_of(attempt)):
            self._known(output)
            job.finished(task, report)
            if (spec := job.stages[task.stage].spec).replaces_inputs:
                self._inputs.forget(spec.tasks[task.task].inputs)
        self.scheduler.attempt_finished(attempt, output, output.digest, anyio.current_time())

    def _forget(self, member: Member, attempt: int) -> None:
        member.attempts.pop(attempt, None)
        if self.job:
            self.job.attempt_ended(attempt)

    def _known(self, output: Output) -> Output:
        if output.handle is not None and self.job is not None:
            self._outputs[output.handle] = output
        return output

    def _failed(self, member: Member, failure: Failed) -> None:
        job, scheduler = self.job, self.scheduler
        if job is None or not (task := job.progress.task_of(failure.attempt)):
            scheduler.attempt_failed(failure.attempt, failure.message)
            return
        job.progress.attempt_ended(failure.attempt, "failed", job.seconds)
        reason = f"{member.name} failed: {failure.message}"
        if failure.is_disk_full:
            self._disk_failure = failure
            scheduler.disk_full(failure.attempt, reason)
        elif failure.lost:
            scheduler.attempt_failed(failure.attempt, reason)
            lost = (self._outputs[handle] for handle in failure.lost if handle in self._outputs)
            scheduler.outputs_lost(lost, reason)
        elif failure.raised_by is not None:
            pause_s = job.call_failed(task, failure.raised_by, failure.error())
            scheduler.attempt_raised(failure.attempt, anyio.current_time() + (pause_s or 0.0))
        elif scheduler.attempt_failed(failure.attempt, reason):
            job.fail(failure.error())

    def lost(self, member: Member, reason: str) -> None:
        """Its process has exited."""
        self._members.remove(member)
        self._draining.discard(member)
        for attempt, retry_at in member.retry_at.items():
            self.scheduler.attempt_raised(attempt, retry_at)
        self.scheduler.worker_lost(member.node, reason, crashed=member.worker.process.has_crashed)
        if job := self.job:
            tasks = list(filter(None, map(job.progress.task_of, member.attempts)))
            for attempt in member.attempts:
                is_lost = attempt not in member.retry_at
                job.progress.attempt_ended(attempt, "failed", job.seconds, is_lost=is_lost)
                job.attempt_ended(attempt)
            if member.is_retired:
                job.warn(f"{member.name} received SIGTERM, and has handed over its work")
            else:
                what = f" (while {job.activity(tasks[-1])})" if tasks else ""
                text = without_secrets(f"{reason}{what}; starting a replacement")
                job.progress.worker_lost(text, member.progress)
        member.progress = None
        self.dispatch()

    def stalled(self, member: Member) -> None:
        """It is silent. A function with side effects may merely hold the GIL, and has no rival."""
        job = self.job
        tasks = filter(None, map(job.progress.task_of, member.attempts)) if job else ()
        if job and not any(job.stages[task.stage].spec.is_exclusive for task in tasks):
            self.scheduler.worker_stalled(member.node, anyio.current_time())

    # -- orders ------------------------------------------------------------------------------

    def dispatch(self) -> None:
        """Carry out what the scheduler has decided."""
        job = self.job
        if job and job.failure is not None and job.stages:
            self.scheduler.end_job()  # start nothing more
        for order in self.scheduler.orders(anyio.current_time()):
            if isinstance(order, orders.Complete):
                if job:
                    tasks = job.stages[order.stage].spec.tasks
                    self._inputs.forget(source for task in tasks for source in task.inputs)
                    job.complete(order)
            elif isinstance(order, orders.GiveUp):
                if job:
                    job.give_up(order)
            elif member := self._members.by_node.get(order.worker or ""):
                self._carry_out(member, order, job)
        if self._draining and self._is_stuck():  # a replacement needs the place of one of them
            process = self._draining.pop().worker.process
            process.kill("received SIGTERM, and no other worker could take its outputs")
        elif job and self._disk_failure and self._excluded and self._is_stuck():
            names = ", ".join(list(self._excluded)[:NAMED_MAX])
            job.fail(self._disk_failure.error(f" (no worker has room left: {names})"))

    def _is_stuck(self) -> bool:
        is_active = any(
            it.attempts or (it.worker.process.pid and not it.address) for it in self._members
        )
        return not (self.scheduler.usable_workers or is_active)

    def _carry_out(self, member: Member, order: orders.Order[Output], job: Job | None) -> None:
        match order:
            case orders.Run() if job:
                self._run(member, order, job)
            case orders.Cancel(attempt) if job and job.failure and attempt in job.flushing:
                pass  # a resumed job can use its result, so it has until the job's end
            case orders.Cancel(attempt):
                member.send(protocol.CancelTask(attempt))
                if job:
                    job.progress.attempt_ended(attempt, "cancelled", job.seconds)
            case orders.Copy(number, _, output) if job and output.handle:
                self._begin_on(member, job)
                self._copied[number] = output
                member.send(protocol.CopyOutput(number, output.handle))
            case orders.Drop(_, output) if output.handle:
                self._outputs.pop(output.handle, None)
                member.send(protocol.DropOutput(output.handle._bare()))
            case orders.Exclude() if job and self._disk_failure:
                self._excluded[member.name] = None
                job.warn(f"{member.name} gets no more tasks: {self._disk_failure.message}")
            case orders.Retire():
                member.is_retired = True
                self._draining.discard(member)
                member.send(b"0\n")  # reads as the end of its input

    def _begin_on(self, member: Member, job: Job) -> None:
        if member.job != job.number:
            member.job, member.stages, member.input_versions = job.number, set(), {}
            member.progress, member.plans = None, set()
            member.send(protocol.BeginJob(job.number, job.request.settings, self._folder))

    def _run(self, member: Member, order: orders.Run, job: Job) -> None:
        self._begin_on(member, job)
        stage, index = job.stages[order.task.stage], order.task.task
        if stage.number not in member.stages:
            member.stages.add(stage.number)
            member.send(stage.definition)
        plan = stage.plan_numbers[index] if stage.plans else None
        if plan is not None and (stage.number, plan) not in member.plans:
            member.plans.add((stage.number, plan))
            member.send(protocol.DefinePlan(stage.number, plan, stage.plans[plan]))
        portions = stage.portions[index] if stage.portions else ()
        shares = {portion: self._inputs.prepare(member, portion) for portion in portions}
        argument, finished = stage.arguments[index], job.results.get(order.task)
        member.send(protocol.RunTask(order.attempt, order.task, shares, argument, plan, finished))
        member.attempts[order.attempt] = math.inf
        job.progress.attempt_started(order.attempt, member.number, order.task, job.seconds)


def _where(member: Member, call: RunningCall) -> str:
    return f"; in {member.name}" + f", it is at:\n{call.stack}" * bool(call.stack)
