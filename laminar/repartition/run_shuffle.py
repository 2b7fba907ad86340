"""``laminar shuffle`` as an ordinary function, for scripts and notebooks."""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    Protocol,
    TypeAlias,
    overload,
    runtime_checkable,
)

from laminar.errors import ConfigError
from laminar.hosting.local import LocalHost
from laminar.hosting.network import JobCompression, NetworkOptions
from laminar.hosting.opening import cluster_host, serve_elsewhere
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.output_options import OutputFormat, OutputOptions
from laminar.io.read.plan import SourceFormat
from laminar.partition.hash_names import HashName
from laminar.repartition.coordinator.job import run_job
from laminar.repartition.distributed_input import DaskFrame, RayDataset, engine_of, staged_blocks
from laminar.repartition.sizing import Sizing
from laminar.repartition.spec import JobSpec
from laminar.repartition.summary import OnProgress, Summary
from laminar.threads import run_in_thread

if TYPE_CHECKING:
    from laminar.hosting.remote import RemoteHost
    from laminar.repartition.planner.preview import Preview

STREAM: Final = "the data"
"""The name of an in-memory stream in messages."""

_log = logging.getLogger(__name__)


@runtime_checkable
class ArrowStream(Protocol):
    """A pyarrow table or reader, a polars or pandas frame, a DuckDB relation, and others."""

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """See the Arrow PyCapsule interface."""


Name: TypeAlias = str | os.PathLike[str]
Data: TypeAlias = Name | Iterable[Name] | ArrowStream | RayDataset | DaskFrame


@overload
def run_shuffle(data: Data, *, dry_run: Literal[True], **options: Any) -> Preview: ...
@overload
def run_shuffle(
    data: Data,
    *,
    by: str | Sequence[str] = ...,
    out: Name,
    partitions: int = ...,
    hash: HashName = ...,
    select: Sequence[str] | None = ...,
    where: str | None = ...,
    union_by_name: bool = ...,
    input_format: SourceFormat | None = ...,
    csv: CsvOptions = ...,
    folder_types: Mapping[str, str] | None = ...,
    bad_rows: Name | None = ...,
    sort_by: str | Sequence[str] = ...,
    partition_by: str | Sequence[str] = ...,
    row_group_rows: int | None = ...,
    file_bytes: int | None = ...,
    split_hot_keys: bool = ...,
    append: bool = ...,
    table: str | None = ...,
    replace_rows: bool = ...,
    replace_partitions: bool = ...,
    output_format: OutputFormat = ...,
    compression: str | None = ...,
    overwrite: bool = ...,
    resume: bool = ...,
    save_every_s: float = ...,
    workers: int | None = ...,
    threads: int | None = ...,
    memory_limit_bytes: int | None = ...,
    on: str | None = ...,
    scheduler: str | None = ...,
    advertise: str | None = ...,
    wire_compression: JobCompression = ...,
    ports: str | None = ...,
    interface: str | None = ...,
    encryption: bool = ...,
    staging: Name | None = ...,
    on_progress: OnProgress | None = ...,
    dry_run: Literal[False] = ...,
) -> Summary: ...
def run_shuffle(  # type: ignore[misc] # a dry run takes the same options, and no others
    data: Data,
    *,
    by: str | Sequence[str] = (),
    out: Name,
    partitions: int = 16,
    hash: HashName = "laminar",  # noqa: A002 - named after --hash
    select: Sequence[str] | None = None,
    where: str | None = None,
    union_by_name: bool = False,
    input_format: SourceFormat | None = None,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    folder_types: Mapping[str, str] | None = None,
    bad_rows: Name | None = None,
    sort_by: str | Sequence[str] = (),
    partition_by: str | Sequence[str] = (),
    row_group_rows: int | None = None,
    file_bytes: int | None = None,
    split_hot_keys: bool = False,
    append: bool = False,
    table: str | None = None,
    replace_rows: bool = False,
    replace_partitions: bool = False,
    output_format: OutputFormat = "parquet",
    compression: str | None = None,
    overwrite: bool = False,
    resume: bool = False,
    save_every_s: float = 120.0,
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
    dry_run: bool = False,
) -> Summary | Preview:
    """Repartition rows by key into files, with all cores; returns when the output is complete.

    ::

        laminar.run_shuffle("orders/", by="customer", out="by_customer")
        laminar.run_shuffle(frame, by=["day", "host"], out="by_host", where="status >= 500")

    ``data`` is a file, folder, glob or URI, a list of these, or anything with
    ``__arrow_c_stream__``: a pyarrow table or reader, a polars or pandas frame, a DuckDB relation.
    A stream is first written to a temporary folder in ``TMPDIR`` or ``/var/tmp``. ``by`` is one
    column or a list. The other options match ``laminar shuffle``; ``dry_run`` returns the plan
    without writing output.

    A Ray Dataset or Dask DataFrame is first written by its own tasks to a temporary folder in
    ``staging``, by default beside ``out``.

    The summary's notes are also logged as warnings. Raises a :class:`~laminar.errors.LaminarError`
    with a one-line message on failure. Nothing is published after a failure or Ctrl-C.
    """
    if on is not None and isinstance(data, ArrowStream) and not engine_of(data):
        raise ConfigError("a cluster requires input files on shared storage, but this is a stream")
    network = NetworkOptions(wire_compression, ports, interface, encryption)
    if not dry_run:
        serve_elsewhere(on, advertise, scheduler, network)
    with ExitStack() as stack:
        if engine_of(data):
            if resume:
                raise ConfigError("resume requires input files: write the Ray or Dask data first")
            data = stack.enter_context(
                staged_blocks(data, STREAM, out=out, staging=staging, on=on, scheduler=scheduler)
            )
        sizing = Sizing(workers, threads, memory_limit_bytes, partitions)
        host = None
        if not dry_run:
            host = open_cluster(on, sizing, network, scheduler=scheduler, advertise=advertise)
        if host is not None:
            stack.callback(host.close)
        spec = JobSpec(
            inputs=input_names(data),
            by=column_names(by),
            out=os.fspath(out),
            reading=InputOptions(
                select=None if select is None else column_names(select),
                where=where,
                union_by_name=union_by_name,
                format=input_format,
                csv=csv,
                folder_types=dict(folder_types or {}),
                bad_rows=None if bad_rows is None else os.fspath(bad_rows),
            ),
            writing=OutputOptions(
                sort_by=column_names(sort_by),
                partition_by=column_names(partition_by),
                row_group_rows=row_group_rows,
                file_bytes=file_bytes,
                split_hot_keys=split_hot_keys,
                append=append,
                table=table,
                replace_rows=replace_rows,
                replace_partitions=replace_partitions,
            ),
            partitions=partitions,
            hash=hash,
            sizing=sizing,
            **(host.size if host else sizing.on_this_machine())._asdict(),
            output_format=output_format,
            compression=compression,
            overwrite=overwrite,
            resume=resume,
            save_every_s=save_every_s,
        )
        if isinstance(data, ArrowStream):
            folder = stack.enter_context(staged(data, spec))
            spec = replace(spec, inputs=(str(folder),))
        if dry_run:
            return _preview(spec)
        return run_spec(spec, on_progress, host, network)


