"""``laminar sql``: plans a query, runs it like a batch job, and prints or publishes the result."""

from __future__ import annotations

import argparse
import io
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from laminar.cli.arguments import utf8
from laminar.cli.commands import shuffle
from laminar.cli.commands.map import input_arguments, sizing_of
from laminar.cli.options.common import network_options
from laminar.cli.options.outputs import output_options
from laminar.cli.result_table import json_lines, table_lines
from laminar.cli.streams import print_error
from laminar.cli.text import one_line
from laminar.errors import ConfigError, LaminarError
from laminar.hosting.cores import WorkerSize
from laminar.hosting.opening import serve_elsewhere
from laminar.query.coordinator import run_query
from laminar.query.engine import check_version
from laminar.query.job import SqlJob
from laminar.query.planning import explain
from laminar.query.script import Session
from laminar.query.sql import job_of, plan_for_host, read_result
from laminar.repartition.map_partitions import reading_inputs
from laminar.repartition.spec import JobSpec
from laminar.repartition.summary import Summary


def run(arguments: argparse.Namespace) -> int:
    """Run the query; returns the exit code. Raises :class:`~laminar.errors.ConfigError`."""
    check_version()
    sizing, network = sizing_of(arguments), network_options(arguments)
    where = {"scheduler": arguments.scheduler, "advertise": arguments.advertise}
    with ExitStack() as kept:
        try:
            if not arguments.explain:
                serve_elsewhere(arguments.on, arguments.advertise, arguments.scheduler, network)
            size = sizing.on_cluster([1]) if arguments.on else sizing.on_this_machine()
            job = _job(arguments, size, kept)
            if arguments.explain:
                return _print(iter([explain(job)]))
            job, plan, host = plan_for_host(job, arguments.on, sizing, network, kept, **where)
        except ConfigError:
            raise
        except LaminarError as error:
            print_error(f"laminar: {one_line(error)}")
            return shuffle.EXIT_FAILURE
        report = None if job.writes_files else partial(_print_result, job, arguments.json)
        return shuffle.run_with_display(
            arguments, job.spec, lambda show: run_query(job, plan, show, host), report
        )


def job_spec(arguments: argparse.Namespace, size: WorkerSize) -> JobSpec:
    """The inputs, output and workers that the arguments describe."""
    with ExitStack() as kept:
        return _job(arguments, size, kept).spec


def _job(arguments: argparse.Namespace, size: WorkerSize, kept: ExitStack) -> SqlJob:
    sources, reading, options = input_arguments(arguments)
    return job_of(
        utf8(arguments.query, "QUERY"),
        reading_inputs(sources, reading, **options),
        size,
        kept,
        out=arguments.out and utf8(arguments.out, "--out"),
        partitions=arguments.partitions,
        session=Session.of(_parameters(arguments.param), arguments.time_zone),
        sizing=sizing_of(arguments),
        writing=output_options(arguments),
        output_format=arguments.format,
        compression=arguments.compression,
        overwrite=arguments.overwrite,
    )


def _parameters(given: Sequence[str]) -> dict[str, object]:
    values: dict[str, object] = {}
    for one in given:
        name, separator, text = utf8(one, "--param").partition("=")
        if not (name and separator):
            raise ConfigError(f"--param requires NAME=VALUE, got {one!r}")
        if name in values:
            raise ConfigError(f"--param {name} is given twice")
        try:
            values[name] = json.loads(text, parse_constant=str)
        except (ValueError, RecursionError):
            values[name] = text
    return values


def _print_result(job: SqlJob, as_json: bool, summary: Summary) -> int:
    shuffle.print_notes(summary)
    rows = read_result(Path(job.spec.out), ExitStack())
    return _print(json_lines(rows) if as_json else table_lines(rows))


def _print(lines: Iterator[str]) -> int:
    if isinstance(sys.stdout, io.TextIOWrapper):  # the locale may lack a character of the result
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        sys.stdout.writelines(f"{line}\n" for line in lines)
        sys.stdout.flush()
    except BrokenPipeError:  # the reader has what it wants
        pass
    except OSError as error:
        print_error(f"laminar: cannot write to standard output: {error.strerror or error}")
        return shuffle.EXIT_FAILURE
    return shuffle.EXIT_OK
