"""The methods of ``laminar.Context`` that call a function."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, TypeVar, Unpack, overload

import pyarrow as pa

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.inputs import (
    Data,
)
from laminar.batch.request.keywords import append_option_docs
from laminar.batch.request.options import (
    CallOptions,
    Columns,
    Name,
    PerInput,
    ReadOptions,
    ReportOptions,
    WriteOptions,
    accepts_options,
    pop_options,
    split_options,
)
from laminar.batch.summary import OnProgress, Summary
from laminar.compute.function import BatchFunction, name_of
from laminar.context import keywords
from laminar.context.function_call import FunctionCall
from laminar.context.state import ContextState
from laminar.support.interrupts import passes_interrupts

if TYPE_CHECKING:
    from laminar.batch.report.server import DashboardServer

_T = TypeVar("_T")


class FunctionMethods(ABC):
    """The base class of :class:`laminar.Context`."""

    _state: ContextState
    _dashboard: DashboardServer | None

    @abstractmethod
    def _call(self, work: Callable[[ExitStack], _T], *, publishes: bool = False) -> _T: ...

    @overload
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        by: PerInput[Columns],
        out: Name,
        table: str | None = None,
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
        table: None = None,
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
        table: str,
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
        table: None = None,
        **options: Unpack[keywords.FunctionKeywords],
    ) -> pa.RecordBatchReader: ...
    @append_option_docs(keywords.FunctionKeywords, *keywords.SHARED_GROUPS)
    @accepts_options(CallOptions, ReportOptions, ReadOptions, WriteOptions)
    @passes_interrupts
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
        resume: bool | str = False,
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

        Returns a :class:`~laminar.repartition.summary.Summary` with ``out``, ``table`` or ``into``,
        and otherwise a ``pyarrow.RecordBatchReader``.

        :func:`laminar.map_partitions` describes the function's arguments and results, and
        the errors.
        """
        return self._call_function(
            "map_partitions",
            function,
            on_progress,
            options,
            inputs=inputs,
            by=by,
            broadcast=broadcast,
            out=out,
            into=into,
            partitions=partitions,
            resume=resume,
        )

    @overload
    def map_batches(
        self,
        function: Callable[..., object],
        data: Data,
        *,
        out: Name,
        table: str | None = None,
        **options: Unpack[keywords.BatchKeywords],
    ) -> Summary: ...
    @overload
    def map_batches(
        self,
        function: Callable[..., object],
        data: Data,
        *,
        into: str,
        table: None = None,
        **options: Unpack[keywords.BatchKeywords],
    ) -> Summary: ...
    @overload
    def map_batches(
        self,
        function: Callable[..., object],
        data: Data,
        *,
        out: None = None,
        table: str,
        **options: Unpack[keywords.BatchKeywords],
    ) -> Summary: ...
    @overload
    def map_batches(
        self,
        function: Callable[..., object],
        data: Data,
        *,
        out: None = None,
        table: None = None,
        **options: Unpack[keywords.BatchKeywords],
    ) -> pa.RecordBatchReader: ...
    @append_option_docs(keywords.BatchKeywords, *keywords.SINGLE_INPUT_GROUPS)
    @accepts_options(CallOptions, ReportOptions, ReadOptions, WriteOptions)
    @passes_interrupts
    def map_batches(
        self,
        function: Callable[..., object],
        data: Data,
        *,
        out: Name | None = None,
        into: str | None = None,
        batch_rows: int | None = None,
        partitions: int | None = None,
        resume: bool | str = False,
        on_progress: OnProgress | None = None,
        **options: Any,
    ) -> Summary | pa.RecordBatchReader:
        """Call ``function`` on each batch of ``data``, on the context's workers, without a shuffle.

        ::

            context.map_batches(Scorer, "docs", batch_rows=256, into="scored")

        ``data`` is the name of an input, table or view of the context, or else any other data.
        ``into`` and the result are as for :meth:`map_partitions`.

        :func:`laminar.map_batches` describes the function's arguments and results, and the errors.
        """
        return self._call_function(
            "map_batches",
            BatchFunction(function, batch_rows),
            on_progress,
            options,
            inputs=data,
            out=out,
            into=into,
            partitions=partitions,
            resume=resume,
        )

    def _call_function(
        self,
        method: str,
        function: Callable[..., object] | BatchFunction,
        on_progress: OnProgress | None,
        options: Mapping[str, Any],
        **arguments: Any,
    ) -> Summary | pa.RecordBatchReader:
        """``arguments`` are further fields of the :class:`FunctionCall`."""
        remaining = dict(options)
        call_options = pop_options(CallOptions, remaining)
        report_options = pop_options(ReportOptions, remaining)
        monitor = Monitor(name_of(function), report_options, on_progress, self._dashboard)
        read_options, write_options = split_options(method, remaining, ReadOptions, WriteOptions)
        call = FunctionCall(
            state=self._state,
            monitor=monitor,
            function=function,
            call_options=call_options,
            read_options=read_options,
            write_options=write_options,
            **arguments,
        )

        def run(result_cleanup: ExitStack) -> Summary | pa.RecordBatchReader:
            with monitor:
                return call.run(result_cleanup)

        return self._call(run, publishes=call.publishes)
