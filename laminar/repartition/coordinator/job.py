"""The coordinator's main loop: one `laminar shuffle` run.

The coordinator handles no rows and does not need Arrow: it delegates planning to a worker, assigns
splits, aggregates worker reports, and publishes the output when every row is accounted for.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path

import anyio.to_thread

from laminar.batch.output.publisher import publish
from laminar.batch.output.resume_checks import with_restarts
from laminar.batch.planner.request import PlanRequest
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import OnProgress, Summary
from laminar.errors import ResumeError
from laminar.hosting.host import Host
from laminar.hosting.local import LocalHost
from laminar.io.commit.output import Output, open_output
from laminar.io.commit.tables import open_table
from laminar.repartition.coordinator.run import Run
from laminar.repartition.coordinator.worker_slots import start_workers
from laminar.repartition.manifest import Manifest
from laminar.support.error_groups import raise_most_relevant


async def run_job(
    spec: JobSpec,
    on_progress: OnProgress | None = None,
    host: Host | None = None,
    monitor: Monitor | None = None,
) -> Summary:
    """Repartition; returns when the output is published. Workers run on this machine, or ``host``.

    Raises a :class:`~laminar.errors.LaminarError` with a one-line message on failure. A failure or
    cancellation leaves no output and no running process.
    """
    started = time.perf_counter()
    if monitor is not None:
        monitor.begin(spec)
    try:
        async with host or LocalHost(spec.workers) as host:
            attempt = partial(_attempt, spec, on_progress, monitor, host, started)
            return await with_restarts(attempt)
    except BaseExceptionGroup as group:
        raise_most_relevant(group)


async def _attempt(
    spec: JobSpec,
    on_progress: OnProgress | None,
    monitor: Monitor | None,
    host: Host,
    started: float,
    warnings: Sequence[str],
    whole_csv: bool,
) -> Summary:
    run_id = secrets.token_hex(4)
    table = await anyio.to_thread.run_sync(open_table, spec.target)
    spec = spec.for_table(table.writing if table else None)
    with ExitStack() as stack:
        output = open_output(spec.target, run_id)
        opened = cache(partial(stack.enter_context, output))

        @cache
        def requested() -> tuple[PlanRequest, Manifest | None, ResumeError | None]:
            if spec.resume or isinstance(spec.out, Path):  # a bucket is opened during planning
                opened()
            try:
                before = Manifest.decode(output.saved(), output.place) if output.resumed else None
                return _request(spec, output, before, whole_csv=whole_csv), before, None
            except ResumeError as error:
                return _request(spec, output, None, whole_csv=whole_csv), None, error

        workers, _, limit = (requested()[0].spec if spec.resume else spec).size
        try:
            async with start_workers(host, workers, limit) as pool:
                # Opened while the workers load, and cleaned up after all have stopped writing.
                request, before, mismatch = requested()
                run = Run(request, output, run_id, started, pool, on_progress, before, monitor)
                for warning in warnings:
                    run.warn(warning)
                try:
                    plan = await run.plan(opened)
                    if mismatch is not None:
                        raise mismatch  # only now: a job that cannot be planned discards no work
                    await run.through(plan)
                finally:
                    run.show()  # report the checkpointed rows even if the run fails
                await pool.stop()
        except BaseExceptionGroup as group:
            raise_most_relevant(group)
        run.show("publishing")
        stack.callback(run.record)
        published = await anyio.to_thread.run_sync(
            publish, spec, output, table, run.files.values(), run.schema
        )
    return published.added_to(run.summary())


def _request(
    spec: JobSpec, output: Output, before: Manifest | None, *, whole_csv: bool
) -> PlanRequest:
    """The plan request. Raises ``ResumeError`` if the run ``before`` had other options."""
    if spec.is_spark_table and spec.writing.append and (before is None or before.is_sorted):
        from laminar.batch.planner.output.appending import with_existing_order  # loads Arrow

        spec = with_existing_order(spec)
    if before is None:
        return PlanRequest(spec, whole_csv, output.place)
    if spec.sizing is not None:
        spec = spec.resized(spec.sizing.resumed(spec.size, before.workers))
    before.check_options(spec)
    return before.request(spec, output.place)
