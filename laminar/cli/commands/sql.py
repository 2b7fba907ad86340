"""``laminar sql``: plans a query, runs it like a batch job, and prints or publishes the result."""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from laminar.batch.driver.pool import open_pool
from laminar.batch.driver.running import run_program
from laminar.batch.output.results import read_result
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.default_out import out_or_default
from laminar.batch.request.hosts import open_cluster, serve_if_agent
from laminar.batch.request.inputs import make_named_inputs
from laminar.batch.request.sizing import Sizing
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import OnProgress, Summary
from laminar.cli.arguments import utf8
from laminar.cli.batch_run import run_monitored, run_with_display
from laminar.cli.commands import shuffle
from laminar.cli.commands.map import input_arguments
from laminar.cli.options.outputs import output_options
from laminar.cli.result_table import json_lines, table_lines
from laminar.cli.streams import print_result
from laminar.cli.text import printable
from laminar.errors import ConfigError
from laminar.hosting.cores import WorkerSize
from laminar.hosting.local import LocalHost
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query import WORKER_MODULES
from laminar.query.engine import check_version
from laminar.query.job import SqlJob
from laminar.query.planning import explain, plan_query
from laminar.query.program import QueryProgram
from laminar.query.script import Session
from laminar.query.statements import strip_explain


def run(arguments: argparse.Namespace) -> int:
    """Run the query; returns the exit code. Raises :class:`~laminar.errors.ConfigError`."""
    check_version()
    return run_monitored(arguments, arguments.query, partial(_run, arguments))


def _run(arguments: argparse.Namespace, monitor: Monitor) -> int:
    sizing, options, cache = sizing_of(arguments), shuffle.worker_options(arguments), InputCache()
    with ExitStack() as kept:
        if not arguments.explain:
            serve_if_agent(options)
        job = _job(
            arguments, sizing.on_cluster([1]) if arguments.on else sizing.on_this_machine(), kept
        )
        text, heading = strip_explain(job.text, has_out=job.writes_files)
        job, analyzed = replace(job, text=text), heading == "analyze"
        monitor.is_watched |= analyzed
        if heading == "explain" and arguments.json:
            return print_result([json.dumps({"plan": explain(job, cache)})])
        if arguments.explain or heading == "explain":
            return print_result([explain(job, cache)])
        if cluster := open_cluster(options, sizing, is_elastic=True):
            kept.callback(cluster.close)
            job = replace(job, spec=job.spec.resized(cluster.size))
        program = QueryProgram(job, plan_query(job, cache), cache, bool(cluster))
        host = cluster or LocalHost(job.spec.workers, options.network)

        async def query(show: OnProgress) -> Summary:
            async with open_pool(
                host, job.spec.size, WORKER_MODULES, options.capacity_timeout_s
            ) as pool:
                return await run_program(
                    program, pool, show, wants_totals=job.writes_files, monitor=monitor
                )

        summary = run_with_display(arguments, monitor, query)
        if job.writes_files:
            return shuffle.print_summary(summary, arguments.json, arguments.quiet)
        if not analyzed:
            return _print_rows(job, arguments.json, summary)
    if arguments.json:
        return print_result(
            [json.dumps(shuffle.json_object(summary) | {"plan": monitor.analysis()})]
        )
    return print_result(map(printable, monitor.analysis().split("\n")))


def sizing_of(arguments: argparse.Namespace) -> Sizing:
    """The options that size the workers."""
    return shuffle.worker_options(arguments).sizing()


def job_spec(arguments: argparse.Namespace, size: WorkerSize) -> JobSpec:
    """The inputs, output and workers that the arguments describe."""
    with ExitStack() as kept:
        return _job(arguments, size, kept).spec


def _job(arguments: argparse.Namespace, size: WorkerSize, kept: ExitStack) -> SqlJob:
    sources, reading, options = input_arguments(arguments)
    inputs, writing = make_named_inputs(sources, reading, **options), output_options(arguments)
    writes_files = bool(arguments.out or writing.table)
    if writes_files:
        query = (arguments.query, arguments.param)
        out = utf8(out_or_default(arguments.out, writing, inputs, query=query), "--out")
    else:
        out = str(kept.enter_context(temporary_folder()))
    spec = JobSpec.of_named(
        inputs,
        arguments.partitions,
        size,
        out=out,
        sizing=sizing_of(arguments),
        process=shuffle.worker_options(arguments).process,
        writing=writing,
        output_format=arguments.format,
        compression=arguments.compression,
        overwrite=arguments.overwrite,
    )
    session = Session.of(_parameters(arguments.param), arguments.time_zone)
    return SqlJob.of(
        utf8(arguments.query, "QUERY"), spec, writes_files=writes_files, session=session
    )


def _parameters(given: Sequence[str]) -> dict[str, object]:
    values: dict[str, object] = {}
    for argument in given:
        name, separator, text = utf8(argument, "--param").partition("=")
        if not (name and separator):
            raise ConfigError(f"--param requires NAME=VALUE, got {argument!r}")
        if name in values:
            raise ConfigError(f"--param {name} is given twice")
        try:
            values[name] = json.loads(text, parse_constant=str)
        except (ValueError, RecursionError):
            values[name] = text
    return values


def _print_rows(job: SqlJob, as_json: bool, summary: Summary) -> int:
    shuffle.print_notes(summary)
    rows = read_result(Path(job.spec.out), ExitStack())
    return print_result(json_lines(rows) if as_json else table_lines(rows))
