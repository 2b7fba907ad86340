"""Requests to a node's admin server, with error and signal handling."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Awaitable, Callable
from functools import partial

import anyio

from laminar.admin.client import AdminClient
from laminar.cli.signals import EXIT_SIGNAL, until_signal
from laminar.cli.streams import EXIT_FAILURE, EXIT_OK, give_up, print_error
from laminar.cli.text import one_line
from laminar.config.secret_file import read_secret
from laminar.errors import ConfigError, LaminarError


def admin_request(
    arguments: argparse.Namespace,
    question: Callable[[argparse.Namespace, AdminClient], Awaitable[None]],
) -> int:
    """Run ``question`` against the admin server that ``arguments`` name; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` if the address is invalid.
    """
    token_file = getattr(arguments, "token_file", None)  # only commands that write have it
    token = None if token_file is None else read_secret(token_file, "admin token")

    async def work() -> None:
        async with AdminClient(arguments.admin, token=token) as client:
            await question(arguments, client)

    return anyio.run(partial(exit_code, work), backend="asyncio")


async def exit_code(work: Callable[[], Awaitable[None]]) -> int:
    """Run ``work`` and map its outcome to an exit code."""
    try:
        stopped_by = await until_signal(work)
    except ConfigError:
        raise
    except BrokenPipeError:  # the reader closed the pipe
        give_up(sys.stdout)
        return EXIT_OK
    except OSError as error:
        print_error(f"laminar: cannot write the response: {error.strerror}")
        give_up(sys.stdout)
        return EXIT_FAILURE
    except LaminarError as error:
        print_error(f"laminar: {one_line(error)}")
        return EXIT_FAILURE
    return EXIT_OK if stopped_by is None else EXIT_SIGNAL + stopped_by
