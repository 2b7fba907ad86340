"""What the commands of batch jobs share: progress, signals, the report, and failures."""

from __future__ import annotations

import argparse
import dataclasses
import json
import logging
import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing, redirect_stdout, suppress

import anyio

from laminar.batch.events import events_log
from laminar.batch.report.monitor import Monitor
from laminar.batch.request.options import ReportOptions
from laminar.batch.summary import OnProgress, Summary
from laminar.cli.display import StreamDisplay
from laminar.cli.signals import EXIT_SIGNAL, until_signal
from laminar.cli.streams import EXIT_FAILURE, print_error, settle
from laminar.cli.text import one_line
from laminar.errors import ConfigError, LaminarError, ResumeError
from laminar.support.units import count


class _Signalled(KeyboardInterrupt):
    """A signal has stopped the job; the argument is its number."""


def run_monitored(
    arguments: argparse.Namespace, title: str, command: Callable[[Monitor], int]
) -> int:
    """The exit code of ``command``, or of its failure. Raises ``ConfigError`` for bad usage."""
    monitor = Monitor(title, ReportOptions(report=arguments.report))
    events_log.addFilter(_is_error)  # the display shows the other events
    try:
        with monitor:
            return command(monitor)
    except (LaminarError, KeyboardInterrupt) as error:
        if arguments.json:
            with suppress(OSError):  # standard error has the failure too
                print(json.dumps(_failure_object(monitor, error)), flush=True)
        if isinstance(error, ConfigError) or type(error) is KeyboardInterrupt:
            raise
        print_error(f"laminar: {_message(error)}")
        if rows := _rows_saved(monitor, error):
            kept = f"{count(rows)} rows are in finished files"
            print_error(f"laminar: {kept}: the same command with --resume continues from there")
        if isinstance(error, _Signalled):  # do not join a thread that may be blocked on a slow disk
            settle()
            os._exit(EXIT_SIGNAL + error.args[0])
        return EXIT_FAILURE
    finally:
        events_log.removeFilter(_is_error)


def run_with_display(
    arguments: argparse.Namespace, monitor: Monitor, job: Callable[[OnProgress], Awaitable[Summary]]
) -> Summary:
    """Run ``job`` within :func:`run_monitored`, after any workers have been forked."""
    summaries: list[Summary] = []

    async def work() -> None:
        with redirect_stdout(sys.stderr):  # Ray prints node events
            summaries.append(await job(show))

    monitor.serve(arguments.dashboard)
    with closing(StreamDisplay(sys.stderr)) as display:
        show: OnProgress = (lambda _: None) if arguments.quiet else display.show
        stopped_by = anyio.run(until_signal, work)
    if not summaries:
        raise _Signalled(stopped_by)
    return monitor.finished(summaries[0])


def _is_error(record: logging.LogRecord) -> bool:
    return record.levelno >= logging.ERROR


def _message(error: BaseException) -> str:
    return one_line(error) if isinstance(error, Exception) else "interrupted; there is no output"


def _rows_saved(monitor: Monitor, error: BaseException) -> int:
    return 0 if isinstance(error, ResumeError) else monitor.snapshot.rows_saved


def _failure_object(monitor: Monitor, error: BaseException) -> dict[str, object]:
    kind = type(error).__name__ if isinstance(error, Exception) else "Interrupted"
    return {
        "error": {"type": kind, "message": _message(error)},
        "seconds": round(monitor.snapshot.seconds, 3),
        "rows_saved": _rows_saved(monitor, error),
        "events": monitor.snapshot.losses,
        "stages": list(map(dataclasses.asdict, monitor.snapshot.all_stages)),
    }
