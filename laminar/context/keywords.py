"""The keyword arguments of ``Context``, ``sql`` and ``map_partitions``, for editors and ``help``.

Each group is a ``TypedDict`` for ``**options``. Its docstring is user documentation, which
:func:`append_option_docs` adds to every function that takes the group. The options' defaults
and checks are in :mod:`laminar.batch.request.options`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import TypedDict

from laminar.batch.request.inputs import Data
from laminar.batch.request.options import Columns, F, Name, PerInput
from laminar.batch.summary import OnProgress
from laminar.hosting.links.network import JobCompression
from laminar.io.input_options import CsvOptions
from laminar.io.output_options import OutputFormat
from laminar.io.read.plan import SourceFormat
from laminar.query.script import Parameters


class WorkerKeywords(TypedDict, total=False):
    """Worker options.

    - ``workers``: the number of worker processes. By default the workers use all cores.
    - ``threads``: the number of threads per worker.
    - ``memory_limit_bytes``: each worker's memory for rows; rows beyond it spill to disk.
    - ``spill_dir``: a local folder for spilled rows, or a list of folders.
    - ``on``: ``"ray"``, ``"dask"`` or ``"kubernetes"``. By default, workers run on this machine.
    - ``scheduler``: the address of the cluster.
    - ``resources``: what each worker reserves on Ray or Dask, such as ``{"GPU": 1}``.
    - ``capacity_timeout_s``: the seconds to wait for free capacity on the cluster.
    - ``advertise``: the address at which workers reach this process.
    - ``ports``: the range of ports to listen on, such as ``"7000-7100"``.
    - ``interface``: the network interface or subnet for traffic between machines.
    - ``wire_compression``: whether and how rows are compressed on the network.
    - ``encryption``: pass False to send rows between machines unencrypted.
    """

    workers: int | None
    threads: int | None
    memory_limit_bytes: int | None
    spill_dir: Name | Sequence[Name] | None
    on: str | None
    scheduler: str | None
    resources: Mapping[str, float] | None
    capacity_timeout_s: float
    advertise: str | None
    ports: str | None
    interface: str | None
    wire_compression: JobCompression
    encryption: bool


class ReadKeywords(TypedDict, total=False):
    """Input options. Most take one value for all inputs, or a mapping by input name.

    - ``select``: the columns to read.
    - ``where``: a SQL condition that filters the rows, such as ``"year = 2026"``.
    - ``union_by_name``: accept files that lack some columns, and fill those columns with nulls.
    - ``input_format``: the format of files without a known extension.
    - ``csv``: the dialect and types of CSV files, as ``laminar.CsvOptions``.
    - ``folder_types``: types of the columns in folder names, such as ``{"t": {"day": "date"}}``.
    - ``json_types``: types of JSON fields, in the same form as ``folder_types``.
    - ``bad_rows``: skip malformed CSV and JSON rows, and list them at this path.
    - ``staging``: a shared folder or URI for tables, and for inputs that are not files.
    """

    select: PerInput[Columns | None]
    where: PerInput[str | None]
    union_by_name: PerInput[bool]
    input_format: PerInput[SourceFormat | None]
    csv: PerInput[CsvOptions]
    folder_types: Mapping[str, Mapping[str, str]] | None
    json_types: Mapping[str, Mapping[str, str]] | None
    bad_rows: PerInput[Name | None]
    staging: Name | None


class RegisterKeywords(TypedDict, total=False):
    """The options of ``Context.register``: :class:`ReadKeywords` with the values of one input."""

    select: Columns | None
    where: str | None
    union_by_name: bool
    input_format: SourceFormat | None
    csv: CsvOptions
    folder_types: Mapping[str, str] | None
    json_types: Mapping[str, str] | None
    bad_rows: Name | None
    staging: Name | None


class WriteKeywords(TypedDict, total=False):
    """Output options, for the files in ``out``.

    - ``output_format``: ``"parquet"`` or ``"arrow"``.
    - ``compression``: a codec of the output format, such as ``"zstd"``.
    - ``sort_by``: the columns that order the rows within each file.
    - ``partition_by``: the columns that become folders, such as ``day=2026-01-14/``.
    - ``row_group_rows``: the number of rows per Parquet row group.
    - ``file_bytes``: the size at which a new file starts.
    - ``overwrite``: replace an existing output.
    - ``append``: add files to an existing output.
    - ``table``: commit the files to ``"delta:PATH"`` or ``"iceberg:CATALOG.NAMESPACE.NAME"``.
      ``out`` is then optional.
    - ``replace_rows``: replace all existing rows of ``table``, in the same commit.
    - ``replace_partitions``: replace the existing rows of each partition that gets new rows. A
      mapping such as ``{"day": "2026-03-01"}`` replaces just that partition, even with no rows.
    """

    output_format: OutputFormat
    compression: str | None
    sort_by: Columns
    partition_by: Columns
    row_group_rows: int | None
    file_bytes: int | None
    overwrite: bool
    append: bool
    replace_rows: bool
    replace_partitions: bool | Mapping[str, object]


class JobKeywords(TypedDict, total=False):
    """Retry and report options.

    - ``idempotent``: declare your functions safe to repeat, so that a slow call may get a second,
      concurrent attempt.
    - ``retries``: how often a function call that raises or times out is repeated. The default is 0,
      or 3 with ``idempotent``.
    - ``task_timeout_s``: stop a function call, or a query's task, that computes for longer.
    - ``report``: the path of an ``.html`` report on the job, written even if the job fails.
    - ``dashboard``: pass True or ``"HOST:PORT"`` to serve the report live, and print its URL.
    """

    idempotent: bool
    retries: int | None
    task_timeout_s: float | None
    report: Name | None
    dashboard: bool | str


class ContextKeywords(WorkerKeywords, ReadKeywords):
    """All options of ``Context``."""


class CommonKeywords(ReadKeywords, WriteKeywords, JobKeywords):
    """The options of every call, except ``table``: overloads choose their return type by it."""


class DataKeywords(CommonKeywords, total=False):
    """The input, output, retry and report options, which every call takes."""

    table: str | None


class SingleCallKeywords(DataKeywords, WorkerKeywords):
    """The options of every call, and the worker options for a call without a context."""


class QueryKeywords(CommonKeywords, total=False):
    """Query options.

    - ``out``: a folder or URI to write the result to, instead of returning its rows.
    - ``explain``: return the query's stages as text, without running it.
    - ``params``: a mapping with the values of ``$name``, or a list for ``$1``, ``$2`` and so on.
    - ``time_zone``: the time zone of all zone-aware timestamps, such as ``"Europe/Berlin"``.
    - ``udfs``: functions made with ``datafusion.udf``, ``udaf`` or ``udwf``.
    - ``partitions``: the number of partitions per shuffle. By default each fits the memory limit.
    - ``on_progress``: a callback that periodically receives a
      :class:`~laminar.repartition.summary.Snapshot` of the job.
    """

    params: Parameters | None
    time_zone: str | None
    udfs: Sequence[object]
    partitions: int | None
    on_progress: OnProgress | None


class FunctionKeywords(CommonKeywords, total=False):
    """Function options.

    - ``by``: the key columns, or a mapping from each input's name to its key columns.
    - ``out``: a folder or URI to write the result to, instead of returning its rows.
    - ``broadcast``: inputs that every call receives whole: their names, or names mapped to data.
    - ``resume``: keep the partitions that an interrupted run into ``out`` has finished. Pass a
      name, such as the day that the job computes, or True to require an unchanged program.
    - ``partitions``: the number of partitions. By default each partition fits the memory limit.
    - ``on_progress``: a callback that periodically receives a
      :class:`~laminar.repartition.summary.Snapshot` of the job.
    """

    broadcast: Columns | Mapping[str, Data]
    resume: bool | str
    partitions: int | None
    on_progress: OnProgress | None


class BatchKeywords(RegisterKeywords, WriteKeywords, JobKeywords, total=False):
    """Function options. There is one input, so no input option is a mapping by input name.

    - ``batch_rows``: the most rows in a batch. Wide rows come in shorter batches, which fit the
      memory limit. By default a batch has some megabytes.
    - ``out``: a folder or URI to write the result to, instead of returning its rows.
    - ``resume``: keep the partitions that an interrupted run into ``out`` has finished, and skip
      their input. Pass a name for the run, or True to require an unchanged program.
    - ``partitions``: the number of equal slices of the input, each of which gives one file. By
      default, each worker gets several.
    - ``on_progress``: a callback that periodically receives a
      :class:`~laminar.repartition.summary.Snapshot` of the job.
    """

    batch_rows: int | None
    resume: bool | str
    partitions: int | None
    on_progress: OnProgress | None


class MapBatchesKeywords(BatchKeywords, WorkerKeywords):
    """All options of ``laminar.map_batches``."""


class SqlKeywords(QueryKeywords, WorkerKeywords):
    """All options of ``laminar.sql``."""


class MapKeywords(FunctionKeywords, WorkerKeywords):
    """All options of ``laminar.map_partitions``."""


def append_option_docs(*groups: type) -> Callable[[F], F]:
    """Return a decorator that appends the docstrings of ``groups`` to a function's or class's."""

    def decorate(function: F) -> F:
        sections = [inspect.cleandoc(source.__doc__ or "") for source in (function, *groups)]
        function.__doc__ = "\n\n".join(sections)
        return function

    return decorate
