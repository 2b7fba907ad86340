"""The course that every job of tasks takes: open its output, run its stages, and publish."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Protocol

import anyio.to_thread

from laminar.batch.driver.job import Job, JobRequest
from laminar.batch.driver.pool import Pool
from laminar.batch.protocol import JobSettings
from laminar.batch.publisher import Destination, task_output
from laminar.batch.results import TaskFiles
from laminar.batch.spec import JobSpec
from laminar.batch.summary import OnProgress, Summary
from laminar.errors import ColumnTypeError, ExtremeValueError, PartitioningError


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

    def settings(self, destination: Destination) -> JobSettings:
        """What the workers need for all its tasks."""

    async def run(self, job: Job, pool: Pool, *, cautious: bool) -> Outcome:
        """Run its stages; if ``cautious``, conclude nothing from samples of the inputs."""

    def completed(self, summary: Summary) -> Summary:
        """``summary`` as this kind of job reports it."""


async def run_program(
    program: Program, pool: Pool, on_progress: OnProgress | None, *, wants_totals: bool = True
) -> Summary:
    """Returns when the result is published, or is in ``program.spec.out``.

    Raises a :class:`~laminar.errors.LaminarError`. A failure or cancellation leaves no output.
    """
    started = time.perf_counter()

    async def attempt(*, cautious: bool) -> Summary:
        with ExitStack() as stack:
            opening = task_output(program.spec, writes_files=program.writes_files)
            output = await anyio.to_thread.run_sync(stack.enter_context, opening)
            to = output.destination
            settings = replace(program.settings(to), spill_dirs=program.spec.spill_dirs)
            request = JobRequest(settings, to, started, on_progress, wants_totals)
            async with pool.job(request) as job:
                outcome = await program.run(job, pool, cautious=cautious)
            files = outcome.result.files
            job.enter("publishing" if program.writes_files else job.phase)
            published = await anyio.to_thread.run_sync(output.publish, files, outcome.result.schema)
        rows, size = sum(it.rows for it in files), sum(it.size_bytes for it in files)
        summary = job.summary(
            rows, size, outcome.partitions, (*outcome.notes, *outcome.result.notes)
        )
        return published.added_to(program.completed(summary))

    try:
        return await attempt(cautious=False)
    except (ColumnTypeError, ExtremeValueError, PartitioningError) as misled:
        summary = await attempt(cautious=True)
        return replace(summary, notes=(*summary.notes, f"read twice: {misled}"))
