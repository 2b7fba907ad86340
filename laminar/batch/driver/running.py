"""Runs a program on a pool: opens the output, runs the stages, and publishes the result."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol, runtime_checkable

import anyio.to_thread

from laminar.batch.driver.call_policy import excessive_bytes
from laminar.batch.driver.job import Job, JobRequest
from laminar.batch.driver.pool import Pool
from laminar.batch.output.publisher import Destination, TaskOutput, task_output
from laminar.batch.output.results import TaskFiles
from laminar.batch.output.resume_checks import with_restarts
from laminar.batch.protocol import JobSettings
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import CallOptions
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import OnProgress, Summary
from laminar.errors import QueryError


@dataclass(frozen=True, slots=True)
class Outcome:
    """What the stages of a job have produced."""

    result: TaskFiles
    partitions: int
    notes: Sequence[str]


class Program(Protocol):
    """The logic of one kind of job: a SQL query, or ``map_partitions``."""

    @property
    def spec(self) -> JobSpec:
        """The job's inputs, its output and the size of its workers."""

    @property
    def writes_files(self) -> bool:
        """Whether the result is published as files.

        If not, ``spec.out`` is a temporary folder, where the result waits for the caller.
        """

    @property
    def calls(self) -> CallOptions:
        """The retries and the timeout for calls of the user's functions."""

    @property
    def may_be_small(self) -> bool:
        """See :class:`~laminar.batch.driver.job.JobRequest`."""

    def settings(self, destination: Destination) -> JobSettings:
        """The settings that the workers need for all tasks of the job."""

    async def run(self, job: Job, pool: Pool, output: TaskOutput, *, cautious: bool) -> Outcome:
        """Run the job's stages; if ``cautious``, conclude nothing from samples of the inputs."""

    def adapt_summary(self, summary: Summary) -> Summary:
        """Adapt the final ``summary`` to what this kind of job reports."""


@runtime_checkable
class Recoverable(Protocol):
    """A program that has another plan for values that its first plan cannot compute."""

    async def fallback_after(self, error: QueryError) -> Program | None:
        """Return the program to run instead, or None if ``error`` is final."""


async def run_program(
    program: Program,
    pool: Pool,
    on_progress: OnProgress | None,
    *,
    wants_totals: bool = True,
    monitor: Monitor | None = None,
) -> Summary:
    """Run ``program`` until its result is published, or is in ``program.spec.out``.

    If a sample of the inputs proves misleading, for example about a column's type, the program runs
    once more without relying on samples. If earlier work does not fit, the program starts over.

    Raises a :class:`~laminar.errors.LaminarError`. A failure or cancellation leaves no output.
    """
    started = time.perf_counter()
    is_watched = monitor is not None and monitor.is_watched
    if monitor is not None:
        displayed_spec = program.spec
        if not program.writes_files:
            displayed_spec = replace(displayed_spec, out=os.devnull)
        monitor.begin(displayed_spec)

    def request_for(destination: Destination) -> JobRequest:
        store_folder = None
        if (store := program.spec.process.shuffle_store) is not None:
            from laminar.batch.driver.shuffle_store import new_job_folder

            store_folder = new_job_folder(store)
        settings = replace(
            program.settings(destination),
            process=program.spec.process,
            store_folder=store_folder,
            samples_keys=is_watched,
            call_timeout_s=program.calls.task_timeout_s,
            excessive_bytes=excessive_bytes(program.spec.memory_limit_bytes),
        )
        return JobRequest(
            settings,
            destination,
            started,
            on_progress,
            wants_totals=wants_totals or is_watched,
            retries=program.calls.retry_count,
            monitor=monitor,
            may_be_small=program.may_be_small,
        )

    while True:
        try:
            return await with_restarts(partial(_run_once, program, pool, request_for))
        except QueryError as error:
            if not isinstance(program, Recoverable):
                raise
            fallback = await program.fallback_after(error)
            if fallback is None:
                raise
        program = fallback


async def _run_once(
    program: Program,
    pool: Pool,
    request_for: Callable[[Destination], JobRequest],
    warnings: Sequence[str],
    cautious: bool,
) -> Summary:
    spec = program.spec
    if cautious:
        spec = replace(spec, resume=False)  # what the misled run has finished may be wrong
    with ExitStack() as stack:
        output_context = task_output(spec, writes_files=program.writes_files)
        output = await anyio.to_thread.run_sync(stack.enter_context, output_context)
        async with pool.job(request_for(output.destination)) as job:
            for warning in warnings:
                job.warn(warning)
            outcome = await program.run(job, pool, output, cautious=cautious)
        files = outcome.result.files
        job.enter_phase("publishing" if program.writes_files else job.phase)
        try:
            published = await anyio.to_thread.run_sync(output.publish, files, outcome.result.schema)
        finally:
            job.take_snapshot()
    summary = job.summary(
        rows=sum(file.rows for file in files),
        bytes_written=sum(file.size_bytes for file in files),
        partitions=outcome.partitions,
        notes=(*outcome.notes, *outcome.result.notes),
    )
    return published.added_to(program.adapt_summary(summary))
