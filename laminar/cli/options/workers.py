"""The flags for workers, which the fields of ``WorkerOptions`` declare."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from dataclasses import Field, fields
from typing import Any, Final, TypeVar

from laminar.batch.request.worker_options import HostingOptions, WorkerOptions
from laminar.cli.options.common import size
from laminar.config.shuffle import TLS_ONLY

Group = TypeVar("Group", bound=HostingOptions)

_PARSERS_BY_METAVAR: Final = {"N": int, "SIZE": size, "SECONDS": float}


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
    encryption.add_argument(
        "--tls-only",
        dest="encryption",
        action="store_const",
        const=TLS_ONLY,
        default=True,
        help="encrypt with the records of TLS itself, instead of faster, larger ones",
    )


def parsed_options(group: type[Group], arguments: argparse.Namespace) -> Group:
    """Build an option ``group`` from its flags. Raises :class:`~laminar.errors.ConfigError`."""
    names = [option.name for option in fields(group) if option.metadata["flag"]]
    return group(**{name: getattr(arguments, name) for name in names})


def _add_flags(section: argparse._ArgumentGroup, options: Iterable[Field[Any]]) -> None:
    for option in options:
        if option.metadata["flag"] is None:
            continue
        flag, _, metavar = option.metadata["flag"].partition(" ")
        settings = {"help": option.metadata["description"], **option.metadata["argument"]}
        if metavar:
            settings.update(metavar=metavar, type=_PARSERS_BY_METAVAR.get(metavar))
        section.add_argument(flag, dest=option.name, default=option.default, **settings)
