"""Executes the driver's commands: runs attempts in threads, and keeps their outputs."""

from __future__ import annotations

import math
import os
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from threading import Event, Lock
from typing import Final

import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool
from laminar.batch import protocol
from laminar.batch.protocol import Copied, Failed, Finished, Flushing, Output, Report
from laminar.batch.scheduling.holders import COPIES_MAX
from laminar.batch.scheduling.workers import FLUSHES_MAX
from laminar.batch.summary import WorkerProgress
from laminar.batch.worker.attempt import Attempt, Flush, JobState, Resources
from laminar.batch.worker.environment import usable_spill_dirs
from laminar.batch.worker.partition_rows import PartitionRows
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.errors import LaminarError, OutputError, SpillError
from laminar.io.memory_budget import OUT_OF_MEMORY
from laminar.io.read.sources import reason
from laminar.node.node import Node
from laminar.storage.cloud.retries import no_retries_once
from laminar.support.error_groups import root_cause
from laminar.support.task_clock import in_phase

RESULTS_AGE_S: Final = 0.25
"""Most tasks end sooner, and need no message for the results of their first calls."""

NO_SPACE: Final = ("No space left on device", "Disk quota exceeded")


class _Job:
    """A job on this worker, which outlasts its end until its attempts and copies have stopped."""

    def __init__(self, order: protocol.BeginJob, worker: Resources, sent: tuple[int, int]) -> None:
        self.state = JobState(order.job, order.settings, self._buffers)
        self.sent_before = sent
        self.users = 1
        self._settings, self._worker = order.settings, worker
        self._pool: BufferPool | None = None
        self._spills_reported = 0
        self.partition_rows = PartitionRows()

        def warn(text: str) -> None:
            worker.send(protocol.Notice(order.job, text))

        worker.spill_dirs = cache(partial(usable_spill_dirs, order.settings.spill_dirs, warn))

    def _buffers(self) -> BufferPool:
        with self.state.lock:
            if self._pool is None:
                folders = self._worker.spill_dirs() or self._default_spill_dir()
                self._pool = BufferPool(self._settings.buffer_bytes, folders)
            return self._pool

    def _default_spill_dir(self) -> Path:
        wanted = self._settings.spill_dir
        return wanted if wanted and os.access(wanted, os.W_OK) else self._worker.folder()

    def count_partitions(self, attempt: Attempt, output: Output) -> None:
        if self._settings.reports_partitions and output.handle and attempt.stage.ranging is None:
            with self.state.lock:
                self.partition_rows.add(output.handle)

    def new_spills(self) -> int:
        with self.state.lock:
            before = self._spills_reported
            self._spills_reported = self._pool.spilled_bytes if self._pool else 0
            return self._spills_reported - before

    def add_users(self, count: int) -> None:
        with self.state.lock:
            self.users += count
            if self.users:
                return
        for close in self.state.on_end:
            close()
        if self._pool is not None:
            self._pool.close()
        self.state.stages.clear()
        self.state.plans.clear()
        self.state.shared.clear()
        self.state.on_end.clear()


