"""Options and value parsers that several commands share."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, TypeAlias

from laminar.config import ADMIN_ADDR
from laminar.config.sizes import parse_size
from laminar.errors import ConfigError

Adder: TypeAlias = Callable[..., argparse.ArgumentParser]
"""Adds a command with its name."""

ADMIN_VARIABLE: Final = "LAMINAR_ADMIN"
TOKEN_VARIABLE: Final = "LAMINAR_ADMIN_SERVER_TOKEN_FILE"


def node_settings(arguments: argparse.Namespace) -> dict[str, object]:
    """The settings from a node's flags, named as in :func:`laminar.node.settings.read_config`."""
    given: Mapping[str, Any] = vars(arguments)
    flags = {
        "node": given.get("id"),
        "listen": given.get("listen"),
        "advertise": given.get("advertise"),
        "seeds": arguments.seed,
        "shuffle.cluster": arguments.cluster,
        "shuffle.allow_unauthenticated": given.get("allow_unauthenticated") or None,
        "shuffle.encryption": arguments.encryption,
        "keys_file": arguments.keys,
        "state_file": given.get("state"),
    }
    return {name: value for name, value in flags.items() if value is not None}


def add_settings(parser: argparse.ArgumentParser) -> None:
    """Add the options that ``laminar node`` and ``laminar doctor`` share."""
    add = partial(add_option, parser)
    add(
        "--config FILE",
        "TOML settings file; environment variables (LAMINAR_SEEDS, …) override it, and flags "
        "override both",
    )
    add("--seed HOST:PORT", "address of a seed node; may be repeated", action="append")
    add("--cluster NAME", "cluster name; must match on all nodes")
    add("--keys FILE", "shared keyring file; see laminar keys")
    add(
        "--no-encryption",
        "with --keys, send rows in clear text; must match on all nodes",
        dest="encryption",
        action="store_false",
        default=None,
    )


def _addr(text: str) -> str:
    """Parse an address, or the link to a dashboard, whose query keeps the token."""
    if text == "none":  # valid for a node, where it disables the admin server
        origin = f", set by {ADMIN_VARIABLE}" if os.environ.get(ADMIN_VARIABLE) == text else ""
        raise argparse.ArgumentTypeError(
            f"the admin address is 'none'{origin}: pass --admin HOST:PORT of a node with an admin "
            "server"
        )
    return text.removeprefix("http://").rstrip("/")


def add_query_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the node to query and the output format."""
    add_server_options(parser)
    add_option(parser, "--json", "print JSON")


def add_server_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select an admin server, and the source of its token."""
    add = partial(add_option, parser)
    add(
        "--admin HOST:PORT",
        f"address of the node's admin server (default ${ADMIN_VARIABLE}, or {ADMIN_ADDR})",
        type=_addr,
        default=os.environ.get(ADMIN_VARIABLE, ADMIN_ADDR),
    )
    add("--keys FILE", "the node's keyring file (default $LAMINAR_KEYS_FILE, or this user's key)")
    add("--config FILE", "a node's settings file, from which to take the keys")
    add(
        "--token-file FILE",
        f"file with a token to use instead of keys (default ${TOKEN_VARIABLE})",
        type=os.path.expanduser,
        default=os.environ.get(TOKEN_VARIABLE),
    )


def add_command(
    add: Adder, name: str, title: str, description: str, examples: str, **settings: Any
) -> argparse.ArgumentParser:
    """Add the command ``name``, and return its parser."""
    settings["formatter_class"] = argparse.RawDescriptionHelpFormatter
    return add(name, help=title, description=description, epilog=examples, **settings)


def add_option(section: argparse._ActionsContainer, usage: str, text: str, **settings: Any) -> None:
    """Add the argument that ``usage`` shows, such as ``--workers N``, with the help ``text``.

    ``N``, ``SIZE`` and ``SECONDS`` are numbers. A flag without a value or choices is a switch.
    """
    name, _, metavar = usage.partition(" ")
    if metavar:
        parsers = {"N": int, "SIZE": size, "SECONDS": float}
        settings = {"metavar": metavar, "type": parsers.get(metavar), **settings}
    elif "choices" not in settings:
        settings.setdefault("action", "store_true")
    section.add_argument(name, **{"help": text, **settings})


def size(text: str) -> int:
    """``512MiB``, ``1GiB``, ``2g`` or plain bytes, as bytes; ``MB`` and ``GB`` are decimal."""
    try:
        return parse_size(text)
    except ConfigError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def run_name(text: str) -> str:
    """Parse the name of a run. An empty one is usually from an unset variable."""
    if not text.strip():
        raise argparse.ArgumentTypeError("the name must not be empty")
    return text


def folder(text: str) -> str:
    """Parse a path. An empty one, as from an unset variable, would mean the current folder."""
    if not text.strip():
        raise argparse.ArgumentTypeError("the folder path must not be empty")
    return text
