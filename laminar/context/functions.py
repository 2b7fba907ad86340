"""``laminar.sql`` and ``laminar.map_partitions``: a context of one call."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from typing import Any, Literal, Unpack, overload

import pyarrow as pa

from laminar.batch.request.inputs import Data, checked_data
from laminar.batch.request.options import (
    CallOptions,
    Columns,
    Name,
    PerInput,
    ReadOptions,
    ReportOptions,
    WorkerOptions,
    WriteOptions,
    taken,
    takes,
)
from laminar.batch.summary import OnProgress, Summary
from laminar.context.context import Context
from laminar.context.keywords import (
    FunctionKeywords,
    JobKeywords,
    MapKeywords,
    QueryKeywords,
    ReadKeywords,
    SingleCallKeywords,
    SqlKeywords,
    WorkerKeywords,
    WriteKeywords,
    explains,
)
from laminar.query.script import Parameters


class _SingleCall(Context):
    """Its workers start only once the call has been checked, and import only what that needs."""

    _is_kept = False


@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: Name | None = None,
    explain: Literal[True],
    **options: Unpack[SqlKeywords],
) -> str: ...
@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: Name,
    explain: Literal[False] = False,
    **options: Unpack[SqlKeywords],
) -> Summary: ...
@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: None = None,
    explain: Literal[False] = False,
    **options: Unpack[SqlKeywords],
) -> pa.RecordBatchReader: ...
@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: Name | None = None,
    explain: bool,
    **options: Unpack[SqlKeywords],
) -> Summary | pa.RecordBatchReader | str: ...
@explains(QueryKeywords, JobKeywords, ReadKeywords, WriteKeywords, WorkerKeywords)
@takes(CallOptions, ReportOptions, ReadOptions, WriteOptions, WorkerOptions)
def sql(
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
    **options: Unpack[SingleCallKeywords],
) -> Summary | pa.RecordBatchReader | str:
    """Run a query in DataFusion's SQL dialect across worker processes; each input is a table.

    ::

        laminar.sql("select o_custkey, count(*) from orders group by 1 order by 2 desc limit 10",
                    inputs={"orders": "orders/"}).read_all()

    ``CREATE VIEW`` statements may precede the query. Requires the extra ``sql``. For several
    queries, a :class:`~laminar.Context` saves the start of the workers, and keeps tables.

    Returns a summary once ``out`` is published, or without ``out`` a reader of the result in the
    query's order. Notes are logged.
    Raises :class:`~laminar.errors.QueryError` or another :class:`~laminar.errors.LaminarError`, and
    publishes nothing on failure.
    """
    given: dict[str, Any] = {**options}
    with _SingleCall(**asdict(taken(WorkerOptions, given))) as context:
        given |= {"out": out, "params": params, "time_zone": time_zone, "udfs": udfs}
        given |= {"explain": explain, "partitions": partitions}
        return context.sql(query, inputs, on_progress=on_progress, **given)  # type: ignore[no-any-return]


@overload
def map_partitions(
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    out: Name,
    **options: Unpack[MapKeywords],
) -> Summary: ...
@overload
def map_partitions(
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    out: None = None,
    **options: Unpack[MapKeywords],
) -> pa.RecordBatchReader: ...
@explains(FunctionKeywords, JobKeywords, ReadKeywords, WriteKeywords, WorkerKeywords)
@takes(CallOptions, ReportOptions, ReadOptions, WriteOptions, WorkerOptions)
def map_partitions(
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    out: Name | None = None,
    broadcast: Columns | Mapping[str, Data] = (),
    partitions: int | None = None,
    resume: bool = False,
    on_progress: OnProgress | None = None,
    **options: Unpack[SingleCallKeywords],
) -> Summary | pa.RecordBatchReader:
    """Partition ``inputs`` by key and call ``function`` once per partition, in worker processes.

    ::

        def join(orders, items):
            return duckdb.connect().sql("from orders join items on o_orderkey = l_orderkey")

        laminar.map_partitions(join, inputs={"orders": "orders/", "items": "lineitem/"},
                               by={"orders": "o_orderkey", "items": "l_orderkey"}, out="joined/")

    The function receives one ``pyarrow.RecordBatchReader`` per input, by name; a second
    ``read_all()`` returns the rows again. Rows with equal keys are in the same call, in no
    particular order. It returns Arrow data, an iterator of such data, or None. A call that is lost
    with its worker is repeated. There is one worker per core by default; further ``threads`` only
    speed up reading.

    Returns a summary once ``out`` is published, or without ``out`` a reader of all results. Raises
    a :class:`~laminar.errors.LaminarError` and publishes nothing on failure; a
    :class:`~laminar.errors.FunctionError` has the partition and the function's traceback.
    """
    given: dict[str, Any] = {**options}
    with _SingleCall(**asdict(taken(WorkerOptions, given))) as context:
        given |= {"by": by, "out": out, "broadcast": broadcast, "partitions": partitions}
        given |= {"resume": resume, "on_progress": on_progress}
        return context.map_partitions(function, checked_data(inputs), **given)  # type: ignore[no-any-return]
