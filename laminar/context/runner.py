"""Plans the jobs of a context, and runs each on workers of the right size."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final

from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Program, run_program
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import CallOptions, Name, WorkerOptions, WriteOptions
from laminar.batch.request.sizing import Sizing
from laminar.batch.request.spec import JobSpec, NamedInput
from laminar.batch.summary import Summary, log_notes
from laminar.compute.function import WORKER_MODULES, PackedFunction
from laminar.compute.program import FunctionProgram
from laminar.context.notebook import ProgressBar
from laminar.context.workers import Workers
from laminar.hosting.user_modules import module_versions

if TYPE_CHECKING:  # a call of map_partitions alone does not wait for the query planner to load
    from laminar.query.job import QueryPlan, SqlJob

TEXT_HASHING: Final = ("polars", "polars_hash")
"""A worker otherwise imports these at its first text key, which would delay that call."""


class Runner:
    """``is_kept`` tells whether the workers outlast one call."""

    def __init__(self, options: WorkerOptions, *, is_kept: bool) -> None:
        self._options, self._is_kept = options, is_kept
        self._is_remote = options.on is not None
        size = options.workers, options.threads, options.memory_limit_bytes
        self.for_queries = Sizing(*size)
        # A call of a function has a worker to itself, and by default each core has one.
        self.for_functions = Sizing.of_function(*size)
        # Pods end with their workers, so there is no second set.
        if is_kept and (size[:2] != (None, None) or options.on == "kubernetes"):
            self.for_functions = self.for_queries
        self.workers, self.cache = Workers(options), InputCache()
        self._state: dict[str, object] = {}
        """What the workers may have taken from this process."""

    def start(self) -> None:
        """Workers on this machine are ready when it returns; those of a cluster are requested."""
        from laminar.query import program as query_program

        has_sql = find_spec("datafusion") is not None
        sizing = self.for_queries if has_sql else self.for_functions
        modules = [*(query_program.WORKER_MODULES if has_sql else WORKER_MODULES), *TEXT_HASHING]
        self._restart_if_changed(runs_user_code=False)
        self.workers.size(sizing)
        self.workers.run(sizing, modules, Pool.start)
        if has_sql:
            import_module("datafusion")  # while the workers start, rather than in the first query
        if not self._is_remote:
            self.workers.run(sizing, modules, Pool.wait_ready)

    def spec(
        self,
        named: tuple[NamedInput, ...],
        partitions: int | None,
        sizing: Sizing,
        out: Name,
        writing: WriteOptions,
    ) -> JobSpec:
        """A cluster chooses the size later, once the inputs are staged."""
        size = sizing.on_cluster([1]) if self._is_remote else sizing.on_this_machine()
        fields = writing.spec_fields() | {"spill_dirs": self._options.spill_dirs}
        return JobSpec.of_named(
            named, partitions, size, sizing=sizing, out=os.fspath(out), **fields
        )

    def with_workers(self, job: SqlJob) -> SqlJob:
        """Reserve the workers of a query, whose plan depends on their size."""
        self._restart_if_changed(runs_user_code=bool(job.functions))
        return replace(job, spec=job.spec.resized(self.workers.size(self.for_queries)))

    def run_query(self, job: SqlJob, plan: QueryPlan, monitor: Monitor) -> Summary:
        """``job`` is a result of :meth:`with_workers`."""
        from laminar.query import program as query_program

        program = query_program.QueryProgram(job, plan, self.cache, self._is_remote)
        return self._run(program, self.for_queries, query_program.WORKER_MODULES, monitor)

    def run_function(
        self,
        spec: JobSpec,
        function: PackedFunction,
        monitor: Monitor,
        *,
        writes_files: bool,
        calls: CallOptions,
        is_resumable: bool,
    ) -> Summary:
        """Reserve the workers of a function, and call it on each partition."""
        self._restart_if_changed(runs_user_code=True)
        program = FunctionProgram.of(
            spec.resized(self.workers.size(self.for_functions)),
            function,
            writes_files=writes_files,
            is_remote=self._is_remote,
            calls=calls,
            is_resumable=is_resumable,
        )
        return self._run(program, self.for_functions, WORKER_MODULES, monitor)

    def _restart_if_changed(self, *, runs_user_code: bool) -> None:
        """A worker cannot forget a module that it has imported, nor its environment variables."""
        if not self._is_kept:
            return
        state: dict[str, object] = {**module_versions()} if runs_user_code else {}
        if not self._is_remote:
            # pytest changes this variable for each test, which would restart a fixture's workers.
            state["os.environ"] = {**os.environ, "PYTEST_CURRENT_TEST": ""}
        if any(state.get(key, old) != old for key, old in self._state.items()):
            self.workers.stop()
        self._state |= state

    def _run(
        self,
        program: Program,
        sizing: Sizing,
        modules: Sequence[str],
        monitor: Monitor,
    ) -> Summary:
        bar, outcome = None if monitor.on_progress else ProgressBar.in_kernel(), "stopped"
        show = bar.record if bar else monitor.on_progress
        run = partial(
            run_program,
            program,
            on_progress=show,
            wants_totals=program.writes_files,
            monitor=monitor,
        )
        try:
            summary = self.workers.run(sizing, modules, run, bar.draw if bar else None)
            outcome = "finished"
        finally:
            if bar:
                bar.draw(outcome)
        return log_notes(monitor.finished(summary), monitor.snapshot.losses)
