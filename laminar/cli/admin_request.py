"""Requests to a node's admin server, with error and signal handling."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Awaitable, Callable, Sequence
from urllib.parse import parse_qs

import anyio

from laminar.admin.client import AdminClient
from laminar.admin.link import TOKEN_PARAMETER
from laminar.cli.signals import EXIT_SIGNAL, until_signal
from laminar.cli.streams import EXIT_FAILURE, EXIT_OK, give_up, print_error
from laminar.config.secret_file import read_secret
from laminar.security import keyring_file
from laminar.security.keyring import Keyring
from laminar.support.paths import user_path


def admin_request(
    arguments: argparse.Namespace,
    question: Callable[[argparse.Namespace, AdminClient], Awaitable[None]],
) -> int:
    """Run ``question`` against the admin server that ``arguments`` name; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` if the address or a file is invalid.
    """
    addr, _, query = arguments.admin.partition("?")
    token = parse_qs(query).get(TOKEN_PARAMETER, [None])[0]
    if token is None and arguments.token_file is not None:
        token = read_secret(arguments.token_file, "admin token")
    keyring = _configured_keys(arguments) if token is None else None

    async def work() -> None:
        async with AdminClient(addr.rstrip("/"), token=token, keyring=keyring) as client:
            await question(arguments, client)

    return exit_code(work)


def print_answer(arguments: argparse.Namespace, answer: object, lines: Sequence[str]) -> None:
    """Print ``answer`` as JSON if ``arguments`` ask for that, and otherwise ``lines``."""
    if arguments.json:
        print(json.dumps(answer), flush=True)
    elif lines:
        print("\n".join(lines), flush=True)


def _configured_keys(arguments: argparse.Namespace) -> Keyring | None:
    """The keys that a node would have with these flags and this environment."""
    path = arguments.keys or os.environ.get("LAMINAR_KEYS_FILE")
    keys: tuple[bytes, ...] = ()
    if not path and (arguments.config or "LAMINAR_SHUFFLE_KEYS" in os.environ):
        from laminar.node.settings import read_config  # slow to import

        overrides = {"node": "client", "admin": "none"}  # the file need not name a node
        config = read_config(arguments.config, environ=os.environ, overrides=overrides)
        path, keys = config.keys_file, config.shuffle.keys
    if path:
        return keyring_file.load(user_path(path))
    return Keyring(keys) if keys else None


def exit_code(work: Callable[[], Awaitable[None]]) -> int:
    """Run ``work``, which prints, until a signal; returns the exit code."""
    try:
        stopped_by = anyio.run(until_signal, work)
    except BrokenPipeError:  # the reader closed the pipe
        give_up(sys.stdout)
        return EXIT_OK
    except OSError as error:
        print_error(f"laminar: cannot write the response: {error.strerror}")
        give_up(sys.stdout)
        return EXIT_FAILURE
    return EXIT_OK if stopped_by is None else EXIT_SIGNAL + stopped_by
