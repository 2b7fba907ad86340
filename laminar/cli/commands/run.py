"""``laminar run``: runs the streaming job that a Python file defines."""

from __future__ import annotations

import argparse
import os
import sys
import types
from dataclasses import asdict
from pathlib import Path
from typing import Final

import cloudpickle

from laminar.batch.request.worker_options import HostingOptions
from laminar.cli.options.workers import parsed_options
from laminar.cli.streams import EXIT_FAILURE, EXIT_INTERRUPTED, print_error
from laminar.cli.text import one_line
from laminar.errors import ConfigError, WorkerError
from laminar.flow import Job
from laminar.flow import run as run_job
from laminar.node.settings import read_config
from laminar.support.option_names import spelling
from laminar.support.paths import user_path

MODULE: Final = "laminar_job"
VARIABLE: Final = "job"


def run(arguments: argparse.Namespace) -> int:
    """Run the job of the parsed arguments; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` for a file that defines none.
    """
    with spelling(as_flags=False):  # the file passes arguments
        job = load(Path(user_path(arguments.file)))
    try:
        run_job(
            job,
            workers=arguments.workers,
            store=arguments.store,
            name=arguments.name or Path(arguments.file).stem,
            checkpoint_every_s=arguments.checkpoint_every,
            admin=arguments.admin,
            node=read_config(arguments.node, environ=os.environ) if arguments.node else None,
            available_now=arguments.available_now,
            allow_duplicates=arguments.allow_duplicates,
            allow_incomplete=arguments.allow_incomplete,
            **asdict(parsed_options(HostingOptions, arguments)),
        )
    except KeyboardInterrupt:
        print_error("laminar: interrupted; the same command resumes from the last checkpoint")
        return EXIT_INTERRUPTED
    except WorkerError as error:  # other errors occur before the job starts
        print_error(f"laminar: {one_line(error)}")
        print_error(
            "laminar: fix the cause; the same command then resumes from the last checkpoint"
        )
        return EXIT_FAILURE
    return 0


def load(file: Path) -> Job:
    """The job in the variable ``job`` of a Python file."""
    try:
        source = file.read_bytes()
    except OSError as error:
        raise ConfigError(f"{file}: {error.strerror}") from error
    module = types.ModuleType(MODULE)
    module.__file__ = str(file)
    sys.modules[MODULE] = module
    sys.path.insert(0, os.path.dirname(module.__file__))  # as `python FILE` does
    cloudpickle.register_pickle_by_value(module)  # workers cannot import it by name
    exec(compile(source, file, "exec"), module.__dict__)
    job = getattr(module, VARIABLE, None)
    if not isinstance(job, Job):
        raise ConfigError(
            f"{file} defines no job: end it with `{VARIABLE} = flow.read(…)….write(…)`"
        )
    return job
