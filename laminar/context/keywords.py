"""The keyword arguments of ``Context``, ``sql`` and ``map_partitions``, for editors and ``help``.

The docstring of each group becomes part of that of every function that takes the group. Defaults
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
    """Options of the workers.

    - ``workers``: the number of processes. By default they use all cores.
    - ``threads``: the threads of each worker.
    - ``memory_limit_bytes``: the memory of each worker for rows; the rest spills to disk.
    - ``spill_dir``: a local folder for spilled rows, or several.
    - ``on``: ``"ray"``, ``"dask"`` or ``"kubernetes"``. By default, workers run on this machine.
    - ``scheduler``: the address of the cluster.
    - ``capacity_timeout_s``: how long to wait for a cluster that has no room.
    - ``advertise``: the address at which workers reach this process.
    - ``ports``: the range of ports to listen on, such as ``"7000-7100"``.
    - ``interface``: the network interface or subnet for traffic between machines.
    - ``wire_compression``: whether and how rows are compressed on the network.
    - ``encryption``: False sends rows between machines unencrypted.
    """

    workers: int | None
    threads: int | None
    memory_limit_bytes: int | None
    spill_dir: Name | Sequence[Name] | None
    on: str | None
    scheduler: str | None
    capacity_timeout_s: float
    advertise: str | None
    ports: str | None
    interface: str | None
    wire_compression: JobCompression
    encryption: bool


class ReadKeywords(TypedDict, total=False):
    """Options of the inputs. Most take one value for all inputs, or a mapping by input name.

    - ``select``: the columns to read.
    - ``where``: a SQL condition for the rows to read.
    - ``union_by_name``: accept files that lack some columns, which are null there.
    - ``input_format``: the format of files without a known extension.
    - ``csv``: the dialect and types of CSV files, as ``laminar.CsvOptions``.
    - ``folder_types``: types of the columns in folder names, such as ``{"t": {"day": "date"}}``.
    - ``json_types``: types of JSON fields, in the same form.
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
    """:class:`ReadKeywords` for one input, so that no value is by input name."""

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
    """Options of the files in ``out``.

    - ``output_format``: ``"parquet"`` or ``"arrow"``.
    - ``compression``: a codec of that format, such as ``"zstd"``.
    - ``sort_by``: the columns that order the rows within each file.
    - ``partition_by``: the columns that become folders, such as ``day=2026-01-14/``.
    - ``row_group_rows``: the rows of each Parquet row group.
    - ``file_bytes``: the size at which a new file starts.
    - ``overwrite``: replace an earlier output.
    - ``append``: add files to an earlier output.
    - ``table``: also commit the files to ``"delta:PATH"`` or ``"iceberg:CATALOG.NAMESPACE.NAME"``.
    - ``replace_rows``: remove all earlier rows of ``table`` in that commit.
    - ``replace_partitions``: remove the earlier rows of each partition that gets new ones.
    """

    output_format: OutputFormat
    compression: str | None
    sort_by: Columns
    partition_by: Columns
    row_group_rows: int | None
    file_bytes: int | None
    overwrite: bool
    append: bool
    table: str | None
    replace_rows: bool
    replace_partitions: bool


class JobKeywords(TypedDict, total=False):
    """Options for failures and reports.

    - ``idempotent``: a slow call of a function may get a second attempt while it runs.
    - ``retries``: how often a call that raises or times out is repeated: 0, or 3 if ``idempotent``.
    - ``task_timeout_s``: end a call, or a task of a query, that computes for longer than this.
    - ``report``: an ``.html`` file for a page on the job, which is also written if it fails.
    - ``dashboard``: True, or ``"HOST:PORT"``, serves that page during the job, and prints its URL.
    """

    idempotent: bool
    retries: int | None
    task_timeout_s: float | None
    report: Name | None
    dashboard: bool | str


class ContextKeywords(WorkerKeywords, ReadKeywords):
    """All options of ``Context``."""


class DataKeywords(ReadKeywords, WriteKeywords, JobKeywords):
    """The options of inputs, output, failures and reports."""


class SingleCallKeywords(DataKeywords, WorkerKeywords):
    """Those, and the options of the workers."""


class QueryKeywords(DataKeywords, total=False):
    """Options of the query.

    - ``out``: a folder or URI for the result.
    - ``explain``: return the stages as text, and run nothing.
    - ``params``: the values of ``$name``, or as a list those of ``$1``, ``$2`` and so on.
    - ``time_zone``: the zone of all timestamps that have one, such as ``"Europe/Berlin"``.
    - ``udfs``: functions made with ``datafusion.udf``, ``udaf`` or ``udwf``.
    - ``partitions``: the partitions of each shuffle. By default they fit the memory limit.
    - ``on_progress``: a function that is called with each ``laminar.Snapshot``.
    """

    params: Parameters | None
    time_zone: str | None
    udfs: Sequence[object]
    partitions: int | None
    on_progress: OnProgress | None


class FunctionKeywords(DataKeywords, total=False):
    """Options of the function.

    - ``by``: the key columns, or a mapping of them by input name.
    - ``out``: a folder or URI for the results.
    - ``broadcast``: inputs that every call receives whole, or further data by name.
    - ``resume``: keep the partitions that an interrupted run into ``out`` has finished.
    - ``partitions``: the number of calls. By default each partition fits the memory limit.
    - ``on_progress``: a function that is called with each ``laminar.Snapshot``.
    """

    broadcast: Columns | Mapping[str, Data]
    resume: bool
    partitions: int | None
    on_progress: OnProgress | None


class SqlKeywords(QueryKeywords, WorkerKeywords):
    """All options of ``laminar.sql``."""


class MapKeywords(FunctionKeywords, WorkerKeywords):
    """All options of ``laminar.map_partitions``."""


def explains(*groups: type) -> Callable[[F], F]:
    """Append the docstrings of ``groups`` to that of a function or class."""

    def with_options(function: F) -> F:
        texts = (inspect.cleandoc(owner.__doc__ or "") for owner in (function, *groups))
        function.__doc__ = "\n\n".join(texts)
        return function

    return with_options
