"""``laminar shuffle``: runs the job, shows its progress, and maps its outcome to an exit code."""

from __future__ import annotations

import argparse
import atexit
import dataclasses
import gc
import json
import os
from functools import partial
from typing import Any, Final

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.default_out import out_or_default
from laminar.batch.request.hosts import open_cluster
from laminar.batch.request.sizing import Sizing
from laminar.batch.request.spec import JobSpec, NamedInput
from laminar.batch.request.worker_options import WorkerOptions
from laminar.batch.summary import Summary
from laminar.cli.arguments import column_list, utf8
from laminar.cli.batch_run import run_monitored, run_with_display
from laminar.cli.options.inputs import input_options
from laminar.cli.options.outputs import output_options
from laminar.cli.options.workers import parsed_options
from laminar.cli.streams import EXIT_OK, print_error, print_lines, print_result
from laminar.cli.text import preview_lines, summary_lines
from laminar.hosting.cores import WorkerSize
from laminar.hosting.prefork import PreforkHost
from laminar.repartition.__main__ import WORKER_MODULE
from laminar.repartition.coordinator.job import run_job
from laminar.support.paths import expanded

EXIT_UNREPORTED: Final = 3


def run(arguments: argparse.Namespace) -> int:
    """Run the job of the parsed arguments; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` for invalid arguments.
    """
    prepare_process()
    return run_monitored(arguments, "shuffle", partial(_run, arguments))


def _run(arguments: argparse.Namespace, monitor: Monitor) -> int:
    sizing, options = sizing_of(arguments), worker_options(arguments)
    options.refuse_shuffle_store()
    if arguments.dry_run:
        return _dry_run(_local_spec(arguments, sizing), arguments.json)
    cluster = open_cluster(
        options, sizing, is_elastic=False, on_wait=lambda text: print_error(f"laminar: {text}")
    )
    spec = job_spec(arguments, cluster.size) if cluster else _local_spec(arguments, sizing)
    host = cluster or PreforkHost(spec.workers, WORKER_MODULE, options.network)
    summary = run_with_display(arguments, monitor, lambda show: run_job(spec, show, host, monitor))
    return print_summary(summary, arguments.json, arguments.quiet)


def _local_spec(arguments: argparse.Namespace, sizing: Sizing) -> JobSpec:
    return job_spec(arguments, sizing.on_this_machine()).fitted_to_input()


def prepare_process() -> None:
    """Save time at the start and the end of a batch command."""
    atexit.register(gc.freeze)  # skips a full garbage collection at exit
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # saves the start of threads we never use


def worker_options(arguments: argparse.Namespace) -> WorkerOptions:
    """Parse the workers' options. Raises :class:`~laminar.errors.ConfigError`."""
    return parsed_options(WorkerOptions, arguments)


def sizing_of(arguments: argparse.Namespace) -> Sizing:
    """The options that size the workers."""
    open_files = arguments.partitions if arguments.seed is None else 1
    return worker_options(arguments).sizing(open_files)


def job_spec(arguments: argparse.Namespace, size: WorkerSize) -> JobSpec:
    """The job that the arguments describe."""
    utf8(arguments.out or "", "--out")
    sources = tuple(expanded(utf8(given, "INPUT"), "INPUT") for given in arguments.inputs)
    reading, writing = input_options(arguments), output_options(arguments)
    resume = arguments.resume_name or arguments.resume
    inputs = [NamedInput("", sources, (), reading)]
    return JobSpec(
        inputs=sources,
        by=column_list(arguments.by, "--by"),
        out=out_or_default(arguments.out, writing, inputs, resume=resume),
        reading=reading,
        writing=writing,
        partitions=arguments.partitions,
        hash=arguments.hash,
        seed=arguments.seed,
        sizing=sizing_of(arguments),
        **size._asdict(),
        output_format=arguments.format,
        compression=arguments.compression,
        overwrite=arguments.overwrite,
        resume=resume,
        save_every_s=arguments.save_every,
        process=worker_options(arguments).process,
    )


def json_object(summary: Summary) -> dict[str, Any]:
    """What ``--json`` prints."""
    removal = {"rows_removed": summary.rows_removed, "previous_version": summary.previous_version}
    stored = {
        "store_write_requests": summary.store_write_requests,
        "store_read_requests": summary.store_read_requests,
        "bytes_stored": summary.bytes_stored,
    }
    return {
        "rows": summary.rows,
        "seconds": round(summary.seconds, 3),
        "rows_per_second": round(summary.rows_per_second),
        "bytes_shuffled": summary.bytes_shuffled,
        "bytes_unencoded": summary.bytes_unencoded,
        "bytes_sent": summary.bytes_sent,
        "workers": summary.workers,
        "threads": summary.threads,
        "partitions": summary.partitions,
        "peak_rss_bytes": summary.peak_rss_bytes,
        "output": utf8(summary.output, "--out"),
        **({"create_table": summary.create_table} if summary.create_table else {}),
        **({} if summary.rows_removed is None else removal),
        **(stored if summary.store_write_requests else {}),
        **({"retries": summary.retries} if summary.retries else {}),
        **({"stages": list(map(dataclasses.asdict, summary.stages))} if summary.stages else {}),
    }


def _dry_run(spec: JobSpec, as_json: bool) -> int:
    from laminar.repartition.planner.preview import preview  # loads Arrow, unlike a run

    found = preview(spec)
    for note in found.notes:
        print_error(f"laminar: note: {note}")
    return print_result(
        [json.dumps(dataclasses.asdict(found))] if as_json else preview_lines(found)
    )


def print_notes(summary: Summary) -> None:
    """Notes are printed even with ``--quiet``."""
    for note in summary.notes:
        print_error(
            f"laminar: {note}" if note.startswith("warning: ") else f"laminar: note: {note}"
        )


def print_summary(summary: Summary, as_json: bool, quiet: bool) -> int:
    """Print the summary; returns the exit code."""
    print_notes(summary)
    if as_json:
        failure = print_lines([json.dumps(json_object(summary))])
    else:
        failure = "" if quiet else print_lines(summary_lines(summary))
    if failure:
        what = f"the summary cannot be written: {failure}"
        print_error(f"laminar: {what}; the output in {summary.output} is complete")
    return EXIT_UNREPORTED if failure else EXIT_OK
