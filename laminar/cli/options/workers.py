"""The flags for workers, which the fields of ``WorkerOptions`` declare."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from dataclasses import Field, fields
from typing import Any, TypeVar

from laminar.batch.request.worker_options import HostingOptions, WorkerOptions
from laminar.cli.options.common import add_option
from laminar.config.shuffle import TLS_ONLY

Group = TypeVar("Group", bound=HostingOptions)


def add_worker_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags for the workers of a batch job."""
    options = [option for option in fields(WorkerOptions) if option not in fields(HostingOptions)]
    _add_flags(parser.add_argument_group("workers"), options)
    add_hosting_flags(parser)


def add_hosting_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that select where workers run, and how they use the network."""
    section = parser.add_argument_group("cluster and network")
    encryption = section.add_mutually_exclusive_group()
    for option in fields(HostingOptions):
        _add_flags(encryption if option.name == "encryption" else section, [option])
    text = "encrypt with the records of TLS itself, instead of faster, larger ones"
    settings = {"action": "store_const", "const": TLS_ONLY, "default": True}
    add_option(encryption, "--tls-only", text, dest="encryption", **settings)


def parsed_options(group: type[Group], arguments: argparse.Namespace) -> Group:
    """Build an option ``group`` from its flags. Raises :class:`~laminar.errors.ConfigError`."""
    names = [option.name for option in fields(group) if option.metadata["flag"]]
    return group(**{name: getattr(arguments, name) for name in names})


def _add_flags(section: argparse._ArgumentGroup, options: Iterable[Field[Any]]) -> None:
    for option in options:
        if (usage := option.metadata["flag"]) is not None:
            settings = {
                "dest": option.name,
                "default": option.default,
                **option.metadata["argument"],
            }
            add_option(section, usage, option.metadata["description"], **settings)
