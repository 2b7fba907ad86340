"""``laminar.sql``, ``map_partitions`` and ``map_batches``: each has a context for a single call."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, Literal, Unpack, overload

from laminar.batch.request.inputs import DATA_REMEDY, Data
from laminar.batch.request.keywords import accepts_options
from laminar.batch.request.options import Columns, Name, PerInput
from laminar.batch.request.worker_options import WorkerKeywords
from laminar.batch.summary import Summary
from laminar.context.keywords import (
    INPUTS_REMEDY,
    SHARED_GROUPS,
    SINGLE_INPUT_GROUPS,
    BatchKeywords,
    FunctionKeywords,
    MapBatchesKeywords,
    MapKeywords,
    QueryKeywords,
    SqlKeywords,
)
from laminar.context.single_call import single_call
from laminar.support.lazy_exports import LazyModule

if TYPE_CHECKING:
    import pyarrow as pa
else:
    pa = LazyModule("pyarrow")  # for typing.get_type_hints

_INTO_REMEDY: Final = "into names a table of a laminar.Context"


@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: Name | None = None,
    explain: Literal[True],
    table: str | None = None,
    **options: Unpack[SqlKeywords],
) -> str: ...
@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: Name,
    explain: Literal[False] = False,
    table: str | None = None,
    **options: Unpack[SqlKeywords],
) -> Summary: ...
@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: None = None,
    explain: Literal[False] = False,
    table: str,
    **options: Unpack[SqlKeywords],
) -> Summary: ...
@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: None = None,
    explain: Literal[False] = False,
    table: None = None,
    **options: Unpack[SqlKeywords],
) -> pa.RecordBatchReader: ...
@overload
def sql(
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: Name | None = None,
    explain: bool,
    table: str | None = None,
    **options: Unpack[SqlKeywords],
) -> Summary | pa.RecordBatchReader | str: ...
@accepts_options(QueryKeywords, *SHARED_GROUPS, WorkerKeywords, inputs=INPUTS_REMEDY)
def sql(
    query: str, inputs: Mapping[str, Data] | None = None, *, explain: bool = False, **options: Any
) -> Summary | pa.RecordBatchReader | str:
    """Run a SQL query across worker processes, which start and stop with this call.

    ::

        laminar.sql("select o_custkey, count(*) from orders group by 1 order by 2 desc limit 10",
                    inputs={"orders": "orders/"}).read_all()

    ``query`` is in DataFusion's dialect, and may start with ``CREATE VIEW`` statements. ``inputs``
    maps table names to data: a path or URI, a list of them, an Arrow table or reader, a pandas or
    polars frame, a Ray Dataset or a Dask DataFrame.

    Returns a ``pyarrow.RecordBatchReader`` of the result, in the query's order. With ``out`` or
    ``table``, returns a :class:`~laminar.Summary` once the files are published;
    with ``explain``, text. The summary's notes on the job are also logged.

    Raises :class:`~laminar.errors.QueryError` or another :class:`~laminar.errors.LaminarError`. A
    query that fails publishes nothing.

    Requires the ``sql`` extra. For several queries, use a :class:`~laminar.Context`, which starts
    the workers once and keeps tables.
    """
    return single_call("sql", query, inputs or {}, explain=explain, **options)  # type: ignore[no-any-return]


@overload
def map_partitions(
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    out: Name,
    table: str | None = None,
    **options: Unpack[MapKeywords],
) -> Summary: ...
@overload
def map_partitions(
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    out: None = None,
    table: str,
    **options: Unpack[MapKeywords],
) -> Summary: ...
@overload
def map_partitions(
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    out: None = None,
    table: None = None,
    **options: Unpack[MapKeywords],
) -> pa.RecordBatchReader: ...
@accepts_options(
    FunctionKeywords, *SHARED_GROUPS, WorkerKeywords, inputs=INPUTS_REMEDY, into=_INTO_REMEDY
)
def map_partitions(
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    **options: Any,
) -> Summary | pa.RecordBatchReader:
    """Partition ``inputs`` by key and call ``function`` once per partition, in worker processes.

    ::

        def join(orders, items):
            return duckdb.connect().sql("from orders join items on o_orderkey = l_orderkey")

        laminar.map_partitions(join, inputs={"orders": "orders/", "items": "lineitem/"},
                               by={"orders": "o_orderkey", "items": "l_orderkey"}, out="joined/")

    ``inputs`` maps the function's parameter names to data, of the kinds that :func:`laminar.sql`
    takes. For each input, the function receives the partition's rows as a
    ``pyarrow.RecordBatchReader``; a second ``read_all()`` returns them again. Rows with equal keys
    are in the same partition, in no particular order. The function returns Arrow data, a dict of
    lists or NumPy arrays, an iterator of these, or ``None``.

    If a worker is lost, its calls are repeated. By default there is one worker per core; more
    ``threads`` only speed up reading.

    Returns a ``pyarrow.RecordBatchReader`` of all results. With ``out`` or ``table``, returns a
    :class:`~laminar.Summary` once the files are published.

    Raises :class:`~laminar.errors.FunctionError`, with the partition and the traceback, if the
    function fails, or another :class:`~laminar.errors.LaminarError`. A job that fails
    publishes nothing.
    """
    return single_call("map_partitions", function, inputs, by=by, **options)  # type: ignore[no-any-return]


@overload
def map_batches(
    function: Callable[..., object],
    data: Data,
    *,
    out: Name,
    table: str | None = None,
    **options: Unpack[MapBatchesKeywords],
) -> Summary: ...
@overload
def map_batches(
    function: Callable[..., object],
    data: Data,
    *,
    out: None = None,
    table: str,
    **options: Unpack[MapBatchesKeywords],
) -> Summary: ...
@overload
def map_batches(
    function: Callable[..., object],
    data: Data,
    *,
    out: None = None,
    table: None = None,
    **options: Unpack[MapBatchesKeywords],
) -> pa.RecordBatchReader: ...
@accepts_options(
    BatchKeywords, *SINGLE_INPUT_GROUPS, WorkerKeywords, data=DATA_REMEDY, into=_INTO_REMEDY
)
def map_batches(
    function: Callable[..., object], data: Data, **options: Any
) -> Summary | pa.RecordBatchReader:
    """Call ``function`` on each batch of ``data``, in worker processes, without a shuffle.

    ::

        class Scorer:
            def __init__(self):
                self.model = load_model()

            def __call__(self, batch):
                return batch.append_column("score", self.model.predict(batch["text"]))

        laminar.map_batches(Scorer, "docs/", batch_rows=256, out="scored/")

    ``data`` is one input, of the kinds that :func:`laminar.sql` takes. The function receives a
    ``pyarrow.RecordBatch``, which is never empty, and returns any number of rows: Arrow data, a
    dict of lists or NumPy arrays, an iterator of these, or ``None``. A class is constructed once
    per worker, and its instance is called; ``functools.partial`` gives the constructor its
    arguments.

    The results keep the order of the input, and the names of their files sort in that order.
    Workers, return values and errors are as for :func:`laminar.map_partitions`.
    """
    return single_call("map_batches", function, data, **options)  # type: ignore[no-any-return]
