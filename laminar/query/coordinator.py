"""The driver of a SQL job: starts the workers, and has all of them run one stage after another.

A lost worker takes its share of every shuffle with it, so the query starts again on new workers.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import anyio.to_thread

from laminar.error_groups import raise_most_relevant
from laminar.errors import ColumnTypeError, JobError, OutputError, WorkerError
from laminar.hosting.host import Host
from laminar.hosting.supervisor import (
    Exited,
    Message,
    SupervisedWorker,
    WaitExpired,
    WorkerSupervisor,
    supervise,
)
from laminar.io.commit.output import open_output
from laminar.io.commit.tables import add_output, open_table
from laminar.io.location import display_name
from laminar.io.read.readers import check_unchanged
from laminar.io.write.temporary_folder import delete_abandoned
from laminar.query import protocol
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.memory import Memory
from laminar.query.plan.stages import Size, Stage, StagePlanner
from laminar.query.planning import plan_query
from laminar.query.protocol import Assignment, Failure, LinkFailure, Report, Rows, StageDone
from laminar.repartition.coordinator.worker_slots import TIMEOUTS
from laminar.repartition.protocol import Ready
from laminar.repartition.summary import OnProgress, Snapshot, StageProgress, Summary, with_removal

ATTEMPTS_MAX: Final = 4

_log = logging.getLogger(__name__)


class _WorkerLostError(WorkerError):
    """The attempt has failed, but another one may succeed."""


async def run_query(
    job: SqlJob, plan: QueryPlan, on_progress: OnProgress | None, host: Host
) -> Summary:
    """Run a planned query; returns when the result is published, or is in ``job.spec.out``.

    Raises a :class:`~laminar.errors.LaminarError`. A failure or cancellation leaves no output.
    """
    run = _Run(job, on_progress)
    try:
        async with host:
            return await run.until_published(plan, host)
    except BaseExceptionGroup as group:
        raise_most_relevant(group)
    finally:
        delete_abandoned()  # the folders of killed workers


class _Run:
    def __init__(self, job: SqlJob, on_progress: OnProgress | None) -> None:
        self._job, self._spec = job, job.spec
        self._on_progress = on_progress
        self._started = time.perf_counter()
        self._events: list[str] = []
        """One message per lost worker or failing link."""
        self._workers: dict[str, SupervisedWorker] = {}
        self._reports: dict[str, Report] = {}
        self._stages: list[StageProgress] = []

    async def until_published(self, plan: QueryPlan, host: Host) -> Summary:
        attempts, sample_was_wrong = 0, False
        while True:
            try:
                return await self._attempt(plan, host)
            except _WorkerLostError as error:
                if (attempts := attempts + 1) == ATTEMPTS_MAX:
                    raise WorkerError(f"{error}; the query has failed {attempts} times") from error
                self._events.append(f"{error}; the query starts again on new workers")
            except ColumnTypeError as error:  # a type was inferred from a sample
                if sample_was_wrong:
                    raise
                sample_was_wrong, planning = True, partial(plan_query, self._job, whole_csv=True)
                plan = await anyio.to_thread.run_sync(planning)
                self._events.append(f"read twice: {error}")

    async def _attempt(self, plan: QueryPlan, host: Host) -> Summary:
        spec, run_id = self._spec, secrets.token_hex(4)
        self._workers, self._reports, self._stages = {}, {}, []
        with ExitStack() as stack:
            output = table = removal = None
            if self._job.writes_files:
                table = await anyio.to_thread.run_sync(open_table, spec.target)
                output = stack.enter_context(open_output(spec.target, run_id))
            else:
                async for stale in anyio.Path(spec.out).iterdir():
                    await stale.unlink()
            try:
                async with supervise(host, "laminar.query", TIMEOUTS) as supervisor:
                    peers = await self._start(supervisor, run_id)
                    place = output.place if output else None
                    without_stages = replace(plan, root=None, shared=())
                    await self._send(Assignment(spec, without_stages, peers, run_id, place))
                    results = await self._run_stages(supervisor, plan)
                    await supervisor.stop(self._workers.values())
            except BaseExceptionGroup as group:
                raise_most_relevant(group)
            files = [file for result in results for file in result.files]
            await anyio.to_thread.run_sync(_check_inputs, plan)
            notes = (*plan.notes, *dict.fromkeys(n for result in results for n in result.notes))
            if output is not None:
                if (written := sum(file.rows for file in files)) != self._stages[-1].rows:
                    raise JobError(
                        f"row count mismatch: {self._stages[-1].rows:,} in the result, "
                        f"{written:,} written; nothing was published"
                    )
                self._show("publishing")
                notes += await anyio.to_thread.run_sync(output.publish, files)
                removal = output.removal
        if table is not None:
            schema = next(result.schema for result in results if result.schema)
            removal = await anyio.to_thread.run_sync(add_output, table, spec.target, files, schema)
        summary = self._summary(plan, sum(file.size_bytes for file in files), notes)
        return with_removal(summary, removal, spec.writing.table)

    async def _start(self, supervisor: WorkerSupervisor, run_id: str) -> dict[str, str]:
        """The addresses of the workers; those that are late do not take part."""
        spec, overdue = self._spec, False
        peers: dict[str, str] = {}
        mode = "with-functions" if self._job.functions else "without-functions"
        supervisor.on_warning = self._warn
        for number in range(spec.workers):
            name = f"worker-{number:04}"
            arguments = [name, str(spec.workers), str(spec.memory_limit_bytes), run_id, mode]
            self._workers[name] = await supervisor.spawn(f"worker {number}", arguments)
        self._show("starting")
        while len(peers) < spec.workers and not overdue:
            name, message = await self._next(supervisor)
            overdue = isinstance(message, WaitExpired)
            if isinstance(message, Ready):
                peers[name] = message.address
        for name in self._workers.keys() - peers.keys():
            late = self._workers.pop(name)
            late.process.kill()
            self._warn(f"{late.name} has not started in time; the query runs without it")
        return peers

    async def _run_stages(self, supervisor: WorkerSupervisor, plan: QueryPlan) -> list[StageDone]:
        memory = Memory(self._spec.memory_limit_bytes)
        planner = StagePlanner(len(self._workers), memory.broadcast_bytes, plan.scanned_bytes)
        steps = planner.stages(plan.root, plan.schema, plan.shared)
        stage = next(steps)
        while True:
            results = await self._run_stage(supervisor, stage, plan.describe(stage))
            if stage.output is None:
                return results
            stage = steps.send(Size(self._stages[-1].rows, self._stages[-1].size_bytes))

    async def _run_stage(
        self, supervisor: WorkerSupervisor, stage: Stage, description: str
    ) -> list[StageDone]:
        started = time.perf_counter()
        results: list[StageDone] = []
        spilled_before = sum(earlier.spilled_bytes for earlier in self._stages)
        self._stages.append(StageProgress(stage.number, description))
        await self._send(stage)
        while len(results) < len(self._workers):
            _, message = await self._next(supervisor)
            if isinstance(message, Rows):
                self._keep(message)
                continue
            if isinstance(message, StageDone):
                results.append(message)
            reports = self._reports.values()
            current = [report for report in reports if report.stage == stage.number]
            self._stages[-1] = replace(
                self._stages[-1],
                rows=sum(report.rows for report in current),
                size_bytes=sum(report.size_bytes for report in current),
                spilled_bytes=sum(report.spilled_bytes for report in reports) - spilled_before,
                seconds=time.perf_counter() - started,
                is_finished=len(results) == len(self._workers),
            )
            self._show("running")
        return results

    async def _next(self, supervisor: WorkerSupervisor) -> tuple[str, object]:
        """The next event of a worker that takes part; raises if it ends the attempt."""
        while True:
            event = await supervisor.next_event()
            name = next((name for name, it in self._workers.items() if it is event.worker), None)
            if name is None:
                continue
            if isinstance(event, Exited):
                raise _WorkerLostError(event.reason)
            message = protocol.decode_report(event.line) if isinstance(event, Message) else event
            match message:
                case Failure(kind=protocol.PEER_FAILURE):
                    raise _WorkerLostError(f"{event.worker.name} failed: {message.message}")
                case Failure():
                    raise message.error()
                case Report():
                    self._reports[name] = message
                case LinkFailure(peer, reason, lost):
                    supervisor.link_failed(event.worker, self._workers[peer], reason, lost=lost)
            return name, message

    async def _send(self, command: protocol.ToWorker) -> None:
        data = protocol.encode_command(command)
        for worker in self._workers.values():
            await worker.process.write(data)

    def _keep(self, rows: Rows) -> None:
        try:
            with Path(self._spec.out, f"{rows.task:09}.arrows").open("ab") as file:
                file.write(rows.data)
        except OSError as error:
            raise OutputError(
                f"cannot keep the result in {self._spec.out}: {error.strerror}; set TMPDIR to a "
                "larger disk, or write the result with --out"
            ) from error

    def _warn(self, text: str) -> None:
        self._events.append(text)
        if self._on_progress is None:  # nothing else would show it while the job waits
            _log.warning("%s", text)

    def _show(self, phase: str) -> None:
        if self._on_progress is None:
            return
        workers, reports = self._workers.values(), map(self._reports.get, self._workers)
        self._on_progress(
            Snapshot(
                phase=phase,
                seconds=time.perf_counter() - self._started,
                rows_total=None,
                bytes_total=0,
                files=0,
                workers=tuple(report.progress if report else None for report in reports),
                pids=tuple(worker.process.pid for worker in workers),
                silent_s=tuple(it.silent_s * (it.silent_s >= TIMEOUTS.warning_s) for it in workers),
                losses=tuple(self._events),
                stages=tuple(self._stages),
            )
        )

    def _summary(self, plan: QueryPlan, bytes_written: int, notes: Sequence[str]) -> Summary:
        *exchanges, result = self._stages
        seconds = time.perf_counter() - self._started
        progress = [report.progress for report in self._reports.values()]
        return Summary(
            rows=result.rows,
            seconds=seconds,
            rows_per_second=result.rows / seconds,
            bytes_shuffled=sum(stage.size_bytes for stage in exchanges),
            bytes_sent=sum(one.bytes_sent for one in progress),
            bytes_unencoded=sum(one.bytes_unencoded for one in progress),
            bytes_written=bytes_written,
            bytes_spilled=sum(stage.spilled_bytes for stage in self._stages),
            workers=len(self._workers),
            threads=self._spec.threads,
            partitions=plan.partitions,
            peak_rss_bytes=max(one.peak_rss_bytes for one in progress),
            output=display_name(self._spec.out) if self._job.writes_files else "",
            notes=(*notes, *dict.fromkeys(self._events)),
            stages=tuple(self._stages),
        )


def _check_inputs(plan: QueryPlan) -> None:
    """Laminar's readers check this themselves; DataFusion's scan does not."""
    for table in plan.tables:
        for split in table.files if table.is_plain else ():
            check_unchanged(split)
