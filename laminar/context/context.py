"""``laminar.Context``: workers, inputs, tables and views that last from one call to the next.

This module has the context's lock and lifetime, and the public methods that are not in
``function_methods``. ``sql_call`` and ``function_call`` do the work of a call.
"""

from __future__ import annotations

import atexit
import os
import threading
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, Self, TypeVar, Unpack, overload

import pyarrow as pa

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.hosts import serve_if_agent
from laminar.batch.request.inputs import DATA_REMEDY, Data, with_options, with_own_options
from laminar.batch.request.keywords import InputKeywords, ReadKeywords, accepts_options
from laminar.batch.request.options import (
    CallOptions,
    Name,
    ReadOptions,
    ReportOptions,
    WriteOptions,
    option_group,
)
from laminar.batch.request.spec import NamedInput
from laminar.batch.request.worker_options import WorkerKeywords, WorkerOptions
from laminar.batch.summary import Summary
from laminar.config.arguments import checks_arguments
from laminar.context import keywords
from laminar.context.function_methods import FunctionMethods
from laminar.context.state import Call, ContextState
from laminar.errors import ClosedError, ConfigError, JobCancelledError
from laminar.hosting.local import LocalHost
from laminar.support.exits import at_exit, cancel_at_exit
from laminar.support.forks import inherited_error, unless_forked
from laminar.support.interrupts import passes_interrupts
from laminar.support.lazy_exports import Importing
from laminar.support.termination import unwinding_on_sigterm
from laminar.support.threads import Caller

if TYPE_CHECKING:
    from laminar.batch.report.server import DashboardServer

_T = TypeVar("_T")

_CALL_REMEDIES: Final = dict.fromkeys(
    keywords.QueryKeywords.__annotations__.keys() - {*ReadKeywords.__annotations__, "dashboard"}
    | {"out", "table"},
    "options of a query or an output belong to its call",
)


