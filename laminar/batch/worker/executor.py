"""Executes the driver's commands on a worker: runs attempts in threads, and keeps their outputs.

An attempt has up to three steps, each on another thread:

1. The thread that receives ``RunTask`` starts the task's downloads.
2. A task thread runs the stage's ``Work``.
3. If the work returns a ``Flush`` or writes to a store, a flush thread waits until its files are
   durable, while the task thread runs the next task.

Every attempt ends with one message to the driver, ``Finished`` or ``Failed``.
"""

from __future__ import annotations

import math
import os
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Executor as Threads
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from threading import Event, Lock
from typing import Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa
from msgspec import structs

from laminar.arrow.buffer.partition_buffer import BufferPool
from laminar.arrow.buffer.segments import Numbers
from laminar.batch import protocol
from laminar.batch.protocol import Copied, Failed, Finished, Flushing, Output, Report
from laminar.batch.scheduling.holders import COPIES_MAX
from laminar.batch.scheduling.workers import FLUSHES_MAX
from laminar.batch.summary import WorkerProgress, packed
from laminar.batch.worker.attempt import Attempt, Flush, JobState, Resources
from laminar.batch.worker.environment import usable_spill_dirs
from laminar.batch.worker.process_memory import peak_rss_bytes, rss_bytes
from laminar.errors import LaminarError, OutputError, SpillError, StoreError
from laminar.io.memory_budget import out_of_memory
from laminar.io.read.sources import reason
from laminar.node.node import Node
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.statistics import StoreStatistics
from laminar.shuffle.stored.client import with_credentials
from laminar.shuffle.stored.upload import Upload
from laminar.storage.cloud.retries import mark_reached, no_retries_once
from laminar.support.error_groups import root_cause
from laminar.support.task_clock import in_phase
from laminar.support.units import plural

RESULTS_AGE_S: Final = 0.25
"""A running task reports the result of a finished call after this time. Most tasks end sooner, and
need no such message."""

DISK_FULL_TEXTS: Final = ("No space left on device", "Disk quota exceeded")
"""The system's texts for ENOSPC and EDQUOT. An engine's error may have the text, but no errno."""

_Step: TypeAlias = Callable[[], Output | Flush]
COUNTS_PER_S_MAX: Final = 200_000
"""The partitions whose rows all workers together may report, which bounds the driver's load."""


class _Traffic(NamedTuple):
    """What a worker has sent to its peers, and to stores."""

    bytes_sent: int
    bytes_unencoded: int
    store: StoreStatistics


class _PartitionRows:
    """A row count per partition, which is reported at a limited rate. Not thread-safe."""

    def __init__(self) -> None:
        self._rows: Numbers = np.empty(0, np.int64)
        self._is_reported = True
        self._reported_at = -math.inf

    def add(self, handle: ShuffleOutput) -> None:
        """Count an output. All outputs of a job have the same number of partitions."""
        if not len(self._rows):
            self._rows = np.zeros(handle.partitions, np.int64)
        partitions, rows, _ = handle._partition_stats(None)
        self._rows[partitions] += rows
        self._is_reported = False

    def report(self, now: float, workers: int) -> str:
        """The packed counts; empty if they have not changed, or were reported too recently."""
        interval_s = workers * len(self._rows) / COUNTS_PER_S_MAX
        if self._is_reported or now < self._reported_at + interval_s:
            return ""
        self._is_reported = True
        self._reported_at = now
        partitions = np.flatnonzero(self._rows)
        return packed(dict(zip(partitions.tolist(), self._rows[partitions].tolist(), strict=True)))


