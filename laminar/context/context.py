"""``laminar.Context``: workers, inputs, tables and views that last from one call to the next."""

from __future__ import annotations

import atexit
import os
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Self, Unpack, overload

import pyarrow as pa

from laminar.batch.output.results import no_result, read_result
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.distributed_input import engine_of
from laminar.batch.request.hosts import serve_if_agent
from laminar.batch.request.inputs import (
    STREAM,
    Data,
    checked_data,
    input_names,
    reading_inputs,
    with_options,
)
from laminar.batch.request.options import (
    CallOptions,
    Columns,
    Name,
    PerInput,
    ReadOptions,
    ReportOptions,
    WorkerOptions,
    WriteOptions,
    check_all_taken,
    divided,
    taken,
    takes,
)
from laminar.batch.request.spec import NamedInput
from laminar.batch.summary import OnProgress, Summary
from laminar.compute.function import PackedFunction, name_of
from laminar.compute.keys import with_keys
from laminar.context import keywords
from laminar.context.catalog import Catalog, Entry, is_mentioned
from laminar.context.function_inputs import function_inputs
from laminar.context.runner import Runner
from laminar.context.storage import Storage
from laminar.errors import ClosedError, ConfigError
from laminar.io.input_options import InputOptions
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.script import Parameters, Session
from laminar.query.statements import Statement, all_of, analyzed_script, checked_statements

if TYPE_CHECKING:  # a call of map_partitions alone does not wait for the query planner to load
    from laminar.batch.report.server import DashboardServer
    from laminar.context.statement_runner import SqlCall