class Executor:
    """One thread calls :meth:`handle`. ``on_bug`` gets the errors of the executor's own threads."""

    def __init__(
        self, worker: Resources, threads: int, on_bug: Callable[[BaseException], None]
    ) -> None:
        self.is_busy = Event()
        """Set while it has a job."""
        self._worker, self._node, self._on_bug = worker, worker.node, on_bug
        self._store = worker.node._retained.store
        self._threads = ThreadPoolExecutor(threads, "task")
        # A function may keep an object that is bound to its thread, such as a connection.
        self._function_thread = ThreadPoolExecutor(1, "function") if threads > 1 else self._threads
        self._flushers = ThreadPoolExecutor(FLUSHES_MAX, "flush")
        self._copiers = ThreadPoolExecutor(COPIES_MAX, "copy")
        self._job: _Job | None = None
        self._attempts: dict[int, Attempt] = {}
        self._reporting = Lock()
        worker.peers.add(worker.node.id)

    def handle(self, command: protocol.ToWorker) -> None:
        """Execute a command, or start to."""
        match command:
            case protocol.Peers():
                self._change_peers(command)
            case protocol.BeginJob():
                self._begin(command)
            case protocol.CancelTask(number):
                if attempt := self._attempts.get(number):
                    attempt.cancel()
            case protocol.DropOutput(output):
                self._store.drop(output._location.id)
            case _ if self._job is not None:
                self._handle_in(self._job, command)

    def _handle_in(self, job: _Job, command: protocol.ToWorker) -> None:
        match command:
            case protocol.DefineStage(stage):
                job.state.stages[stage] = command
            case protocol.DefinePlan(stage, number, plan):
                job.state.plans[stage, number] = plan
            case protocol.Inputs(source, is_whole):
                job.state.inputs[source, is_whole] = command
            case protocol.RunTask(number):
                attempt = self._attempts[number] = Attempt(command, job.state, self._worker)
                threads = self._function_thread if attempt.stage.keeps_thread else self._threads
                self._start(
                    threads, job, self._step, attempt, _first_step(attempt, command.argument)
                )
            case protocol.CopyOutput():
                self._start(self._copiers, job, self._copy, command)
            case protocol.EndJob():
                self._end(job)

    def close(self) -> None:
        """End the current job, and wait for the threads."""
        self.handle(protocol.EndJob())
        self._threads.shutdown()
        self._function_thread.shutdown()
        self._flushers.shutdown()
        self._copiers.shutdown()

    def warn(self, text: str) -> None:
        """Pass a warning to the current job, from any thread."""
        if job := self._job:
            self._worker.send(protocol.Notice(job.state.number, text))

    def _change_peers(self, command: protocol.Peers) -> None:
        arrived = {peer: addr for peer, addr in command.addresses.items() if addr is not None}

        async def register(node: Node) -> None:
            for peer in arrived.keys() - {node.id}:
                node.sender.register_peer(peer, arrived[peer])

        self._node.call(register)
        self._worker.peers -= command.addresses.keys() - arrived.keys()
        self._worker.peers |= arrived.keys()
        for attempt in self._attempts.copy().values():
            attempt.lose()

    def _begin(self, command: protocol.BeginJob) -> None:
        with suppress(OSError):  # this machine does not have it, so relative paths fail by name
            os.chdir(command.folder)
        if command.settings.code is not None:
            command.settings.code.install()
        self._job = _Job(command, self._worker, self._sent())
        self.is_busy.set()

    def _end(self, job: _Job) -> None:
        for attempt in self._attempts.copy().values():
            attempt.cancel()
        self.report(is_last=True)
        self.is_busy.clear()
        self._store.drop_all(self._store.named(None))
        job.add_users(-1)

    def _start(
        self, threads: ThreadPoolExecutor, job: _Job, run: Callable[..., None], *arguments: object
    ) -> None:
        def ended(future: Future[None]) -> None:
            if error := future.exception():
                self._on_bug(error)

        def use() -> None:
            run(job, *arguments)
            job.add_users(-1)

        job.add_users(1)
        threads.submit(use).add_done_callback(ended)

    def _step(self, job: _Job, attempt: Attempt, step: Callable[[], Output | Flush]) -> None:
        message: Finished | Failed
        try:
            with attempt.clock.running("writing"), no_retries_once(lambda: attempt.is_cancelled):
                output = step()
            attempt.check()  # its code may have ignored the error of a read
            if not isinstance(output, Output):
                self._worker.send(Flushing(attempt.number))
                self._start(self._flushers, job, self._step, attempt, output)
                return
            job.count_partitions(attempt, output)
            spilled = output.spilled_bytes + job.new_spills()
            output, times = replace(output, spilled_bytes=spilled), attempt.clock.times
            message = Finished(attempt.number, output, times, attempt.calls, attempt.sample)
        except Exception as error:  # noqa: BLE001 - reported to the driver
            message = _failure(attempt, root_cause(error))
            if attempt.written is not None:
                self._node.drop_output(attempt.written)
            if not attempt.is_cancelled:
                attempt.report_results()
        attempt.cancel()  # closes the reads that its code has left open
        del self._attempts[attempt.number]
        self._worker.send(message)

    def _copy(self, job: _Job, command: protocol.CopyOutput) -> None:
        try:
            copy = self._node.copy_output(command.output, memory_limit=job.state.buffers())
        except LaminarError:  # the original stays, and is computed again if it is lost
            copy = None
        self._worker.send(Copied(command.copy, copy))

    def _sent(self) -> tuple[int, int]:
        async def totals(node: Node) -> tuple[int, int]:
            links = node.sender.statistics().peers.values()
            return sum(it.bytes_sent for it in links), sum(it.bytes_unencoded for it in links)

        return self._node.call(totals)

    def report(self, *, is_last: bool = False) -> None:
        """Send the totals of the current job, from any thread."""
        with self._reporting:
            job, now = self._job, math.inf if is_last else time.monotonic()
            self._worker.send(
                Report(job.state.number, self._progress(job, now), is_last) if job else Report()
            )
            if is_last:
                self._job = None
            elif job is not None:
                self._report_calls(job)

    def _report_calls(self, job: _Job) -> None:
        for attempt in self._attempts.copy().values():
            attempt.report_call(rss_bytes())
            if attempt.finished_calls.is_due(RESULTS_AGE_S):
                self._start(self._flushers, job, lambda _, due: due.report_results(), attempt)

    def _progress(self, job: _Job, now: float) -> WorkerProgress:
        sent, unencoded = (
            max(0, a - b) for a, b in zip(self._sent(), job.sent_before, strict=True)
        )
        running = len(self._attempts)
        with job.state.lock:
            totals = job.state.totals
            return WorkerProgress(
                state=f"{running} task{'s' * (running > 1)}" if running else "idle",
                rows_read=totals["rows_read"],
                bytes_read=totals["bytes_read"],
                bytes_held=totals["bytes_held"],
                rows_written=totals["rows_written"],
                bytes_sent=sent,
                bytes_unencoded=unencoded,
                rss_bytes=rss_bytes(),
                peak_rss_bytes=peak_rss_bytes(),
                partition_rows=job.partition_rows.report(now, len(self._worker.peers)),
            )


