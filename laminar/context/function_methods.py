"""The methods of ``laminar.Context`` that call a function."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar, Unpack, overload

import pyarrow as pa

from laminar.batch.request.inputs import DATA_REMEDY, Data
from laminar.batch.request.keywords import accepts_options
from laminar.batch.request.options import Columns, Name, PerInput
from laminar.batch.summary import Summary
from laminar.compute.function import BatchFunction, name_of
from laminar.context import keywords
from laminar.context.function_call import FunctionCall
from laminar.context.state import Call

_T = TypeVar("_T")


class FunctionMethods(ABC):
    """The base class of :class:`laminar.Context`."""

    @abstractmethod
    def _run_job(self, kind: type[Call[_T]], title: str, options: Mapping[str, Any]) -> _T: ...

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
    @accepts_options(
        keywords.FunctionKeywords, *keywords.SHARED_GROUPS, **keywords.CONTEXT_REMEDIES
    )
    def map_partitions(
        self,
        function: Callable[..., object],
        inputs: Mapping[str, Data] | Sequence[str] | None = None,
        *,
        by: PerInput[Columns],
        into: str | None = None,
        **options: Any,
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

        Returns a :class:`~laminar.Summary` with ``out``, ``table`` or ``into``,
        and otherwise a ``pyarrow.RecordBatchReader``.

        :func:`laminar.map_partitions` describes the function's arguments and results, and
        the errors.
        """
        options.update(function=function, inputs=inputs, by=by, into=into)
        return self._run_job(FunctionCall, name_of(function), options)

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
    @accepts_options(
        keywords.BatchKeywords,
        *keywords.SINGLE_INPUT_GROUPS,
        data=DATA_REMEDY,
        **keywords.CONTEXT_REMEDIES,
    )
    def map_batches(
        self,
        function: Callable[..., object],
        data: Data,
        *,
        into: str | None = None,
        **options: Any,
    ) -> Summary | pa.RecordBatchReader:
        """Call ``function`` on each batch of ``data``, on the context's workers, without a shuffle.

        ::

            context.map_batches(Scorer, "docs", batch_rows=256, into="scored")

        ``data`` is the name of an input, table or view of the context, or else any other data.
        ``into`` and the result are as for :meth:`map_partitions`.

        :func:`laminar.map_batches` describes the function's arguments and results, and the errors.
        """
        batch_function = BatchFunction(function, options.get("batch_rows"))
        options.update(function=batch_function, inputs=data, into=into)
        return self._run_job(FunctionCall, name_of(batch_function), options)