@keywords.explains(keywords.WorkerKeywords, keywords.ReadKeywords)
class Context:
    """Runs queries and functions on workers that it keeps, and keeps their results as tables.

    ::

        with laminar.Context(inputs={"orders": "orders/"}, workers=8) as context:
            context.sql("create table recent as select * from orders where year = 2026")
            context.sql("select count(*) from recent").read_all()

    Every call sees the files of an input as they are then; an input in memory is read once, here.
    Calls run one at a time. One that fails or is interrupted changes no table or view, and the
    context stays usable.

    ``dashboard``: True, or ``"HOST:PORT"``, shows the latest job at :attr:`dashboard_url`.

    Without ``with``, the workers stop at :meth:`close`, or when the context is dropped.
    """

    _is_kept = True

    @takes(WorkerOptions, ReadOptions)
    def __init__(
        self,
        inputs: Mapping[str, Data] | None = None,
        *,
        dashboard: bool | str = False,
        **options: Unpack[keywords.ContextKeywords],
    ) -> None:
        self._options, reading = divided("Context", options, WorkerOptions, ReadOptions)
        self._common = {
            name: value for name, value in reading.given.items() if not isinstance(value, Mapping)
        }
        self._runner = Runner(self._options, is_kept=self._is_kept)
        self._storage = Storage(self._options, reading.staging)
        self._pid, self._turn = os.getpid(), threading.Lock()
        data = checked_data({} if inputs is None else inputs)
        named = with_options(self._named(data), reading.given)
        serve_if_agent(self._options)
        with ExitStack() as kept:
            self._server: DashboardServer | None = None
            if ReportOptions(dashboard=dashboard).dashboard:
                from laminar.batch.report import server  # an HTTP server is slow to import

                self._server = kept.enter_context(server.DashboardServer(dashboard))
            kept.callback(self._storage.keep_only, ())
            kept.callback(self._runner.workers.close)
            self._catalog = Catalog().adding(map(Entry.of_input, self._staged(named, data, None)))
            if self._is_kept:
                self._runner.start()
            self._close = weakref.finalize(self, _close_in, self._pid, kept.pop_all())
        # The finalizer's own hook may run after Arrow's, which ends all access to buckets.
        atexit.register(self._close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def dashboard_url(self) -> str | None:
        """The address of its dashboard, if it has one."""
        return self._server.url if self._server else None

    def close(self) -> None:
        """Stop the workers and delete the tables. Returned results stay readable. Idempotent."""
        self._close()
        atexit.unregister(self._close)

    @takes(ReadOptions)
    def register(self, name: str, data: Data, **options: Unpack[keywords.RegisterKeywords]) -> None:
        """Add an input, or replace the input or table with this name. ``DROP TABLE`` removes it.

        ``data`` is anything that ``inputs`` takes. The options are the input options of
        :class:`Context`, each with the value for this input.
        """
        check_all_taken("register", options.keys() - keywords.RegisterKeywords.__optional_keys__)
        reading = ReadOptions(**dict[str, Any](options))
        by_name = {option: {name: value} for option, value in reading.given.items()}
        with self._call():
            self._catalog.check_free(name, ("input", "table"), "use another name, or drop it")
            named = with_options(self._named({name: data}), by_name)
            staged = self._staged(named, {name: data}, reading.staging)
            self._catalog = self._catalog.adding(map(Entry.of_input, staged))

    def schema(self, query: str, *, udfs: Sequence[object] = ()) -> pa.Schema:
        """The columns of the result of ``query``, which is planned but not run."""
        with self._call():
            monitor = Monitor(query, ReportOptions())
            return self._own_call(query, tuple(udfs), None, monitor).schema()

    @overload
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: Name | None = None,
        explain: Literal[True],
        **options: Unpack[keywords.QueryKeywords],
    ) -> str: ...
    @overload
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: Name,
        explain: Literal[False] = False,
        **options: Unpack[keywords.QueryKeywords],
    ) -> Summary: ...
    @overload
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: None = None,
        explain: Literal[False] = False,
        **options: Unpack[keywords.QueryKeywords],
    ) -> pa.RecordBatchReader: ...
    @overload
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: Name | None = None,
        explain: bool,
        **options: Unpack[keywords.QueryKeywords],
    ) -> Summary | pa.RecordBatchReader | str: ...
    @keywords.explains(
        keywords.QueryKeywords, keywords.JobKeywords, keywords.ReadKeywords, keywords.WriteKeywords
    )
    @takes(CallOptions, ReportOptions, ReadOptions, WriteOptions)
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: Name | None = None,
        params: Parameters | None = None,
        time_zone: str | None = None,
        udfs: Sequence[object] = (),
        explain: bool = False,
        partitions: int | None = None,
        on_progress: OnProgress | None = None,
        **options: Unpack[keywords.DataKeywords],
    ) -> Summary | pa.RecordBatchReader | str:
        """Like :func:`~laminar.sql`. ``inputs`` are added to those of the context, for this call.

        It also runs ``CREATE`` and ``DROP`` of tables and views, and ``SHOW TABLES``. A call
        without a query returns a reader without columns.
        """
        from laminar.context.statement_runner import SqlCall
        from laminar.query.job import SqlJob

        left = dict[str, Any](options)
        calls, monitor = taken(CallOptions, left), self._monitor(str(query), left, on_progress)
        reading, writing = divided("sql", left, ReadOptions, WriteOptions)
        data, runner = checked_data({} if inputs is None else inputs), self._runner
        with self._call() as result_files, monitor:
            own = [given for given in self._catalog.inputs if given.name not in data]
            named = with_options([*own, *self._named(data)], reading.given)
            folder = result_files.enter_context(temporary_folder()) if out is None else out
            job = SqlJob.of(
                query,
                runner.spec(named, partitions, runner.for_queries, folder, writing),
                writes_files=out is not None,
                functions=tuple(udfs),
                session=Session.of(params, time_zone),
                calls=calls,
            )
            analyzed = analyzed_script(job.text, has_out=out is not None)
            query = analyzed or job.text
            monitor.is_watched |= analyzed is not None
            *changes, last = checked_statements(query) if self._is_kept else [Statement(query)]
            _check_result(changes, last, has_out=out is not None, explains=explain)
            staged = self._staged(self._read_by(query, named), data, reading.staging, out)
            job = replace(job, spec=job.spec.with_inputs(staged))
            if self._is_kept or not explain:
                job = runner.with_workers(job)
            call = SqlCall(job, self._catalog, runner, self._storage, reading.staging, monitor)
            for statement in changes:
                call.apply(statement)
            if explain:
                return call.explain(last)
            summary = call.run(last)
            self._catalog = call.catalog
            if analyzed:
                return pa.table({"plan": [monitor.analysis()]}).to_reader()
            if summary is None:
                return no_result()
            return read_result(Path(folder), result_files) if out is None else summary

    @overload
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        by: PerInput[Columns],
        out: Name,
        **options: Unpack[keywords.FunctionKeywords],
    ) -> Summary: ...
    @overload
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        by: PerInput[Columns],
        into: str,
        **options: Unpack[keywords.FunctionKeywords],
    ) -> Summary: ...
    @overload
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        by: PerInput[Columns],
        out: None = None,
        **options: Unpack[keywords.FunctionKeywords],
    ) -> pa.RecordBatchReader: ...
    @keywords.explains(
        keywords.FunctionKeywords,
        keywords.JobKeywords,
        keywords.ReadKeywords,
        keywords.WriteKeywords,
    )
    @takes(CallOptions, ReportOptions, ReadOptions, WriteOptions)
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        by: PerInput[Columns],
        out: Name | None = None,
        into: str | None = None,
        broadcast: Columns | Mapping[str, Data] = (),
        partitions: int | None = None,
        resume: bool = False,
        on_progress: OnProgress | None = None,
        **options: Unpack[keywords.DataKeywords],
    ) -> Summary | pa.RecordBatchReader:
        """Like :func:`~laminar.map_partitions`, also on the tables and views of the context.

        Pass ``inputs=["orders"]`` for an input, table or view of the context, or
        ``inputs={"orders": path}`` for other data. By default the function gets what ``by`` and
        ``broadcast`` name, or all inputs if ``by`` is not a mapping.

        ``into`` names a new table of the context for the results; ``overwrite`` replaces one.
        """
        left = dict[str, Any](options)
        calls = taken(CallOptions, left)
        monitor = self._monitor(name_of(function), left, on_progress)
        reading, writing = divided("map_partitions", left, ReadOptions, WriteOptions)
        if out is None and (writing.table or writing.partition_by or writing.append):
            raise ConfigError("table, partition_by and append require out")
        if into is not None and (out is not None or not self._is_kept):
            raise ConfigError("into names a table of a laminar.Context, and excludes out")
        if out is None:  # only Arrow's own format keeps every type
            compression = writing.compression or (None if into is None else "lz4")
            writing = replace(writing, output_format="arrow", compression=compression)
        with self._call() as result_files, monitor:
            if into is not None:
                replaceable = ("input", "table") if writing.overwrite else ()
                self._catalog.check_free(into, replaceable, "drop it, or pass overwrite=True")
            own, data, whole = function_inputs(self._catalog, inputs, by, broadcast)
            named = with_keys(with_options([*own, *self._named(data)], reading.given), by, whole)
            is_resumable = out is not None and all(STREAM not in given.sources for given in named)
            if resume and not is_resumable:
                raise ConfigError(
                    "resume requires out, and inputs that are files: write them first"
                )
            packed = PackedFunction.of(function, [given.name for given in named])

            def run(folder: Name, *, writes_files: bool = True) -> Summary:
                runner = self._runner
                spec = runner.spec(named, partitions, runner.for_functions, folder, writing)
                staged = self._staged(named, data, reading.staging, out)
                stored = (self._with_files(given, reading.staging, monitor) for given in staged)
                spec = replace(spec.with_inputs(tuple(stored)), resume=resume)
                return runner.run_function(
                    spec,
                    packed,
                    monitor,
                    writes_files=writes_files,
                    calls=calls,
                    is_resumable=is_resumable,
                )

            if out is not None:
                return run(out)
            if into is not None:
                table, summary = self._storage.table(into, reading.staging, run)
                self._catalog = self._catalog.adding([Entry(table, "table")])
                return summary
            folder = result_files.enter_context(temporary_folder())
            run(folder, writes_files=False)
            return read_result(folder, result_files)

    def _monitor(self, title: str, options: dict[str, Any], show: OnProgress | None) -> Monitor:
        return Monitor(title, taken(ReportOptions, options), show, self._server)

    def _named(self, data: Mapping[str, Data]) -> tuple[NamedInput, ...]:
        sources = {name: input_names(given) for name, given in data.items()}
        return reading_inputs(sources, InputOptions(), **self._common)

    def _read_by(self, query: str, named: Sequence[NamedInput]) -> list[NamedInput]:
        """``named`` without the data in memory that ``query`` does not name; it stays unread."""
        statements = [query, *self._catalog.views.needed_by(query).values()]
        return [
            given
            for given in named
            if given.sources != (STREAM,) or is_mentioned(given.name, statements)
        ]

    def _staged(
        self,
        named: Sequence[NamedInput],
        data: Mapping[str, Data],
        staging: Name | None,
        out: Name | None = None,
    ) -> tuple[NamedInput, ...]:
        if self._options.on == "ray" and any(map(engine_of, data.values())):
            self._runner.workers.stop()  # Ray's own tasks need the cores
        return self._storage.staged(named, data, staging, out)

    def _with_files(self, given: NamedInput, staging: Name | None, monitor: Monitor) -> NamedInput:
        """The rows of a view are stored until the call ends."""
        if given.sources != (STREAM,) or given.name not in self._catalog.views.names:
            return given
        query = all_of(given.name)
        stored = self._own_call(query, (), staging, monitor).stored(given.name, query)
        return replace(given, sources=stored.sources)

    def _own_call(
        self,
        query: str,
        udfs: tuple[object, ...],
        staging: Name | None,
        monitor: Monitor,
    ) -> SqlCall:
        """A call on the context's own tables, with default options and without a result."""
        from laminar.context.statement_runner import SqlCall
        from laminar.query.job import SqlJob

        runner = self._runner
        spec = runner.spec(
            self._catalog.inputs, None, runner.for_queries, os.devnull, WriteOptions()
        )
        job = runner.with_workers(SqlJob.of(query, spec, writes_files=False, functions=udfs))
        return SqlCall(job, self._catalog, runner, self._storage, staging, monitor)

    @contextmanager
    def _call(self) -> Iterator[ExitStack]:
        """Yields what deletes the result. Afterwards, only the files of the catalog remain."""
        if os.getpid() != self._pid:
            raise ClosedError("this context belongs to the parent process: create another one")
        if self._runner.workers.is_calling:
            raise ConfigError("on_progress cannot call the context that is running its job")
        with self._turn, ExitStack() as result_files:
            if not self._close.alive:
                raise ClosedError("this context is closed: create another one")
            try:
                yield result_files
            finally:
                self._storage.keep_only(self._catalog.inputs)


def _check_result(
    changes: Sequence[Statement], last: Statement, *, has_out: bool, explains: bool
) -> None:
    if explains and any(statement.stores_rows for statement in changes):
        raise ConfigError("explain runs nothing, so create the earlier tables in another call")
    if not last.has_result and (has_out or (explains and not last.stores_rows)):
        raise ConfigError("out and explain require a query, but the last statement has no result")


def _close_in(pid: int, kept: ExitStack) -> None:
    """A fork has a copy of the context, but neither its thread nor its workers."""
    if os.getpid() == pid:
        kept.close()