def _first_step(attempt: Attempt, argument: object) -> Callable[[], Output | Flush]:
    """Start the downloads of a task now, and return what runs it once it has a thread."""
    failure = None
    try:
        if attempt.stage.prefetches:
            with no_retries_once(lambda: attempt.is_cancelled):
                attempt.stage.work.prefetch(attempt, argument)
    except Exception as error:  # noqa: BLE001 - raised by the step
        failure = error

    def step() -> Output | Flush:
        with attempt.kept, in_phase("computing"):
            if failure is not None:
                raise failure
            result: Output | Flush = attempt.stage.work.run(attempt, argument)
        return result

    return step


def _failure(attempt: Attempt, error: BaseException) -> Failed:
    failed = partial(Failed, attempt.number)
    if attempt.lost is not None:
        return failed("WorkerError", str(attempt.lost), tuple(attempt.lost.outputs))
    if attempt.raised_by is not None and not _is_disk_full(error):
        return failed(type(error).__name__, str(error), raised_by=attempt.raised_by)
    if isinstance(error, LaminarError) or attempt.is_cancelled:
        return failed(type(error).__name__, str(error), is_disk_full=_is_disk_full(error))
    if isinstance(error, MemoryError):
        return failed("WorkerError", f"{OUT_OF_MEMORY}: {str(error) or 'allocation failed'}")
    if isinstance(error, pa.ArrowException | ArithmeticError | UnicodeError):
        return failed("InputError", f"cannot process the input: {reason(error)}")
    if isinstance(error, OSError):
        return failed("WorkerError", f"a worker failed: {error}", is_disk_full=_is_disk_full(error))
    traceback.print_exception(error)  # a bug: the traceback is the only report
    return failed("WorkerError", f"a worker failed: {error!r}")


def _is_disk_full(error: BaseException) -> bool:
    """Whether this worker's own disk is at fault; that of the output is the same for all."""
    texts = f"{error} {error.__cause__}"
    is_full = any(text in texts for text in NO_SPACE) and not isinstance(error, OutputError)
    return is_full or isinstance(error, SpillError)