@accepts_options(
    WorkerKeywords, InputKeywords, ReadKeywords, inputs=keywords.INPUTS_REMEDY, **_CALL_REMEDIES
)
class Context(FunctionMethods):
    """A session that keeps its workers, inputs, tables and views for several queries and functions.

    ::

        with laminar.Context(inputs={"orders": "orders/"}, workers=8) as context:
            context.sql("create table recent as select * from orders where year = 2026")
            context.sql("select count(*) from recent").read_all()

    ``inputs`` maps table names to data: a path or URI, a list of them, an Arrow table or reader, a
    pandas or polars frame, a Ray Dataset or a Dask DataFrame. Each call sees the current files of
    an input. Data that is not in files is read once, when the context is created.

    ``dashboard``: pass True or ``"HOST:PORT"`` to show the latest job at :attr:`dashboard_url`.

    Threads may share a context; their calls run one at a time. A call that fails, is interrupted or
    is cancelled changes no table or view, unless the interrupt comes after its work is done. The
    context stays usable.

    Without ``with``, the workers stop at :meth:`close`, when the context is garbage collected, or
    when the program exits.
    """

    _is_persistent = True

    def __init__(
        self,
        inputs: Mapping[str, Data] | None = None,
        *,
        dashboard: bool | str = False,
        **options: Unpack[keywords.ContextKeywords],
    ) -> None:
        worker_options = option_group(WorkerOptions, options)
        read_options = option_group(ReadOptions, options)
        state = ContextState(worker_options, read_options, is_persistent=self._is_persistent)
        self._state = state
        self._has_shuffle_store = worker_options.process.shuffle_store is not None
        self._pid = os.getpid()
        self._call_lock = threading.Lock()
        self._is_closing = False
        self._callers: list[Caller] = []
        """The calls that have not returned, oldest first."""
        self._dashboard: DashboardServer | None = None
        data = dict(inputs or {})
        named_inputs = with_options(state.describe_inputs(data), read_options.given)
        serve_if_agent(worker_options)
        caller = state.job_runner.pools.caller
        caller.wait_for(partial(self._open, named_inputs, data, dashboard))

    def _open(
        self, named_inputs: Sequence[NamedInput], data: Mapping[str, Data], dashboard: bool | str
    ) -> None:
        state = self._state
        with ExitStack() as cleanup:
            if dashboard:
                from laminar.batch.report import server  # an HTTP server is slow to import

                self._dashboard = cleanup.enter_context(server.DashboardServer(dashboard))
            cleanup.callback(state.storage.keep_only, ())
            cleanup.callback(state.job_runner.pools.close)
            state.register_inputs(named_inputs, data, staging=None)
            if self._is_persistent:
                state.job_runner.start_workers()
            state.job_runner.pools.caller.check()
            self._finalizer = weakref.finalize(self, unless_forked(cleanup.pop_all().close))
        # The finalizer's own exit hook may run after Arrow's, which ends all access to buckets.
        atexit.register(self._finalizer)
        at_exit(self._finalizer)  # for a child of multiprocessing

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def dashboard_url(self) -> str | None:
        """The dashboard's link, with its token; ``None`` if the context has no dashboard."""
        return self._dashboard.url if self._dashboard else None

    def close(self) -> None:
        """Stop the workers and delete the context's tables. Closing again has no effect.

        Readers that were already returned stay readable. Later calls raise
        :class:`~laminar.errors.ClosedError`. So do the unfinished calls of other threads, unless
        they are already publishing their result.
        """
        if os.getpid() == self._pid:
            self._end_calls()
        self._finalizer()
        atexit.unregister(self._finalizer)
        cancel_at_exit(self._finalizer)

    def _end_calls(self) -> None:
        """Cancel all calls and wait for them, because they use the workers and the files."""
        self._is_closing = True
        callers = self._callers.copy()
        for caller in callers:
            caller.cancel(ClosedError("the context was closed during this call"))
        is_inside_call = any(caller.is_current() for caller in callers)
        if not (is_inside_call or self._state.job_runner.pools.is_background_thread()):
            for caller in callers:
                caller.wait_until_returned()

    def cancel(self) -> None:
        """End the running call, if there is one. For any thread, and for a signal handler.

        This does not wait. The call stops its tasks and raises
        :class:`~laminar.errors.JobCancelledError`, unless it is already publishing its result.
        Later calls are not affected, and the context keeps its tables and views.
        """
        self._check_process()
        error = JobCancelledError("this call was ended by context.cancel(), and has had no effect")
        callers, running = self._callers.copy(), self._state.job_runner.pools.caller
        if callers:
            # The work of a cancelled call can outlast that call, and delay the next one.
            (running if running in callers else callers[0]).cancel(error)

    @accepts_options(InputKeywords, data=DATA_REMEDY, **keywords.CONTEXT_REMEDIES)
    def register(self, name: str, data: Data, **options: Unpack[InputKeywords]) -> None:
        """Make ``data`` available to later calls as the input ``name``.

        ::

            context.register("items", "lineitem/", where="l_quantity > 10")

        ``data`` and the options are as for the inputs of :class:`Context`, except that no option
        is a mapping by input name. An input or table with this name is replaced; the name of a view
        raises :class:`~laminar.errors.ConfigError`. ``DROP TABLE`` removes the input again, and
        never deletes your files.
        """
        read_options = option_group(ReadOptions, options)
        state = self._state

        def register(_: ExitStack) -> None:
            state.catalog.check_available(name, ("input", "table"), "use another name, or drop it")
            (described,) = state.describe_inputs({name: data})
            state.register_inputs(
                [with_own_options(described, read_options)], {name: data}, read_options.staging
            )

        self._call(register)

    @checks_arguments()
    @passes_interrupts
    def schema(self, query: str, *, udfs: Sequence[object] = ()) -> pa.Schema:
        """Return the Arrow schema of the result of ``query``, without running the query.

        Pass the ``udfs`` that the query calls, as for :meth:`sql`. Raises
        :class:`~laminar.errors.QueryError` if the query is invalid.
        """

        def plan(_: ExitStack) -> pa.Schema:
            monitor = Monitor(query, ReportOptions())
            runner = self._state.prepare_catalog_query(query, monitor, udfs=tuple(udfs))
            return runner.result_schema()

        return self._call(plan)

    @overload
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        out: Name | None = None,
        explain: Literal[True],
        table: str | None = None,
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
        table: str | None = None,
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
        table: str,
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
        table: None = None,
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
        table: str | None = None,
        **options: Unpack[keywords.QueryKeywords],
    ) -> Summary | pa.RecordBatchReader | str: ...
    @accepts_options(keywords.QueryKeywords, *keywords.SHARED_GROUPS, **keywords.CONTEXT_REMEDIES)
    def sql(
        self,
        query: str,
        inputs: Mapping[str, Data] | None = None,
        *,
        explain: bool = False,
        **options: Any,
    ) -> Summary | pa.RecordBatchReader | str:
        """Run SQL on the context's workers, with its inputs, tables and views.

        ::

            context.sql("create view recent as select * from orders where year = 2026")
            table = context.sql("select * from recent where id = $1", params=[7]).read_all()
            summary = context.sql("select * from recent", out="recent/")

        ``query`` has one or more statements, separated by semicolons. Any statement can ``CREATE``
        or ``DROP`` a table or view; the last can also be a query, ``SHOW TABLES`` or ``DESCRIBE``.
        ``EXPLAIN`` before the query returns its stages in the column ``plan``, and ``EXPLAIN
        ANALYZE`` runs it and returns its measurements.
        ``inputs`` adds tables for this call only, which hide the context's of the same name.

        Returns a ``pyarrow.RecordBatchReader``, which can be read once and has no columns if there
        was no query. With ``out`` or ``table``, returns a
        :class:`~laminar.Summary`; with ``explain``, text.

        Raises the errors of :func:`laminar.sql`. If any statement fails, no table or view changes.
        """
        # Imported late, so that map_partitions alone does not wait for the query planner to load.
        with Importing():
            from laminar.context.sql_call import SqlCall

        options.update(query=query, data=dict(inputs or {}), explain=explain)
        return self._run_job(SqlCall, str(query), options)

    def _run_job(self, kind: type[Call[_T]], title: str, options: Mapping[str, Any]) -> _T:
        """Build a call of that ``kind`` from ``options``, and run it."""
        report_options = option_group(ReportOptions, options)
        monitor = Monitor(title, report_options, options.get("on_progress"), self._dashboard)
        call = option_group(
            kind,
            options,
            state=self._state,
            monitor=monitor,
            call_options=option_group(CallOptions, options),
            read_options=option_group(ReadOptions, options),
            write_options=option_group(WriteOptions, options),
        )

        def run(result_cleanup: ExitStack) -> _T:
            with monitor:
                return call.run(result_cleanup)

        return self._call(run, publishes=call.publishes)

    def _call(self, work: Callable[[ExitStack], _T], *, publishes: bool = False) -> _T:
        """Run one call in a thread of its own, out of the reach of signal handlers, and wait.

        ``work`` gets the stack that deletes its temporary result, unless a reader takes it over.
        A call that ``publishes`` an output cannot be undone once its work has succeeded.
        """
        self._check_process()
        if self._state.job_runner.pools.is_background_thread():
            raise ConfigError("on_progress cannot call the context that is running its job")
        caller = Caller()
        try:
            self._callers.append(caller)
            # Nothing else would delete stored output. A later job deletes temporary folders.
            with unwinding_on_sigterm() if self._has_shuffle_store else nullcontext():
                return caller.wait_for(partial(self._call_exclusively, work, caller, publishes))
        finally:
            if caller in self._callers:
                self._callers.remove(caller)
            caller.returned.send(None)

    def _call_exclusively(
        self, work: Callable[[ExitStack], _T], caller: Caller, publishes: bool
    ) -> _T:
        """Hold the context's lock for one call, and then delete the files that no entry needs."""
        state = self._state
        with self._call_lock, ExitStack() as result_cleanup:
            caller.check()
            if self._is_closing or not self._finalizer.alive:
                raise ClosedError("this context is closed: create another one")
            state.job_runner.pools.caller, catalog = caller, state.catalog
            try:
                result = work(result_cleanup)
                caller.has_effects = True
                if caller.is_interrupted or not publishes:
                    caller.check()
            except BaseException:
                state.catalog = catalog
                raise
            finally:
                state.job_runner.pools.caller = Caller()  # an error would keep the context alive
                state.storage.keep_only(state.catalog.inputs)
        return result

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise inherited_error("context")


class SingleCallContext(Context):
    """The context of ``laminar.sql`` or a map. Its workers start after the call is validated."""

    _is_persistent = False

    def __init__(self, host: LocalHost | None, worker_keywords: Mapping[str, Any]) -> None:
        super().__init__(**worker_keywords)
        self._state.job_runner.pools.local_host = host