class _Job:
    """The executor's record of a job, which owns the job's buffers.

    The record is reference counted, because attempts and copies may still run after ``EndJob``.
    """

    def __init__(self, command: protocol.BeginJob, worker: Resources, traffic: _Traffic) -> None:
        self.state = JobState(command.job, command.settings, self._buffer_pool)
        self.traffic_at_start = traffic
        self.partition_rows = _PartitionRows()
        self._settings = command.settings
        self._worker = worker
        self._references = 1  # released by EndJob
        self._pool: BufferPool | None = None
        self._reported_spill_bytes = 0

        def warn(text: str) -> None:
            worker.send(protocol.Notice(command.job, text))

        chosen_folders = command.settings.process.spill_dirs
        worker.spill_dirs = cache(partial(usable_spill_dirs, chosen_folders, warn))

    def _buffer_pool(self) -> BufferPool:
        with self.state.lock:
            if self._pool is None:
                folders = self._worker.spill_dirs() or self._default_spill_dir()
                self._pool = BufferPool(self._settings.buffer_bytes, folders)
            return self._pool

    def _default_spill_dir(self) -> Path:
        preferred = self._settings.spill_dir
        if preferred and os.access(preferred, os.W_OK):
            return preferred
        return self._worker.folder()

    def count_partition_rows(self, attempt: Attempt, output: Output) -> None:
        """Count an output's rows for the progress. An output by ranges counts once it is merged."""
        if self._settings.reports_partitions and output.handle and attempt.stage.ranging is None:
            with self.state.lock:
                self.partition_rows.add(output.handle)

    def take_spilled_bytes(self) -> int:
        """The bytes that the job's buffers have spilled since the previous call."""
        with self.state.lock:
            if self._pool is None:
                return 0
            new_bytes = self._pool.spilled_bytes - self._reported_spill_bytes
            self._reported_spill_bytes += new_bytes
            return new_bytes

    def retain(self) -> None:
        """Keep the job's resources until a matching :meth:`release`."""
        with self.state.lock:
            self._references += 1

    def release(self) -> None:
        """Drop a reference, and free the job's resources if it was the last one."""
        with self.state.lock:
            self._references -= 1
            if self._references:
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
    """Runs the tasks of one job at a time, in a pool of ``threads`` threads.

    Only one thread may call :meth:`handle`. The error of a task is reported to the driver, whereas
    ``on_bug`` gets any error of the executor's own code in its threads. Users' functions run in
    ``function_thread``, which is by default a new thread.
    """

    def __init__(
        self,
        worker: Resources,
        threads: int,
        on_bug: Callable[[BaseException], None],
        function_thread: Threads | None = None,
    ) -> None:
        self.is_busy = Event()
        """Set while the executor has a job."""
        self._worker = worker
        self._node = worker.node
        self._on_bug = on_bug
        self._retained = worker.node._retained
        self._output_store = self._retained.store
        # A user's function always gets the same thread, because it may keep an object that is
        # bound to its thread, such as a connection.
        self._function_thread = function_thread or ThreadPoolExecutor(1, "function")
        self._task_threads = self._function_thread
        if threads > 1:
            self._task_threads = ThreadPoolExecutor(threads, "task")
        self._flush_threads = ThreadPoolExecutor(FLUSHES_MAX, "flush")
        self._copy_threads = ThreadPoolExecutor(COPIES_MAX, "copy")
        self._job: _Job | None = None
        self._attempts: dict[int, Attempt] = {}
        """The unfinished attempts by number. Other threads remove entries, so loops use a copy."""
        self._report_lock = Lock()
        worker.peers.add(worker.node.id)
        config = worker.node._source.config.shuffle
        if config.encryption:
            self._output_store.client.secret = config.keys[0]

    def handle(self, command: protocol.ToWorker) -> None:
        """Execute a command of the driver. A task or a copy continues in the background."""
        match command:
            case protocol.Peers():
                self._update_peers(command)
            case protocol.BeginJob():
                self._begin_job(command)
            case protocol.CancelTask(number):
                if attempt := self._attempts.get(number):
                    attempt.cancel()
            case protocol.DropOutput(output):
                self._output_store.drop(output._location.id)
            case _ if self._job is not None:
                self._handle_job_command(self._job, command)

    def report(self, *, is_last: bool = False) -> None:
        """Send the progress of the current job, or a heartbeat if there is none. Thread-safe."""
        with self._report_lock:
            job = self._job
            if job is None:
                self._worker.send(Report())
                return
            # The last report must have the partition counts, however recently they were sent.
            now = math.inf if is_last else time.monotonic()
            self._worker.send(Report(job.state.number, self._progress(job, now), is_last))
            if is_last:
                self._job = None
            else:
                self._report_calls(job)

    def warn(self, text: str) -> None:
        """Pass a warning to the user of the current job. Thread-safe."""
        if job := self._job:
            self._worker.send(protocol.Notice(job.state.number, text))

    def close(self) -> None:
        """End the current job, and wait for the threads."""
        self.handle(protocol.EndJob())
        self._task_threads.shutdown()
        self._function_thread.shutdown()
        self._flush_threads.shutdown()
        self._copy_threads.shutdown()

    def _handle_job_command(self, job: _Job, command: protocol.ToWorker) -> None:
        match command:
            case protocol.DefineStage(stage):
                job.state.stages[stage] = command
            case protocol.DefinePlan(stage, number, plan):
                job.state.plans[stage, number] = plan
            case protocol.Inputs(source, is_whole, outputs):
                store = job.state.settings.process.shuffle_store
                handles = tuple(with_credentials(outputs, store))
                job.state.inputs[source, is_whole] = structs.replace(command, outputs=handles)
            case protocol.RunTask():
                self._start_attempt(job, command)
            case protocol.CopyOutput():
                self._submit(self._copy_threads, job, partial(self._copy_output, job, command))
            case protocol.EndJob():
                self._end_job(job)

    def _update_peers(self, command: protocol.Peers) -> None:
        joined = {peer: addr for peer, addr in command.addresses.items() if addr is not None}
        left = command.addresses.keys() - joined.keys()

        async def register(node: Node) -> None:
            for peer in joined.keys() - {node.id}:
                node.sender.register_peer(peer, joined[peer])

        self._node.call(register)
        self._worker.peers -= left
        self._worker.peers |= joined.keys()
        for attempt in self._attempts.copy().values():
            attempt.fail_reads_from_lost_peers()

    def _begin_job(self, command: protocol.BeginJob) -> None:
        # If this machine lacks the driver's folder, a relative path fails later, with its name.
        with suppress(OSError):
            os.chdir(command.folder)
        if command.settings.code is not None:
            command.settings.code.install()
        if place := command.settings.store_folder:
            mark_reached(place.store)  # by the driver
        self._job = _Job(command, self._worker, self._traffic())
        self.is_busy.set()

    def _end_job(self, job: _Job) -> None:
        for attempt in self._attempts.copy().values():
            attempt.cancel()
        self.report(is_last=True)
        self.is_busy.clear()
        self._output_store.drop_all(self._output_store.list_outputs(None))
        job.release()

    def _submit(self, threads: Threads, job: _Job, function: Callable[[], None]) -> None:
        """Run ``function`` in one of ``threads``, and keep the job's resources until it returns."""

        def run() -> None:
            function()
            job.release()

        def report_bug(future: Future[None]) -> None:
            if error := future.exception():
                self._on_bug(error)

        job.retain()
        threads.submit(run).add_done_callback(report_bug)

    def _start_attempt(self, job: _Job, command: protocol.RunTask) -> None:
        attempt = Attempt(command, job.state, self._worker)
        self._attempts[attempt.number] = attempt
        threads = self._function_thread if attempt.stage.keeps_thread else self._task_threads
        run_work = _prepare_work(attempt, command.argument)
        self._submit(threads, job, partial(self._run_step, job, attempt, run_work))

    def _run_step(self, job: _Job, attempt: Attempt, step: _Step) -> None:
        """Run an attempt's work or its flush. Unless a flush follows, report the attempt's end."""
        message: Finished | Failed
        try:
            with attempt.clock.running("writing"), no_retries_once(lambda: attempt.is_cancelled):
                result = step()
            upload, attempt.upload = attempt.upload, None
            if upload is not None and isinstance(result, Output):
                # Even a cancelled attempt waits, so that no object appears after the job's end.
                result = partial(_after_upload, upload, result)
            else:
                attempt.check()  # the task's code may have ignored the error of a read
            if not isinstance(result, Output):
                self._worker.send(Flushing(attempt.number))
                flush = partial(self._run_step, job, attempt, result)
                self._submit(self._flush_threads, job, flush)
                return
            job.count_partition_rows(attempt, result)
            output = replace(result, spilled_bytes=result.spilled_bytes + job.take_spilled_bytes())
            message = Finished(
                attempt.number, output, attempt.clock.times, attempt.call_count, attempt.key_sample
            )
        except Exception as error:  # noqa: BLE001 - reported to the driver
            message = _failure_message(attempt, root_cause(error))
            # The driver deletes a stored output with all others of the job.
            if attempt.written_output is not None and attempt.written_output.store is None:
                self._node.drop_output(attempt.written_output)
            if not attempt.is_cancelled:
                attempt.report_results()  # a retry need not repeat the finished calls
        attempt.cancel()  # closes the reads that the task's code has left open
        del self._attempts[attempt.number]
        self._worker.send(message)

    def _copy_output(self, job: _Job, command: protocol.CopyOutput) -> None:
        try:
            copy = self._node.copy_output(command.output, memory_limit=job.state.buffers())
        except LaminarError:  # the original stays, and is computed again if it is lost
            copy = None
        self._worker.send(Copied(command.copy, copy))

    def _traffic(self) -> _Traffic:
        async def sum_links(node: Node) -> _Traffic:
            links = node.sender.statistics().peers.values()
            retained = self._retained.statistics()
            return _Traffic(
                bytes_sent=retained.served_wire_bytes + sum(link.bytes_sent for link in links),
                bytes_unencoded=retained.served_bytes + sum(link.bytes_unencoded for link in links),
                store=retained.store,
            )

        return self._node.call(sum_links)

    def _report_calls(self, job: _Job) -> None:
        for attempt in self._attempts.copy().values():
            attempt.report_call(rss_bytes())
            if attempt.finished_calls.claim_flush(RESULTS_AGE_S):
                self._submit(self._flush_threads, job, attempt.report_results)

    def _progress(self, job: _Job, now: float) -> WorkerProgress:
        traffic = self._traffic()
        at_start = job.traffic_at_start
        running = len(self._attempts)
        with job.state.lock:
            totals = job.state.totals
            return WorkerProgress(
                state=plural(running, "task") if running else "idle",
                rows_read=totals["rows_read"],
                bytes_read=totals["bytes_read"],
                bytes_held=totals["bytes_held"],
                rows_written=totals["rows_written"],
                bytes_sent=max(0, traffic.bytes_sent - at_start.bytes_sent),
                bytes_unencoded=max(0, traffic.bytes_unencoded - at_start.bytes_unencoded),
                store_write_requests=traffic.store.write_requests - at_start.store.write_requests,
                store_read_requests=traffic.store.read_requests - at_start.store.read_requests,
                bytes_stored=traffic.store.written_bytes - at_start.store.written_bytes,
                rss_bytes=rss_bytes(),
                peak_rss_bytes=peak_rss_bytes(),
                partition_rows=job.partition_rows.report(now, len(self._worker.peers)),
            )


