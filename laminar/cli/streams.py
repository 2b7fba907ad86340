"""Handling of standard streams that are closed, full or broken pipes."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Iterable
from typing import Final, TextIO

from laminar.cli.text import one_line
from laminar.support.redaction import without_secrets

EXIT_OK: Final = 0
EXIT_FAILURE: Final = 1
EXIT_INTERRUPTED: Final = 130


def open_closed() -> None:
    """Open the null device in place of standard streams that this process was started without.

    Otherwise the next file or socket would reuse their descriptors and receive printed output.
    """
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            opened = os.open(os.devnull, os.O_RDWR)
            if opened != descriptor:
                os.dup2(opened, descriptor)
                os.close(opened)
            setattr(sys, name, os.fdopen(descriptor, "w" if descriptor else "r"))


def print_error(text: str) -> None:
    """Print to standard error without secrets, ignoring write errors."""
    try:
        print(without_secrets(text), file=sys.stderr, flush=True)
    except OSError:
        give_up(sys.stderr)


def failed(error: Exception) -> int:
    """Report the error that has ended a command; returns the exit code."""
    print_error(f"laminar: {one_line(error)}")
    return EXIT_FAILURE


def print_lines(lines: Iterable[str]) -> str:
    """Print to standard output; returns the reason for a failure other than a broken pipe."""
    try:
        sys.stdout.writelines(f"{line}\n" for line in lines)
        sys.stdout.flush()
    except BrokenPipeError:  # the reader has what it wants
        return ""
    except OSError as error:
        return error.strerror or str(error)
    return ""


def print_result(lines: Iterable[str]) -> int:
    """Print the result of a command, or why that failed; returns the exit code."""
    if isinstance(sys.stdout, io.TextIOWrapper):  # the locale may lack a character of the result
        sys.stdout.reconfigure(errors="backslashreplace")
    if failure := print_lines(lines):
        print_error(f"laminar: cannot write to standard output: {failure}")
    return EXIT_FAILURE if failure else EXIT_OK


def settle() -> None:
    """Flush both streams now, so that Python does not report a failed flush at exit."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            give_up(stream)


def give_up(stream: TextIO) -> None:
    """Redirect an unwritable stream, and its buffered output, to the null device."""
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, stream.fileno())
    os.close(devnull)
