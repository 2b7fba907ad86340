"""``laminar shuffle`` as an ordinary function, for scripts and notebooks."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Unpack, overload

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.default_out import out_or_default
from laminar.batch.request.distributed_input import engine_of, staged_blocks
from laminar.batch.request.hosts import open_cluster, serve_if_agent
from laminar.batch.request.inputs import (
    DATA_REMEDY,
    STREAM,
    ArrowStream,
    Data,
    input_names,
    staged_stream,
    with_own_options,
)
from laminar.batch.request.keywords import (
    InputKeywords,
    ReportKeywords,
    TargetKeywords,
    WriteKeywords,
    accepts_options,
)
from laminar.batch.request.options import (
    Columns,
    Name,
    ReadOptions,
    ReportOptions,
    Resume,
    WriteOptions,
    column_names,
    option_group,
)
from laminar.batch.request.spec import JobSpec, NamedInput, normalized_resume
from laminar.batch.request.worker_options import WorkerKeywords, WorkerOptions
from laminar.batch.summary import Summary, log_notes
from laminar.errors import ConfigError
from laminar.hosting.local import LocalHost
from laminar.io.input_options import InputOptions
from laminar.partition.hash_names import HashName
from laminar.repartition.__main__ import WORKER_MODULE, worker_arguments

if TYPE_CHECKING:
    from laminar.repartition.planner.preview import Preview


class ShuffleKeywords(
    TargetKeywords, InputKeywords, WriteKeywords, ReportKeywords, WorkerKeywords, total=False
):
    """Shuffle options.

    - ``by``: the key column, or a list of them. The default is ``partition_by``.
    - ``seed``: in place of ``by``, put the rows in a random order, in partitions whose row counts
      differ by at most one. The same files and seed give the same partitions.
    - ``partitions``: the number of partitions.
    - ``hash``: with ``"spark"`` or ``"iceberg"``, the partitions are that engine's buckets.
    - ``split_hot_keys``: spread a skewed partition over all workers, and write it as several files.
    - ``resume``: continue an interrupted run into ``out``. Pass True, or a name for the run.
    - ``save_every_s``: the minimum interval between the checkpoints for ``resume``.
    - ``dry_run``: return a :class:`~laminar.repartition.planner.preview.Preview`; write no output.
    """

    by: Columns
    seed: int | None
    partitions: int
    hash: HashName
    split_hot_keys: bool
    resume: Resume
    save_every_s: float


@overload
def run_shuffle(data: Data, *, dry_run: Literal[True], **options: Any) -> Preview: ...
@overload
def run_shuffle(
    data: Data, *, dry_run: Literal[False] = ..., **options: Unpack[ShuffleKeywords]
) -> Summary: ...
@accepts_options(
    ShuffleKeywords,
    TargetKeywords,
    InputKeywords,
    WriteKeywords,
    ReportKeywords,
    WorkerKeywords,
    data=DATA_REMEDY,
)
def run_shuffle(
    data: Data,
    *,
    by: str | Sequence[str] = (),
    seed: int | None = None,
    out: Name | None = None,
    partitions: int = 16,
    hash: HashName = "laminar",  # noqa: A002 - named after --hash
    split_hot_keys: bool = False,
    resume: Resume = False,
    save_every_s: float = 120.0,
    dry_run: bool = False,
    **options: Any,
) -> Summary | Preview:
    """Repartition rows into files, by key or at random; returns when the output is complete.

    ::

        laminar.run_shuffle("orders/", by="customer", out="by_customer")
        laminar.run_shuffle(frame, by=["day", "host"], out="by_host", where="status >= 500")
        laminar.run_shuffle("docs/", seed=7, partitions=1024, out="shards")

    ``data`` is a file, folder, glob or URI, a list of these, or anything with
    ``__arrow_c_stream__``: a pyarrow table or reader, a polars or pandas frame, a DuckDB relation.
    A stream is first written to a temporary folder in ``TMPDIR`` or ``/var/tmp``.

    A Ray Dataset or Dask DataFrame is first written by its own tasks to a temporary folder in
    ``staging``, by default beside ``out``.

    The summary's notes are also logged as warnings. Raises a :class:`~laminar.errors.LaminarError`
    with a one-line message on failure. Nothing is published after a failure or Ctrl-C.
    """
    for flag in options.keys() & {"append", "overwrite", "replace_rows", "union_by_name"}:
        options[flag] = bool(options[flag])  # the workers decode no other truth value
    resume = normalized_resume(resume)
    writing, placing = option_group(WriteOptions, options), option_group(WorkerOptions, options)
    reading = option_group(ReadOptions, options)
    monitor = Monitor("shuffle", option_group(ReportOptions, options), options.get("on_progress"))
    if placing.resources:
        raise ConfigError("resources are for jobs that call a function: a shuffle needs none")
    placing.refuse_shuffle_store()
    on, scheduler = placing.on, placing.scheduler
    if on is not None and isinstance(data, ArrowStream) and not engine_of(data):
        raise ConfigError("a cluster requires input files on shared storage, but this is a stream")
    if not dry_run:
        serve_if_agent(placing)
    with monitor, ExitStack() as stack:
        source = with_own_options(NamedInput("", input_names(data), (), InputOptions()), reading)
        out = out_or_default(out, writing.output_options(), [source], resume=resume)
        sources = source.sources
        if engine_of(data):
            if resume:
                raise ConfigError("resume requires input files: write the Ray or Dask data first")
            data = sources = stack.enter_context(
                staged_blocks(
                    data, STREAM, out=out, staging=reading.staging, on=on, scheduler=scheduler
                )
            )
        open_files = partitions if seed is None else 1
        sizing = placing.sizing(open_files)
        host = None if dry_run else open_cluster(placing, sizing, is_elastic=False)
        if host is not None:
            stack.callback(host.close)
        spec = JobSpec(
            inputs=sources,
            by=column_names(by),
            seed=seed,
            out=out,
            reading=source.reading,
            **writing.spec_fields(split_hot_keys=bool(split_hot_keys)),
            partitions=partitions,
            hash=hash,
            sizing=sizing,
            **(host.size if host else sizing.on_this_machine())._asdict(),
            resume=resume,
            save_every_s=save_every_s,
            process=placing.process,
        )
        if isinstance(data, ArrowStream):
            columns = spec.writing.sources((*spec.by, *(spec.reading.select or ())))
            folder = stack.enter_context(staged_stream(data, columns, spec.reading.where))
            spec = replace(spec, inputs=(str(folder),))
        if host is None:
            spec = spec.fitted_to_input()
        if dry_run:
            from laminar.repartition.planner.preview import preview  # loads Arrow

            return preview(spec)
        machines = host or LocalHost(spec.workers, placing.network)
        if isinstance(machines, LocalHost) and not resume:  # which may need other workers
            arguments = partial(worker_arguments, spec.workers, spec.memory_limit_bytes)
            stack.enter_context(
                machines.preloading(WORKER_MODULE, map(arguments, range(spec.workers)))
            )
        from laminar.repartition.coordinator.job import run_job
        from laminar.support.threads import run_in_thread

        summary = run_in_thread(partial(run_job, spec, monitor.on_progress, machines, monitor))
        return log_notes(monitor.finished(summary), monitor.snapshot.losses)
