"""``laminar.Context``: workers, inputs and views that last from one call to the next."""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, Self, overload

import pyarrow as pa

from laminar.batch.distributed_input import engine_of
from laminar.batch.driver.pool import Pool
from laminar.batch.driver.running import Program, run_program
from laminar.batch.hosts import serve_if_agent
from laminar.batch.inputs import (
    Data,
    checked_data,
    input_names,
    reading_inputs,
    with_options,
    with_staged,
)
from laminar.batch.options import (
    Columns,
    Name,
    PerInput,
    ReadOptions,
    WorkerOptions,
    WriteOptions,
    check_all_taken,
    taken,
    takes,
)
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.results import no_result, read_result
from laminar.batch.sizing import Sizing
from laminar.batch.spec import JobSpec, NamedInput
from laminar.batch.summary import OnProgress, Summary, log_notes
from laminar.context.inputs import KeptInputs
from laminar.context.notebook import ProgressBar
from laminar.context.workers import Workers
from laminar.errors import ClosedError, ConfigError
from laminar.hosting.user_modules import module_versions
from laminar.io.input_options import InputOptions
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.script import Parameters, Session
from laminar.query.views import Views
from laminar.repartition.compute.function import WORKER_MODULES, PackedFunction
from laminar.repartition.compute.keys import with_keys
from laminar.repartition.compute.program import FunctionProgram

if TYPE_CHECKING:  # a call of map_partitions alone does not wait for the query planner to load
    from laminar.query.job import SqlJob

TEXT_HASHING: Final = ("polars", "polars_hash")
"""A worker otherwise imports these at its first text key, which would delay that call."""


