"""Handling of standard streams that are closed, full or broken pipes."""

from __future__ import annotations

import os
import sys
from typing import TextIO

from laminar.support.redaction import without_secrets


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