def open_cluster(
    on: str | None,
    sizing: Sizing,
    options: NetworkOptions,
    *,
    scheduler: str | None,
    advertise: str | None,
) -> RemoteHost | None:
    """Reserve capacity for the workers on a cluster; None means this machine.

    See :func:`~laminar.hosting.opening.cluster_host`.
    """
    serve_elsewhere(on, advertise, scheduler, options)
    if on is None:
        return None
    return cluster_host(
        on, sizing.on_cluster, scheduler=scheduler, advertise=advertise, options=options
    )


def run_spec(
    spec: JobSpec,
    on_progress: OnProgress | None,
    cluster: RemoteHost | None,
    network: NetworkOptions,
) -> Summary:
    """Run a job to its end on ``cluster``, or else on this machine."""
    host = cluster or LocalHost(spec.workers, network)
    return run_blocking(partial(run_job, spec, on_progress, host))


def run_blocking(job: Callable[[], Awaitable[Summary]]) -> Summary:
    """Run a job to its end; an interrupt cancels it.

    Notes are logged, because they can be about skipped input and few callers read the summary.
    """
    summary = run_in_thread(job)
    for note in summary.notes:
        _log.warning("%s", note)
    return summary


def _preview(spec: JobSpec) -> Preview:
    from laminar.repartition.planner.preview import (
        preview,  # loads Arrow, which a run leaves to workers
    )

    return preview(spec)


def staged(stream: ArrowStream, spec: JobSpec) -> AbstractContextManager[Path]:
    """Check that a stream has the columns of ``spec``, and stage it in a temporary folder."""
    from laminar.io.read.where.row_filter import RowFilter
    from laminar.io.schema import check_columns
    from laminar.io.write.stream_files import open_stream, stream_files

    reader = open_stream(stream)
    check_columns(
        reader.schema, spec.writing.sources((*spec.by, *(spec.reading.select or ()))), STREAM
    )
    if spec.reading.where is not None:
        RowFilter(spec.reading.where, reader.schema, STREAM)
    return stream_files(reader)


def input_names(data: Data) -> tuple[str, ...]:
    """The paths and URIs of ``data``, or a placeholder for a stream."""
    if isinstance(data, ArrowStream) or engine_of(data):
        return (STREAM,)
    if hasattr(data, "__dask_graph__"):  # iterating would compute it, and yield values as paths
        raise ConfigError(f"a Dask {type(data).__name__} is not an input: pass a DataFrame")
    names = [data] if isinstance(data, str | os.PathLike) else data
    if not isinstance(names, Iterable):
        raise ConfigError(
            "the data must be file paths, or a frame, table or reader, got a "
            f"{type(data).__name__}: collect it first"
        )
    return tuple(os.fspath(name) for name in names)


def column_names(given: str | Sequence[str]) -> tuple[str, ...]:
    """One column or several, as a tuple."""
    return (given,) if isinstance(given, str) else tuple(given)
