"""``laminar.sql``: a query over files, as an ordinary function."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Literal, overload

import pyarrow as pa

from laminar.errors import ConfigError
from laminar.hosting.cores import WorkerSize
from laminar.hosting.host import Host
from laminar.hosting.local import LocalHost
from laminar.hosting.network import JobCompression, NetworkOptions
from laminar.hosting.opening import serve_elsewhere
from laminar.io.commit.tables import open_table
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.output_options import OutputFormat, OutputOptions
from laminar.io.read.plan import SourceFormat
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query import planning
from laminar.query.coordinator import run_query
from laminar.query.engine import check_version
from laminar.query.job import QueryPlan, SqlJob
from laminar.query.script import Parameters, Session
from laminar.repartition.map_partitions import (
    Columns,
    PerInput,
    all_inputs,
    check_table_names,
    compute_spec,
    reading_inputs,
    with_staged,
)
from laminar.repartition.run_shuffle import (
    Data,
    Name,
    column_names,
    input_names,
    open_cluster,
    run_blocking,
)
from laminar.repartition.sizing import Sizing
from laminar.repartition.spec import NamedInput
from laminar.repartition.summary import OnProgress, Summary


@overload
def sql(
    query: str, inputs: Mapping[str, Data] | None = None, *, explain: Literal[True], **options: Any
) -> str: ...
@overload
def sql(
    query: str, inputs: Mapping[str, Data] | None = None, *, out: Name, **options: Any
) -> Summary: ...
@overload
def sql(
    query: str, inputs: Mapping[str, Data] | None = None, *, out: None = None, **options: Any
) -> pa.RecordBatchReader: ...
def sql(  # type: ignore[misc] # the overloads take these options and no others
    query: str,
    inputs: Mapping[str, Data] | None = None,
    *,
    out: Name | None = None,
    params: Parameters | None = None,
    time_zone: str | None = None,
    udfs: Sequence[object] = (),
    explain: bool = False,
    partitions: int | None = None,
    select: PerInput[Columns | None] = None,
    where: PerInput[str | None] = None,
    union_by_name: PerInput[bool] = False,
    input_format: PerInput[SourceFormat | None] = None,
    csv: PerInput[CsvOptions] = CsvOptions(),  # noqa: B008 - immutable
    folder_types: Mapping[str, Mapping[str, str]] | None = None,
    bad_rows: PerInput[Name | None] = None,
    sort_by: Columns = (),
    partition_by: Columns = (),
    row_group_rows: int | None = None,
    file_bytes: int | None = None,
    append: bool = False,
    table: str | None = None,
    replace_rows: bool = False,
    replace_partitions: bool = False,
    output_format: OutputFormat = "parquet",
    compression: str | None = None,
    overwrite: bool = False,
    workers: int | None = None,
    threads: int | None = None,
    memory_limit_bytes: int | None = None,
    on: str | None = None,
    scheduler: str | None = None,
    advertise: str | None = None,
    wire_compression: JobCompression = "auto",
    ports: str | None = None,
    interface: str | None = None,
    encryption: bool = True,
    staging: Name | None = None,
    on_progress: OnProgress | None = None,
) -> Summary | pa.RecordBatchReader | str:
    """Run a query in DataFusion's SQL dialect across worker processes; each input is a table.

    ::

        laminar.sql("select o_custkey, count(*) from orders group by 1 order by 2 desc limit 10",
                    inputs={"orders": "orders/"}).read_all()

    ``CREATE VIEW`` statements may precede the query. ``params`` has the values of ``$name``, or
    as a list those of ``$1``, ``$2`` and so on. With ``time_zone``, all timestamps that have a zone
    are in that one. ``udfs`` are functions made with ``datafusion.udf``, ``udaf`` or ``udwf``.
    ``threads`` is the number of tasks that a worker runs at a time. The other options are those of
    :func:`~laminar.map_partitions`. Requires the extra ``sql``.

    Returns a summary once ``out`` is published, or without ``out`` a reader of the result in the
    query's order. Notes are logged. ``explain`` returns the stages as text, and runs nothing.
    Raises :class:`~laminar.errors.QueryError` or another :class:`~laminar.errors.LaminarError`, and
    publishes nothing on failure.
    """
    check_version()
    data = all_inputs({} if inputs is None else inputs, (), on)
    named = reading_inputs(
        {name: input_names(one) for name, one in data.items()},
        InputOptions(),
        select=select,
        where=where,
        union_by_name=union_by_name,
        format=input_format,
        csv=csv,
        folder_types=folder_types or {},
        bad_rows=bad_rows,
    )
    writing = OutputOptions(
        sort_by=column_names(sort_by),
        partition_by=column_names(partition_by),
        row_group_rows=row_group_rows,
        file_bytes=file_bytes,
        append=append,
        table=table,
        replace_rows=replace_rows,
        replace_partitions=replace_partitions,
    )
    sizing = Sizing.of_function(workers, threads, memory_limit_bytes)
    network = NetworkOptions(wire_compression, ports, interface, encryption)
    serve_elsewhere(on, advertise, scheduler, network)
    with ExitStack() as result_kept, ExitStack() as inputs_kept:
        job = job_of(
            query,
            named,
            sizing.on_cluster([1]) if on else sizing.on_this_machine(),  # a cluster chooses below
            result_kept,
            out=out,
            partitions=partitions,
            functions=tuple(udfs),
            session=Session.of(params, time_zone),
            sizing=sizing,
            remote=on is not None,
            writing=writing,
            output_format=output_format,
            compression=compression,
            overwrite=overwrite,
        )
        spec = with_staged(job.spec, data, inputs_kept, staging=staging, on=on, scheduler=scheduler)
        job = replace(job, spec=spec)
        if explain:
            return planning.explain(job)
        job, plan, host = plan_for_host(
            job, on, sizing, network, inputs_kept, scheduler=scheduler, advertise=advertise
        )
        summary = run_blocking(partial(run_query, job, plan, on_progress, host))
        return read_result(Path(spec.out), result_kept) if out is None else summary


def job_of(
    text: str,
    inputs: tuple[NamedInput, ...],
    size: WorkerSize,
    kept: ExitStack,
    *,
    out: Name | None,
    partitions: int | None,
    writing: OutputOptions,
    functions: tuple[object, ...] = (),
    session: Session = Session(),  # noqa: B008 - immutable
    **options: Any,
) -> SqlJob:
    """The job; ``options`` are further fields of its spec. Without ``out``, ``kept`` gets a folder.

    Raises :class:`~laminar.errors.ConfigError`.
    """
    if not isinstance(text, str):
        raise ConfigError(f"the query must be text, got {type(text).__name__}")
    check_table_names([one.name for one in inputs])
    if out is None and writing != OutputOptions():
        raise ConfigError("options for output files and tables require out; to sort, use ORDER BY")
    folder = kept.enter_context(temporary_folder()) if out is None else out
    # Functions travel inside the plan; this one carries the modules that they are defined in.
    spec = compute_spec(
        _no_function, inputs, partitions, size, out=os.fspath(folder), writing=writing, **options
    )
    target = open_table(spec.target)
    spec = spec.for_table(target.writing if target else None)
    return SqlJob(text, spec, out is not None, partitions, functions, session)


def plan_for_host(
    job: SqlJob,
    on: str | None,
    sizing: Sizing,
    network: NetworkOptions,
    kept: ExitStack,
    **where: str | None,
) -> tuple[SqlJob, QueryPlan, Host]:
    """Size the job for its workers' host, which ``kept`` closes, and plan it."""
    if cluster := open_cluster(on, sizing, network, **where):
        kept.callback(cluster.close)
        job = replace(job, spec=job.spec.resized(cluster.size))
    return job, planning.plan_query(job), cluster or LocalHost(job.spec.workers, network)


def read_result(folder: Path, kept: ExitStack) -> pa.RecordBatchReader:
    """Stream what the workers have sent; ``kept`` is closed when the reader ends or is dropped."""

    def schema_then_batches() -> Iterator[Any]:
        with kept.pop_all():
            for number, path in enumerate(sorted(folder.iterdir())):
                with pa.OSFile(str(path), "rb") as file, pa.ipc.open_stream(file) as reader:
                    if number == 0:
                        yield reader.schema
                    yield from reader

    items = schema_then_batches()
    return pa.RecordBatchReader.from_batches(next(items), items)


def _no_function(**_: object) -> None: ...
