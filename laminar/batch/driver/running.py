"""The course that every job of tasks takes: open its output, run its stages, and publish."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Protocol

import anyio.to_thread

from laminar.batch.driver.call_policy import excessive_bytes
from laminar.batch.driver.job import Job, JobRequest
from laminar.batch.driver.pool import Pool
from laminar.batch.output.publisher import Destination, TaskOutput, task_output
from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import JobSettings
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import CallOptions
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import OnProgress, Summary
from laminar.io.commit.outputs import MISLED


@dataclass(frozen=True, slots=True)
class Outcome:
    """What the stages of a job have produced."""

    result: TaskFiles
    partitions: int
    notes: Sequence[str]


class Program(Protocol):
    """A kind of job."""

    @property
    def spec(self) -> JobSpec:
        """Its inputs, its output and the size of its workers."""

    @property
    def writes_files(self) -> bool:
        """Otherwise ``spec.out`` is a temporary folder, where the result waits for the caller."""

    @property
    def calls(self) -> CallOptions:
        """What happens to calls of the user's functions that fail or hang."""

    def settings(self, destination: Destination) -> JobSettings:
        """What the workers need for all its tasks."""

    async def run(self, job: Job, pool: Pool, output: TaskOutput, *, cautious: bool) -> Outcome:
        """Run its stages; if ``cautious``, conclude nothing from samples of the inputs."""

    def completed(self, summary: Summary) -> Summary:
        """``summary`` as this kind of job reports it."""


async def run_program(
    program: Program,
    pool: Pool,
    on_progress: OnProgress | None,
    *,
    wants_totals: bool = True,
    monitor: Monitor | None = None,
) -> Summary:
    """Returns when the result is published, or is in ``program.spec.out``.

    Raises a :class:`~laminar.errors.LaminarError`. A failure or cancellation leaves no output.
    """
    started, is_watched = time.perf_counter(), bool(monitor and monitor.is_watched)
    if monitor is not None:
        monitor.begin(
            program.spec if program.writes_files else replace(program.spec, out=os.devnull)
        )

    def request_for(to: Destination) -> JobRequest:
        settings = replace(
            program.settings(to),
            spill_dirs=program.spec.spill_dirs,
            samples_keys=is_watched,
            call_timeout_s=program.calls.task_timeout_s,
            excessive_bytes=excessive_bytes(program.spec.memory_limit_bytes),
        )
        totals, retries = wants_totals or is_watched, program.calls.retry_count
        return JobRequest(settings, to, started, on_progress, totals, retries, monitor)

    async def attempt(*, cautious: bool) -> Summary:
        # What a misled attempt has finished may be wrong, so the next one does not resume it.
        spec = replace(program.spec, resume=False) if cautious else program.spec
        with ExitStack() as stack:
            opening = task_output(spec, writes_files=program.writes_files)
            output = await anyio.to_thread.run_sync(stack.enter_context, opening)
            async with pool.job(request_for(output.destination)) as job:
                outcome = await program.run(job, pool, output, cautious=cautious)
            files = outcome.result.files
            job.enter("publishing" if program.writes_files else job.phase)
            try:
                published = await anyio.to_thread.run_sync(
                    output.publish, files, outcome.result.schema
                )
            finally:
                job.record()
        rows, size = sum(it.rows for it in files), sum(it.size_bytes for it in files)
        summary = job.summary(
            rows, size, outcome.partitions, (*outcome.notes, *outcome.result.notes)
        )
        return published.added_to(program.completed(summary))

    try:
        return await attempt(cautious=False)
    except MISLED as misled:
        summary = await attempt(cautious=True)
        return replace(summary, notes=(*summary.notes, f"read twice: {misled}"))
