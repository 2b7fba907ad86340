"""The names under which a job's store knows its local sources and sinks.

Invariant: a path keeps the name of its first run while it is spelled as before, or leads to the
same place. So a job can move to another working directory that links to its folders, and a link
can follow a folder that has moved.

The paths reach connectors through a context variable, so they also cover a connector to which a
user's connector delegates.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple


class Place(NamedTuple):
    """Where a name led in the latest run."""

    path: str
    real_path: str


class KnownPaths:
    """The ``names`` in a stored plan, and the ``linked`` ones of its latest run."""

    def __init__(self, names: Iterable[str], linked: Mapping[str, Place]) -> None:
        local = filter(os.path.isabs, names)
        self._places = {name: Place(name, os.path.realpath(name)) for name in local} | dict(linked)
        self.linked: dict[str, Place] = {}
        """The names of this run that are not simply the real path, for the next run."""

    def name_of(self, path: str) -> str:
        """The name of an absolute path."""
        place, places = Place(path, os.path.realpath(path)), self._places.items()
        names = [path] if path in self._places else []
        names += [name for name, known in places if known.path == path]
        names += [name for name, known in places if known.real_path == place.real_path]
        name = next(iter(names), path)
        if place != (name, name):
            self.linked[name] = place
        return name


_KNOWN_PATHS: Final[ContextVar[KnownPaths | None]] = ContextVar("known_paths", default=None)


@contextmanager
def using(paths: KnownPaths) -> Iterator[None]:
    """Let :func:`known_name` answer from ``paths``."""
    token = _KNOWN_PATHS.set(paths)
    try:
        yield
    finally:
        _KNOWN_PATHS.reset(token)


def known_name(place: str) -> str:
    """The name of an absolute path in the job that is being planned. A URI is its own name."""
    paths = _KNOWN_PATHS.get()
    return paths.name_of(place) if paths and os.path.isabs(place) else place
