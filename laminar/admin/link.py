"""The link to a dashboard, which contains its token and must therefore reach no log."""

from __future__ import annotations

import io
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlencode, urlsplit

TOKEN_PARAMETER: Final = "token"

_LOG_COLLECTORS: Final = ("KUBERNETES_SERVICE_HOST", "JOURNAL_STREAM")
"""Variables that are set where Kubernetes or systemd keeps a process's output."""


def link_to(addr: str, token: str) -> str:
    """The link to the dashboard at ``addr``."""
    return f"http://{addr}/?{urlencode({TOKEN_PARAMETER: token})}"


def link_for_log(addr: str) -> str:
    """The link without its token, and the command that prints the whole link."""
    return f"http://{addr}/ (`laminar keys link --admin {addr}` adds the token)"


def print_link(link: str) -> None:
    """Print ``link`` on standard error. If that is a log, omit the token."""
    if _stderr_is_a_log():
        link = link_for_log(urlsplit(link).netloc)
    with suppress(OSError):  # a closed standard error does not stop a job
        print(f"dashboard: {link}", file=sys.stderr, flush=True)  # noqa: T201


def _stderr_is_a_log() -> bool:
    """Whether standard error is collected, or is a file that other users can read."""
    if "ipykernel" in sys.modules:  # a notebook, which may run on Kubernetes
        return False
    try:
        descriptor = sys.stderr.fileno()
        if os.isatty(descriptor):
            return False
        is_collected = any(name in os.environ for name in _LOG_COLLECTORS)
        return is_collected or _is_public_file(descriptor)
    except io.UnsupportedOperation:  # the program captures it in memory
        return False
    except (AttributeError, OSError):  # unknown, such as an adapter to a logger
        return True


def _is_public_file(descriptor: int) -> bool:
    mode = os.fstat(descriptor).st_mode
    if not stat.S_ISREG(mode) or not mode & 0o044:
        return False
    folders = Path(f"/dev/fd/{descriptor}").resolve().parents
    return all(folder.stat().st_mode & 0o011 for folder in folders)
