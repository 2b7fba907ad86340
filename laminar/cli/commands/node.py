"""``laminar node``: runs a cluster member and prints its log."""

from __future__ import annotations

import argparse
import json
import logging
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import asdict, replace
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import TypeAlias

import anyio

from laminar.cli.options.common import node_settings
from laminar.cli.signals import until_signal
from laminar.cli.streams import EXIT_OK, give_up
from laminar.cli.text import printable
from laminar.config import ADMIN_ADDR, ShardsConfig
from laminar.errors import ConfigError
from laminar.node.config import NodeConfig
from laminar.node.events import Event
from laminar.node.node import Node
from laminar.node.settings import read_config
from laminar.sharding.run_shards import Supervisor
from laminar.sharding.shard import ShardFunction

Work: TypeAlias = Callable[[anyio.CancelScope], Awaitable[None]]
"""Runs the node, which leaves the cluster when the scope is cancelled."""


def run(arguments: argparse.Namespace) -> int:
    """Run the node of the parsed arguments until a signal; returns the exit code.

    Raises :class:`~laminar.errors.ConfigError` for invalid settings.
    """
    config = read_node_config(arguments, os.environ)
    formatter = JsonFormatter if arguments.json else TextFormatter
    _print_log(formatter)
    function = _sleep if arguments.call is None else load_function(arguments.call)
    work: Work = partial(_run_node, config, function)
    if arguments.shards is not None:
        settings = ShardsConfig(restart=arguments.restart)
        print_log = partial(_print_log, formatter)
        work = Supervisor(config, arguments.shards, function, settings, print_log).run
    elif arguments.restart:
        raise ConfigError("--restart requires --shards")
    options = {"use_uvloop": find_spec("uvloop") is not None}
    anyio.run(_until_signal, work, backend_options=options)
    return EXIT_OK


def load_function(name: str) -> ShardFunction:
    """Import ``module:function`` from the working directory or an installed package.

    Raises :class:`~laminar.errors.ConfigError` if it is not found.
    """
    module, _, function = name.partition(":")
    if (folder := os.getcwd()) not in sys.path:
        sys.path.insert(0, folder)
    try:
        found: ShardFunction = getattr(import_module(module), function)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigError(f"cannot load --call {name!r} as MODULE:FUNCTION: {error}") from error
    return found


def read_node_config(arguments: argparse.Namespace, environ: Mapping[str, str]) -> NodeConfig:
    """Build the node's configuration from the parsed arguments.

    Raises :class:`~laminar.errors.ConfigError` for invalid settings.
    """
    overrides = node_settings(arguments)
    if arguments.admin is not None:
        overrides["admin"] = arguments.admin
    if arguments.admin_allow_remote:
        overrides["admin_server.allow_remote"] = True
    config = read_config(arguments.config, environ=environ, overrides=overrides)
    return replace(config, admin=ADMIN_ADDR if config.admin is None else config.admin)


class TextFormatter(logging.Formatter):
    """``10:04:09 b has joined at 10.0.0.2:7946``."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as one line."""
        return f"{_time(record):%H:%M:%S} {printable(record.getMessage())}"


class JsonFormatter(logging.Formatter):
    """Formats the fields of a logged event as a JSON object."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as one line."""
        event = getattr(record, "event", None) or Event("log", record.getMessage())
        fields = {name: value for name, value in asdict(event).items() if value is not None}
        return json.dumps({"time": _time(record).isoformat(timespec="milliseconds")} | fields)


class Printer(logging.Handler):
    """Logs to standard output for as long as it is writable."""

    def emit(self, record: logging.LogRecord) -> None:
        """Print a record; a closed output does not stop the node."""
        try:
            print(self.format(record), flush=True)
        except OSError:
            give_up(sys.stdout)


def _time(record: logging.LogRecord) -> datetime:
    return datetime.fromtimestamp(record.created, UTC).astimezone()


def _print_log(formatter: type[logging.Formatter], shard: int = 0) -> None:
    """Log to standard output. Only shard 0 logs at INFO level, to avoid duplicate events."""
    printer = Printer()
    printer.setFormatter(formatter())
    logger = logging.getLogger("laminar")
    logger.setLevel(logging.WARNING if shard else logging.INFO)
    logger.addHandler(printer)
    logger.propagate = False


async def _sleep(_: Node) -> None:
    """The main function of a node that only takes part in membership."""
    await anyio.sleep_forever()


async def _run_node(
    config: NodeConfig, function: ShardFunction, lifetime: anyio.CancelScope
) -> None:
    async with Node(config) as node:
        with lifetime:
            await function(node)


async def _until_signal(work: Work) -> None:
    lifetime = anyio.CancelScope()
    await until_signal(partial(work, lifetime), lifetime.cancel)
