"""Executes the driver's commands: runs attempts in threads, and keeps their outputs."""

from __future__ import annotations

import os
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from threading import Event, Lock
from typing import Final

import pyarrow as pa

from laminar.batch import protocol
from laminar.batch.protocol import Copied, Failed, Finished, Flushing, Output, Report
from laminar.batch.scheduling.holders import COPIES_MAX
from laminar.batch.scheduling.workers import FLUSHES_MAX
from laminar.batch.summary import WorkerProgress, packed
from laminar.batch.worker.attempt import Attempt, Flush, JobState, Resources
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.error_groups import root_cause
from laminar.errors import LaminarError, OutputError, SpillError
from laminar.io.memory_budget import OUT_OF_MEMORY
from laminar.io.read.sources import reason
from laminar.node.node import Node
from laminar.shuffle.buffer.partition_buffer import BufferPool

NO_SPACE: Final = ("No space left on device", "Disk quota exceeded")


class _Job:
    """A job on this worker, which outlasts its end until its attempts and copies have stopped."""

    def __init__(self, order: protocol.BeginJob, worker: Resources, sent: tuple[int, int]) -> None:
        self.state = JobState(order.job, self._buffers)
        self.sent_before = sent
        self.users = 1
        self._settings, self._worker = order.settings, worker
        self._pool: BufferPool | None = None
        self._spills_reported = 0

    def _buffers(self) -> BufferPool:
        with self.state.lock:
            if self._pool is None:
                wanted = self._settings.spill_dir
                folder = wanted if wanted and os.access(wanted, os.W_OK) else self._worker.folder()
                self._pool = BufferPool(self._settings.buffer_bytes, folder)
            return self._pool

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
        self.state.works.clear()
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
        self._threads = ThreadPoolExecutor(threads, "task")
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
                self._node.drop_output(output)
            case _ if self._job is not None:
                self._handle_in(self._job, command)

    def _handle_in(self, job: _Job, command: protocol.ToWorker) -> None:
        match command:
            case protocol.DefineStage(stage, work):
                job.state.works[stage] = work
            case protocol.Inputs(source):
                job.state.inputs[source] = command
            case protocol.RunTask(number, task, sources, argument):
                inputs = {source: job.state.inputs[source] for source in sources}
                self._attempts[number] = Attempt(number, task, inputs, job.state, self._worker)
                self._start(self._threads, job, self._run, self._attempts[number], argument)
            case protocol.CopyOutput():
                self._start(self._copiers, job, self._copy, command)
            case protocol.EndJob():
                self._end(job)

    def close(self) -> None:
        """End the current job, and wait for the threads."""
        self.handle(protocol.EndJob())
        self._threads.shutdown()
        self._flushers.shutdown()
        self._copiers.shutdown()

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
        for stage in job.state.works:
            self._node.drop_shuffle(f"stage {stage}")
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

    def _run(self, job: _Job, attempt: Attempt, argument: object) -> None:
        work = job.state.works[attempt.task.stage]
        self._step(job, attempt, partial(work.run, attempt, argument))

    def _step(self, job: _Job, attempt: Attempt, step: Callable[[], Output | Flush]) -> None:
        message: Finished | Failed
        try:
            output = step()
            attempt.check()  # its code may have ignored the error of a read
            if not isinstance(output, Output):
                self._worker.send(Flushing(attempt.number))
                self._start(self._flushers, job, self._step, attempt, output)
                return
            spilled = output.spilled_bytes + job.new_spills()
            message = Finished(attempt.number, replace(output, spilled_bytes=spilled))
        except Exception as error:  # noqa: BLE001 - reported to the driver
            message = _failure(attempt, root_cause(error))
            if attempt.written is not None:
                self._node.drop_output(attempt.written)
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
            job = self._job
            self._worker.send(
                Report(job.state.number, self._progress(job), is_last) if job else Report()
            )
            if is_last:
                self._job = None

    def _progress(self, job: _Job) -> WorkerProgress:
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
                partition_rows=packed(job.state.partition_rows),
            )


def _failure(attempt: Attempt, error: BaseException) -> Failed:
    failed = partial(Failed, attempt.number)
    if attempt.lost is not None:
        return failed("WorkerError", str(attempt.lost), tuple(attempt.lost.outputs))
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