def _after_upload(upload: Upload, output: Output) -> Output:
    upload.wait_until_durable()
    return output


def _prepare_work(attempt: Attempt, argument: object) -> _Step:
    """Start the downloads of a task now, and return the step that runs the task in its thread."""
    prefetch_error = None
    try:
        if attempt.stage.prefetches:
            with no_retries_once(lambda: attempt.is_cancelled):
                attempt.stage.work.prefetch(attempt, argument)
    except Exception as error:  # noqa: BLE001 - raised by run_work
        prefetch_error = error

    def run_work() -> Output | Flush:
        with attempt.cleanup, in_phase("computing"):
            if prefetch_error is not None:
                raise prefetch_error
            result: Output | Flush = attempt.stage.work.run(attempt, argument)
        return result

    return run_work


def _failure_message(attempt: Attempt, error: BaseException) -> Failed:
    """Classify the error of an attempt, so that the driver can decide whether to retry the task."""
    failed = partial(Failed, attempt.number)
    if attempt.lost_input is not None:
        return failed("WorkerError", str(attempt.lost_input), tuple(attempt.lost_input.outputs))
    if attempt.failed_call is not None and not is_disk_full(error):
        return failed(type(error).__name__, str(error), raised_by=attempt.failed_call)
    if isinstance(error, LaminarError) or attempt.is_cancelled:
        return failed(type(error).__name__, str(error), is_disk_full=is_disk_full(error))
    if isinstance(error, MemoryError):
        return failed("WorkerError", out_of_memory(str(error)))
    if isinstance(error, pa.ArrowException | ArithmeticError | UnicodeError):
        return failed("InputError", f"cannot process the input: {reason(error)}")
    if isinstance(error, OSError):
        return failed("WorkerError", f"a worker failed: {error}", is_disk_full=is_disk_full(error))
    traceback.print_exception(error)  # a bug: the traceback is the only report
    return failed("WorkerError", f"a worker failed: {error!r}")


def is_disk_full(error: BaseException) -> bool:
    """Whether this worker's own disk has caused ``error``, so another worker may succeed."""
    if isinstance(error, SpillError):
        return True
    if isinstance(error, OutputError | StoreError):  # all workers share that disk
        return False
    messages = f"{error} {error.__cause__}"
    return any(text in messages for text in DISK_FULL_TEXTS)
