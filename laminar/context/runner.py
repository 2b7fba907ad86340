"""Runs the jobs of a context, each on workers of the right size.

By default, queries run on multi-threaded workers, and functions on one worker per core. Workers are
reused from job to job, and restart if the user's modules or the environment have changed.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

from laminar import compute, query
from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Program, run_program
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import Name, WriteOptions
from laminar.batch.request.sizing import Sizing
from laminar.batch.request.spec import JobSpec, NamedInput
from laminar.batch.request.worker_options import WorkerOptions
from laminar.batch.summary import Summary, log_notes
from laminar.compute.function import PackedFunction
from laminar.context.notebook import ProgressBar
from laminar.context.workers import WorkerPools
from laminar.hosting.user_modules import module_sources

if TYPE_CHECKING:  # a call of map_partitions alone does not wait for the query planner to load
    from laminar.query.job import QueryPlan, SqlJob

TEXT_HASHING_MODULES: Final = ("polars", "polars_hash")
"""Modules that a worker imports at its start, so that they do not delay its first text key."""


class JobRunner:
    """Runs queries and functions. With ``is_persistent``, the workers outlast one call."""

    def __init__(self, options: WorkerOptions, *, is_persistent: bool) -> None:
        self._options = options
        self._is_persistent = is_persistent
        self._is_remote = options.on is not None
        self.query_sizing = options.sizing()
        self.function_sizing = options.function_sizing()
        has_explicit_size = options.workers is not None or options.threads is not None
        # Pods end with their workers, so Kubernetes cannot have a second set of workers.
        if is_persistent and (has_explicit_size or options.on == "kubernetes"):
            self.function_sizing = self.query_sizing
        self.pools = WorkerPools(options)
        self.input_cache = InputCache()
        self._inherited_state: dict[str, object] = {}
        """The module versions and environment that the workers may have from this process."""

    def start_workers(self) -> None:
        """Start local workers and wait until they are ready, or request workers of a cluster."""
        has_sql = find_spec("datafusion") is not None
        sizing = self.query_sizing if has_sql else self.function_sizing
        task_modules = query.WORKER_MODULES if has_sql else compute.WORKER_MODULES
        modules = [*task_modules, *TEXT_HASHING_MODULES]
        self._stop_stale_workers(runs_user_code=False)
        self.pools.reserve(sizing)
        self.pools.run(sizing, modules, Pool.start)
        if has_sql:
            import_module("datafusion")  # while the workers start, rather than in the first query
        if not self._is_remote:
            self.pools.run(sizing, modules, Pool.wait_ready)

    def build_spec(
        self,
        inputs: tuple[NamedInput, ...],
        partitions: int | None,
        sizing: Sizing,
        out: Name,
        write_options: WriteOptions,
    ) -> JobSpec:
        """Build the specification of a job, without reserving workers."""
        # On a cluster this size is a placeholder, until the inputs are staged and workers reserved.
        size = sizing.on_cluster([1]) if self._is_remote else sizing.on_this_machine()
        fields = write_options.spec_fields() | {"process": self._options.process}
        return JobSpec.of_named(
            inputs, partitions, size, sizing=sizing, out=os.fspath(out), **fields
        )

    def reserve_query_workers(self, job: SqlJob) -> SqlJob:
        """Reserve workers, and return ``job`` with their size, on which its plan depends."""
        self._stop_stale_workers(runs_user_code=bool(job.functions))
        size = self.pools.reserve(self.query_sizing)
        return replace(job, spec=job.spec.resized(size))

    def run_query(self, job: SqlJob, plan: QueryPlan, monitor: Monitor) -> Summary:
        """Run a planned query on the workers that :meth:`reserve_query_workers` has reserved."""
        from laminar.query.program import QueryProgram

        program = QueryProgram(job, plan, self.input_cache, self._is_remote)
        return self._run(program, self.query_sizing, query.WORKER_MODULES, monitor)

    def run_function(
        self, spec: JobSpec, function: PackedFunction, monitor: Monitor, **options: Any
    ) -> Summary:
        """Reserve workers, and run a ``FunctionProgram`` that has these ``options``."""
        from laminar.compute.program import FunctionProgram

        self._stop_stale_workers(runs_user_code=True)
        size = self.pools.reserve(self.function_sizing)
        program = FunctionProgram.of(
            spec.resized(size), function, is_remote=self._is_remote, **options
        )
        return self._run(program, self.function_sizing, compute.WORKER_MODULES, monitor)

    def _stop_stale_workers(self, *, runs_user_code: bool) -> None:
        """Stop the workers if a user's module or the environment has changed since they got it.

        A worker cannot unload a module that it has imported, nor its environment variables.
        """
        if not self._is_persistent:
            return
        current: dict[str, object] = {}
        if runs_user_code:
            current.update(module_sources())
        if not self._is_remote:
            # pytest changes this variable for each test, which would restart a fixture's workers.
            current["os.environ"] = {**os.environ, "PYTEST_CURRENT_TEST": ""}
        common_keys = current.keys() & self._inherited_state.keys()
        if any(current[key] != self._inherited_state[key] for key in common_keys):
            self.pools.stop()
        self._inherited_state.update(current)

    def _run(
        self, program: Program, sizing: Sizing, modules: Sequence[str], monitor: Monitor
    ) -> Summary:
        """Run ``program``, and report its progress to the user's callback or a notebook's bar."""
        on_progress = monitor.on_progress
        on_wait = None
        progress_bar = None if on_progress else ProgressBar.in_kernel()
        if progress_bar is not None:
            on_progress = progress_bar.record
            on_wait = progress_bar.draw
        run_on_pool = partial(
            run_program,
            program,
            on_progress=on_progress,
            wants_totals=program.writes_files,
            monitor=monitor,
        )
        outcome = "stopped"
        try:
            summary = self.pools.run(sizing, modules, run_on_pool, on_wait)
            outcome = "finished"
        finally:
            if progress_bar is not None:
                self.pools.caller.wrap(progress_bar.draw)(outcome)
        return log_notes(monitor.finished(summary), monitor.snapshot.losses)
