"""``laminar map``: the job of ``laminar shuffle`` with a SQL query as its function."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.default_out import out_or_default
from laminar.batch.request.hosts import open_cluster
from laminar.batch.request.inputs import check_table_names, make_named_inputs
from laminar.batch.request.sizing import Sizing
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import OnProgress, Summary
from laminar.cli.arguments import columns, utf8
from laminar.cli.batch_run import run_monitored, run_with_display
from laminar.cli.commands import shuffle
from laminar.cli.options.inputs import input_options
from laminar.cli.options.outputs import output_options
from laminar.compute import WORKER_MODULES
from laminar.compute.function import PackedFunction, Query, identity_of
from laminar.compute.keys import with_keys
from laminar.errors import ConfigError
from laminar.hosting.cores import WorkerSize
from laminar.hosting.prefork import PreforkHost
from laminar.io.input_options import InputOptions
from laminar.support.paths import expanded


def run(arguments: argparse.Namespace) -> int:
    """Run the job; returns the exit code. Raises :class:`~laminar.errors.ConfigError`."""
    shuffle.prepare_process()
    return run_monitored(arguments, arguments.sql, partial(_run, arguments))


def _run(arguments: argparse.Namespace, monitor: Monitor) -> int:
    sizing, options = sizing_of(arguments), shuffle.worker_options(arguments)
    cluster = open_cluster(options, sizing, is_elastic=True)
    spec = job_spec(arguments, cluster.size if cluster else sizing.on_this_machine())
    query = Query(utf8(arguments.sql, "--sql"), arguments.per_partition)
    function = PackedFunction.of(query, [input_spec.name for input_spec in spec.named_inputs])
    host = cluster or PreforkHost(spec.workers, "laminar.batch", options.network, *WORKER_MODULES)

    async def job(show: OnProgress) -> Summary:
        # These load Arrow, which must come after the fork.
        from laminar.batch.driver.pool import open_pool
        from laminar.batch.driver.running import run_program
        from laminar.compute.program import FunctionProgram

        async with open_pool(host, spec.size, WORKER_MODULES, options.capacity_timeout_s) as pool:
            program = FunctionProgram.of(
                spec,
                function,
                writes_files=True,
                is_remote=bool(cluster),
                identity=identity_of(query),
            )
            return await run_program(program, pool, show, monitor=monitor)

    summary = run_with_display(arguments, monitor, job)
    return shuffle.print_summary(summary, arguments.json, arguments.quiet)


def sizing_of(arguments: argparse.Namespace) -> Sizing:
    """The options that size the workers."""
    return shuffle.worker_options(arguments).function_sizing()


def job_spec(arguments: argparse.Namespace, size: WorkerSize) -> JobSpec:
    """The job that the arguments describe."""
    utf8(arguments.out or "", "--out")
    sources, reading, options = input_arguments(arguments)
    check_table_names(sources)
    keys = _columns(arguments.named_by, "--by")
    broadcast = [utf8(name, "--broadcast") for name in arguments.named_broadcast]
    inputs = with_keys(make_named_inputs(sources, reading, **options), keys, broadcast)
    writing = output_options(arguments)
    resume = arguments.resume_name or arguments.resume
    query = () if arguments.resume_name else (arguments.sql,)  # a name allows a corrected query
    return JobSpec.of_named(
        inputs,
        arguments.partitions,
        size,
        sizing=sizing_of(arguments),
        process=shuffle.worker_options(arguments).process,
        out=out_or_default(arguments.out, writing, inputs, resume=resume, query=query),
        writing=writing,
        output_format=arguments.format,
        compression=arguments.compression,
        overwrite=arguments.overwrite,
        resume=resume,
    )


def input_arguments(
    arguments: argparse.Namespace,
) -> tuple[dict[str, tuple[str, ...]], InputOptions, dict[str, Any]]:
    """The files of each input, the options of all, and further options by input."""
    inputs = _by_name(arguments.named_input, "--input")
    sources = {
        name: tuple(expanded(path, "INPUT") for path in paths) for name, paths in inputs.items()
    }
    conditions = _by_name(arguments.named_where, "--where")
    reports = _by_name(arguments.named_bad_rows, "--bad-rows")
    csv_types = _types(arguments.named_csv_types, "--csv-types")
    reading = input_options(arguments)
    options = {
        "csv": {name: replace(reading.csv, types=types) for name, types in csv_types.items()},
        "folder_types": _types(arguments.named_folder_types, "--folder-types"),
        "json_types": _types(arguments.named_json_types, "--json-types"),
        "bad_rows": {name: paths[-1] for name, paths in reports.items()},
        "select": _columns(arguments.named_select, "--select"),
        "where": {
            name: " and ".join(map("({})".format, terms)) for name, terms in conditions.items()
        },
    }
    return sources, reading, options


def _by_name(given: Sequence[str], option: str) -> dict[str, tuple[str, ...]]:
    values: dict[str, tuple[str, ...]] = {}
    for text in given:
        name, _, value = utf8(text, option).partition("=")
        if not (name and value):
            raise ConfigError(f"{option} takes NAME=VALUE with the name of an input, got {text!r}")
        values[name] = (*values.get(name, ()), value)
    return values


def _types(given: Sequence[str], option: str) -> dict[str, dict[str, str]]:
    types: dict[str, dict[str, str]] = {}
    for name, texts in _by_name(given, option).items():
        for text in texts:
            column, _, kind = text.rpartition("=")
            if not (column and kind):
                raise ConfigError(f"{option} takes NAME=COL=TYPE, got {name}={text}")
            types.setdefault(name, {})[column] = kind
    return types


def _columns(given: Sequence[str], option: str) -> dict[str, list[str]]:
    return {
        name: columns(",".join(texts), option) for name, texts in _by_name(given, option).items()
    }
