"""``laminar.Context``: workers, inputs, tables and views that last from one call to the next.

This module has the public methods, and the context's lock and lifetime. ``sql_call`` and
``function_call`` do the work of a call.
"""

from __future__ import annotations

import atexit
import os
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Literal, Self, Unpack, overload

import pyarrow as pa

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.hosts import serve_if_agent
from laminar.batch.request.inputs import (
    Data,
    checked_data,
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
    accepts_options,
    check_all_taken,
    pop_options,
    split_options,
)
from laminar.batch.summary import OnProgress, Summary
from laminar.compute.function import name_of
from laminar.context import keywords
from laminar.context.function_call import FunctionCall
from laminar.context.state import ContextState
from laminar.errors import ClosedError, ConfigError
from laminar.query.script import Parameters

if TYPE_CHECKING:
    from laminar.batch.report.server import DashboardServer


@keywords.append_option_docs(keywords.WorkerKeywords, keywords.ReadKeywords)
class Context:
    """A session that keeps its workers, inputs, tables and views for several queries and functions.

    ::

        with laminar.Context(inputs={"orders": "orders/"}, workers=8) as context:
            context.sql("create table recent as select * from orders where year = 2026")
            context.sql("select count(*) from recent").read_all()

    ``inputs`` maps table names to data: a path or URI, a list of them, an Arrow table or reader, a
    pandas or polars frame, a Ray Dataset or a Dask DataFrame. Each call sees the current files of
    an input. Data that is not in files is read once, when the context is created.

    ``dashboard``: pass True or ``"HOST:PORT"`` to show the latest job at :attr:`dashboard_url`.

    Calls run one at a time. A call that fails or is interrupted changes no table or view, and the
    context stays usable. Without ``with``, the workers stop at :meth:`close`, when the context is
    garbage collected, or when the program exits.
    """

    _is_persistent = True

    @accepts_options(WorkerOptions, ReadOptions)
    def __init__(
        self,
        inputs: Mapping[str, Data] | None = None,
        *,
        dashboard: bool | str = False,
        **options: Unpack[keywords.ContextKeywords],
    ) -> None:
        worker_options, read_options = split_options("Context", options, WorkerOptions, ReadOptions)
        state = ContextState(worker_options, read_options, is_persistent=self._is_persistent)
        self._state = state
        self._pid = os.getpid()
        self._call_lock = threading.Lock()
        self._dashboard: DashboardServer | None = None
        data = _optional_data(inputs)
        named_inputs = with_options(state.describe_inputs(data), read_options.given)
        serve_if_agent(worker_options)

        with ExitStack() as cleanup:
            if ReportOptions(dashboard=dashboard).dashboard:  # also validates the argument
                from laminar.batch.report import server  # an HTTP server is slow to import

                self._dashboard = cleanup.enter_context(server.DashboardServer(dashboard))
            cleanup.callback(state.storage.keep_only, ())
            cleanup.callback(state.job_runner.pools.close)
            state.register_inputs(named_inputs, data, staging=None)
            if self._is_persistent:
                state.job_runner.start_workers()
            self._finalizer = weakref.finalize(
                self, _close_unless_forked, self._pid, cleanup.pop_all()
            )
        # The finalizer's own exit hook may run after Arrow's, which ends all access to buckets.
        atexit.register(self._finalizer)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def dashboard_url(self) -> str | None:
        """The URL of the dashboard, or ``None`` if the context was created without one."""
        if self._dashboard is None:
            return None
        return self._dashboard.url

    def close(self) -> None:
        """Stop the workers and delete the context's tables. Closing again has no effect.

        Readers that were already returned stay readable. Later calls raise
        :class:`~laminar.errors.ClosedError`.
        """
        self._finalizer()
        atexit.unregister(self._finalizer)

    @accepts_options(ReadOptions)
    def register(self, name: str, data: Data, **options: Unpack[keywords.RegisterKeywords]) -> None:
        """Make ``data`` available to later calls as the input ``name``.

        ::

            context.register("items", "lineitem/", where="l_quantity > 10")

        ``data`` and the options are as for the inputs of :class:`Context`, except that no option
        is a mapping by input name. An input or table with this name is replaced; the name of a view
        raises :class:`~laminar.errors.ConfigError`. ``DROP TABLE`` removes the input again, and
        never deletes your files.
        """
        unknown_options = options.keys() - keywords.RegisterKeywords.__optional_keys__
        check_all_taken("register", unknown_options)
        read_options = ReadOptions(**dict[str, Any](options))
        options_by_input = {option: {name: value} for option, value in read_options.given.items()}
        state = self._state
        with self._exclusive_call():
            state.catalog.check_available(name, ("input", "table"), "use another name, or drop it")
            named_inputs = with_options(state.describe_inputs({name: data}), options_by_input)
            state.register_inputs(named_inputs, {name: data}, read_options.staging)

    def schema(self, query: str, *, udfs: Sequence[object] = ()) -> pa.Schema:
        """Return the Arrow schema of the result of ``query``, without running the query.

        Pass the ``udfs`` that the query calls, as for :meth:`sql`. Raises
        :class:`~laminar.errors.QueryError` if the query is invalid.
        """
        with self._exclusive_call():
            monitor = Monitor(query, ReportOptions())
            runner = self._state.prepare_catalog_query(query, monitor, udfs=tuple(udfs))
            return runner.result_schema()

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
    @keywords.append_option_docs(
        keywords.QueryKeywords, keywords.JobKeywords, keywords.ReadKeywords, keywords.WriteKeywords
    )
    @accepts_options(CallOptions, ReportOptions, ReadOptions, WriteOptions)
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
        """Run SQL on the context's workers, with its inputs, tables and views.

        ::

            context.sql("create view recent as select * from orders where year = 2026")
            table = context.sql("select * from recent where id = $1", params=[7]).read_all()
            summary = context.sql("select * from recent", out="recent/")

        ``query`` has one or more statements, separated by semicolons. Any statement can ``CREATE``
        or ``DROP`` a table or view; the last can also be a query, ``SHOW TABLES`` or ``DESCRIBE``.
        ``inputs`` adds tables for this call only, which hide the context's of the same name.

        Returns a ``pyarrow.RecordBatchReader``, which can be read once and has no columns if there
        was no query. With ``out``, returns a :class:`~laminar.repartition.summary.Summary`;
        with ``explain``, text.

        Raises the errors of :func:`laminar.sql`. If any statement fails, no table or view changes.
        """
        # Imported late, so that map_partitions alone does not wait for the query planner to load.
        from laminar.context.sql_call import SqlCall

        remaining = dict[str, Any](options)
        call_options = pop_options(CallOptions, remaining)
        monitor = Monitor(
            str(query), pop_options(ReportOptions, remaining), on_progress, self._dashboard
        )
        read_options, write_options = split_options("sql", remaining, ReadOptions, WriteOptions)
        call = SqlCall(
            state=self._state,
            monitor=monitor,
            query=query,
            data=_optional_data(inputs),
            out=out,
            params=params,
            time_zone=time_zone,
            udfs=udfs,
            explain=explain,
            partitions=partitions,
            call_options=call_options,
            read_options=read_options,
            write_options=write_options,
        )
        with self._exclusive_call() as result_cleanup, monitor:
            return call.run(result_cleanup)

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
    @keywords.append_option_docs(
        keywords.FunctionKeywords,
        keywords.JobKeywords,
        keywords.ReadKeywords,
        keywords.WriteKeywords,
    )
    @accepts_options(CallOptions, ReportOptions, ReadOptions, WriteOptions)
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
        """Partition inputs by key, and call ``function`` per partition on the context's workers.

        ::

            def count(orders):
                return orders.read_all().group_by("customer").aggregate([([], "count_all")])

            context.map_partitions(count, ["orders"], by="customer", into="counts")

        Pass ``inputs=["orders"]`` for an input, table or view of the context, or
        ``inputs={"orders": path}`` for other data. By default, the function receives the tables
        named in ``by`` and ``broadcast``, or all inputs of the context if ``by`` is not a mapping.

        ``into`` stores the results as a new table of the context, and cannot be combined with
        ``out``. Pass ``overwrite=True`` to replace an existing table.

        Returns a :class:`~laminar.repartition.summary.Summary` with ``out`` or ``into``, and
        otherwise a ``pyarrow.RecordBatchReader``.

        :func:`laminar.map_partitions` describes the function's arguments and results, and
        the errors.
        """
        remaining = dict[str, Any](options)
        call_options = pop_options(CallOptions, remaining)
        title = name_of(function)
        monitor = Monitor(
            title, pop_options(ReportOptions, remaining), on_progress, self._dashboard
        )
        read_options, write_options = split_options(
            "map_partitions", remaining, ReadOptions, WriteOptions
        )
        call = FunctionCall(
            state=self._state,
            monitor=monitor,
            function=function,
            inputs=inputs,
            by=by,
            out=out,
            into=into,
            broadcast=broadcast,
            partitions=partitions,
            resume=resume,
            call_options=call_options,
            read_options=read_options,
            write_options=write_options,
        )
        with self._exclusive_call() as result_cleanup, monitor:
            return call.run(result_cleanup)

    @contextmanager
    def _exclusive_call(self) -> Iterator[ExitStack]:
        """Hold the context's lock for one call, and then delete the files that no entry needs.

        Yields the stack that deletes the call's temporary result, unless a reader takes it over.
        """
        if os.getpid() != self._pid:
            raise ClosedError("this context belongs to the parent process: create another one")
        if self._state.job_runner.pools.is_background_thread():
            raise ConfigError("on_progress cannot call the context that is running its job")
        with self._call_lock, ExitStack() as result_cleanup:
            if not self._finalizer.alive:
                raise ClosedError("this context is closed: create another one")
            try:
                yield result_cleanup
            finally:
                self._state.storage.keep_only(self._state.catalog.inputs)


def _optional_data(inputs: Mapping[str, Data] | None) -> dict[str, Data]:
    if inputs is None:
        return {}
    return checked_data(inputs)


def _close_unless_forked(creator_pid: int, cleanup: ExitStack) -> None:
    # A forked child has a copy of the context, but neither its thread nor its workers.
    if os.getpid() == creator_pid:
        cleanup.close()
