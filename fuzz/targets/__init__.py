"""The fuzz targets, by name."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from importlib import import_module
from types import ModuleType
from typing import NamedTuple

NAMES = (
    "frames",
    "control",
    "inbound",
    "outbound",
    "arrow",
    "fetch",
    "blocks",
    "compression",
    "seal",
    "gossip",
)


class Target(NamedTuple):
    """A parser of untrusted input."""

    name: str
    check: Callable[[bytes], None]
    """Raises on a broken invariant, and swallows the errors that bad input may cause."""
    seeds: Callable[[], Iterator[tuple[str, bytes]]]
    """Well-formed inputs, by file name."""


def target(name: str) -> Target:
    """The target of that name."""
    module: ModuleType = import_module(f"fuzz.targets.{name}")
    return Target(name, module.check, module.seeds)