class Context:
    """Runs queries and functions on workers that it keeps, with their connections.

    ::

        with laminar.Context(inputs={"orders": "orders/"}, workers=8) as context:
            context.sql("create view recent as select * from orders where year = 2026")
            context.sql("select count(*) from recent").read_all()

    It takes the options of :func:`~laminar.sql` for workers and inputs, and each call takes the
    rest. Every call sees the files as they are then; an input in memory is read once, here. Calls
    run one at a time, and it stays usable after one fails or is interrupted.

    Without ``with``, the workers stop at :meth:`close`, or when the context is dropped.
    """

    _is_kept = True

    @takes(WorkerOptions, ReadOptions)
    def __init__(self, inputs: Mapping[str, Data] | None = None, **options: Any) -> None:
        self._options, reading = taken(WorkerOptions, options), taken(ReadOptions, options)
        check_all_taken("Context", options)
        size = self._options.workers, self._options.threads, self._options.memory_limit_bytes
        self._for_queries = Sizing(*size)
        # A call of a function has a worker to itself, and by default each core has one.
        self._for_functions = Sizing.of_function(*size)
        # Pods end with their workers, so there is no second set.
        if self._is_kept and (size[:2] != (None, None) or self._options.on == "kubernetes"):
            self._for_functions = self._for_queries
        self._common = {
            name: it for name, it in reading.given.items() if not isinstance(it, Mapping)
        }
        self._staging = reading.staging
        self._views, self._cache = Views(), InputCache()
        self._state: dict[str, object] = {}
        """What the workers may have taken from this process."""
        self._pid, self._turn = os.getpid(), threading.Lock()
        data = checked_data({} if inputs is None else inputs, self._options.on)
        named = with_options(self._named(data), reading.given)
        serve_if_agent(self._options)
        with ExitStack() as kept:
            beside = kept.enter_context(temporary_folder()) / "out" if _is_distributed(data) else ""
            self._inputs = KeptInputs(self._staged(named, data, kept, beside, None))
            self._workers = Workers(self._options)
            kept.callback(self._workers.close)
            if self._is_kept:
                self._start()
            self._close = weakref.finalize(self, _close_in, self._pid, kept.pop_all())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the workers. Results that were returned stay readable. Idempotent."""
        self._close()

    @overload
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        explain: Literal[True],
        **options: Any,
    ) -> str: ...
    @overload
    def sql(
        self, query: str, inputs: Mapping[str, Data] | None = None, *, out: Name, **options: Any
    ) -> Summary: ...
    @overload
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: None = None,
        **options: Any,
    ) -> pa.RecordBatchReader: ...
    @takes(ReadOptions, WriteOptions)
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: Name | None = None,
        params: Parameters | None = None,
        time_zone: str | None = None,
        udfs: Sequence[object] = (),
        idempotent: bool = False,
        explain: bool = False,
        partitions: int | None = None,
        on_progress: OnProgress | None = None,
        **options: Any,
    ) -> Summary | pa.RecordBatchReader | str:
        """See :func:`~laminar.sql`. ``inputs`` are added to those of the context, for this call.

        Views stay until ``DROP VIEW``. A call without a query returns a reader without columns.
        """
        from laminar.query import planning
        from laminar.query import program as query_program
        from laminar.query.job import SqlJob

        reading, writing = taken(ReadOptions, options), taken(WriteOptions, options)
        check_all_taken("sql", options)
        data = checked_data({} if inputs is None else inputs, self._options.on)
        own = [one for name, one in self._inputs.by_name.items() if name not in data]
        named = with_options([*own, *self._named(data)], reading.given)
        with self._call() as (result_kept, inputs_kept):
            folder = result_kept.enter_context(temporary_folder()) if out is None else out
            spec = self._spec(named, partitions, self._for_queries, folder, writing)
            job = SqlJob.of(
                query,
                spec,
                writes_files=out is not None,
                functions=tuple(udfs),
                session=Session.of(params, time_zone),
                is_idempotent=idempotent,
            )
            spec = job.spec.with_inputs(
                self._staged(named, data, inputs_kept, folder, reading.staging)
            )
            self._restart_if_changed(runs_user_code=bool(udfs))
            if self._is_kept or not explain:
                spec = spec.resized(self._workers.size(self._for_queries))
            job = replace(job, spec=spec)
            views, rest = self._without_views(job)
            if rest is None:
                if out is not None or explain:
                    raise ConfigError("out and explain require a query, but there are only views")
                self._views = views
                return no_result()
            with views.blaming(rest.text, partial(self._check, job)):
                if explain:
                    return planning.explain(rest, self._cache)
                plan = planning.plan_query(rest, self._cache)
            program = query_program.QueryProgram(rest, plan, self._cache, self._is_remote)
            modules = query_program.WORKER_MODULES
            result = self._run(program, self._for_queries, modules, on_progress, result_kept)
            self._views = views
            return result

    @overload
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        out: Name,
        **options: Any,
    ) -> Summary: ...
    @overload
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        out: None = None,
        **options: Any,
    ) -> pa.RecordBatchReader: ...
    @takes(ReadOptions, WriteOptions)  # type: ignore[misc] # all require by
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        by: PerInput[Columns],
        out: Name | None = None,
        broadcast: Columns | Mapping[str, Data] = (),
        partitions: int | None = None,
        idempotent: bool = False,
        on_progress: OnProgress | None = None,
        **options: Any,
    ) -> Summary | pa.RecordBatchReader:
        """See :func:`~laminar.map_partitions`.

        ``inputs`` maps the function's arguments to data, or lists inputs of the context. By default
        it gets those that ``by`` and ``broadcast`` name, or all if ``by`` is not a mapping.
        """
        reading, writing = taken(ReadOptions, options), taken(WriteOptions, options)
        check_all_taken("map_partitions", options)
        whole = [broadcast] if isinstance(broadcast, str) else list(broadcast)
        if inputs is None:
            inputs = [*by] if isinstance(by, Mapping) else [*self._inputs.by_name]
        listed = () if isinstance(broadcast, Mapping) else whole
        own = self._inputs.listed(inputs, listed, self._views.names)
        data = checked_data(
            {} if own and not isinstance(inputs, Mapping) else inputs, self._options.on
        )
        if isinstance(broadcast, Mapping):
            if twice := data.keys() & broadcast.keys():
                raise ConfigError(f"both inputs and broadcast have data for {min(twice)!r}")
            data |= checked_data(broadcast, self._options.on)
        if out is None and (writing.table or writing.partition_by or writing.append):
            raise ConfigError("table, partition_by and append require out")
        own = [*self._inputs.used(one for one in own if one.name not in data)]
        named = with_keys(with_options([*own, *self._named(data)], reading.given), by, whole)
        packed = PackedFunction.of(function, [one.name for one in named])
        with self._call() as (result_kept, inputs_kept):
            folder = (
                result_kept.enter_context(temporary_folder()) / "result" if out is None else out
            )
            if out is None:
                writing = replace(writing, output_format="arrow")
                os.mkdir(folder)
            spec = self._spec(named, partitions, self._for_functions, folder, writing)
            spec = spec.with_inputs(self._staged(named, data, inputs_kept, folder, reading.staging))
            self._restart_if_changed(runs_user_code=True)
            spec = spec.resized(self._workers.size(self._for_functions))
            program = FunctionProgram.of(
                spec,
                packed,
                writes_files=out is not None,
                is_remote=self._is_remote,
                is_idempotent=idempotent,
            )
            return self._run(program, self._for_functions, WORKER_MODULES, on_progress, result_kept)

    # -- inputs ------------------------------------------------------------------------------

    def _named(self, data: Mapping[str, Data]) -> tuple[NamedInput, ...]:
        sources = {name: input_names(one) for name, one in data.items()}
        return reading_inputs(sources, InputOptions(), **self._common)

    def _staged(
        self,
        named: Sequence[NamedInput],
        data: Mapping[str, Data],
        kept: ExitStack,
        out: Name,
        staging: Name | None,
    ) -> tuple[NamedInput, ...]:
        on, scheduler = self._options.on, self._options.scheduler
        if on == "ray" and _is_distributed(data) and hasattr(self, "_workers"):
            self._workers.stop()  # Ray's own tasks need the cores
        staging = staging or self._staging
        return with_staged(named, data, kept, out=out, staging=staging, on=on, scheduler=scheduler)

    def _spec(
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

    def _without_views(self, job: SqlJob) -> tuple[Views, SqlJob | None]:
        """The views after the statements of ``job``, and its query on them."""
        if not self._is_kept:
            return self._views, job
        views, query = self._views.after(job.text, partial(self._check, job), self._inputs.by_name)
        return views, None if query is None else self._on_views(job, views, query)

    def _on_views(self, job: SqlJob, views: Views, query: str) -> SqlJob:
        statements = views.needed_by(query)
        inputs = self._inputs.used(job.spec.named_inputs, " ".join([*statements, query]))
        return replace(job, text=query, views=statements, spec=job.spec.with_inputs(inputs))

    def _check(self, job: SqlJob, views: Views, query: str) -> None:
        from laminar.query import planning

        job = replace(self._on_views(job, views, query), writes_files=False)
        planning.plan_query(job, self._cache)

    # -- workers -----------------------------------------------------------------------------

    @property
    def _is_remote(self) -> bool:
        return self._options.on is not None

    def _start(self) -> None:
        """Workers on this machine are ready when it returns; those of a cluster are requested."""
        from laminar.query import program as query_program

        has_sql = find_spec("datafusion") is not None
        sizing = self._for_queries if has_sql else self._for_functions
        modules = [*(query_program.WORKER_MODULES if has_sql else WORKER_MODULES), *TEXT_HASHING]
        self._restart_if_changed(runs_user_code=False)
        self._workers.size(sizing)
        self._workers.run(sizing, modules, Pool.start)
        if has_sql:
            import_module("datafusion")  # while the workers start, rather than in the first query
        if not self._is_remote:
            self._workers.run(sizing, modules, Pool.wait_ready)

    def _restart_if_changed(self, *, runs_user_code: bool) -> None:
        """A worker cannot forget a module that it has imported, nor its environment variables."""
        if not self._is_kept:
            return
        state: dict[str, object] = {**module_versions()} if runs_user_code else {}
        if not self._is_remote:
            state["os.environ"] = dict(os.environ)
        if any(state.get(key, old) != old for key, old in self._state.items()):
            self._workers.stop()
        self._state |= state

    @contextmanager
    def _call(self) -> Iterator[tuple[ExitStack, ExitStack]]:
        """Inputs may be staged inside the result's temporary folder, so they are deleted first."""
        if os.getpid() != self._pid:
            raise ClosedError("this context belongs to the parent process: create another one")
        if self._workers.is_calling:
            raise ConfigError("on_progress cannot call the context that is running its job")
        with self._turn, ExitStack() as result_kept, ExitStack() as inputs_kept:
            if not self._close.alive:
                raise ClosedError("this context is closed: create another one")
            yield result_kept, inputs_kept

    def _run(
        self,
        program: Program,
        sizing: Sizing,
        modules: Sequence[str],
        on_progress: OnProgress | None,
        kept: ExitStack,
    ) -> Summary | pa.RecordBatchReader:
        bar, outcome = None if on_progress else ProgressBar.in_kernel(), "stopped"
        show = bar.record if bar else on_progress
        run = partial(run_program, program, on_progress=show, wants_totals=program.writes_files)
        try:
            summary = log_notes(self._workers.run(sizing, modules, run, bar.draw if bar else None))
            outcome = "finished"
        finally:
            if bar:
                bar.draw(outcome)
        return summary if program.writes_files else read_result(Path(program.spec.out), kept)


def _is_distributed(data: Mapping[str, Data]) -> bool:
    return any(map(engine_of, data.values()))


def _close_in(pid: int, kept: ExitStack) -> None:
    """A fork has a copy of the context, but neither its thread nor its workers."""
    if os.getpid() == pid:
        kept.close()
