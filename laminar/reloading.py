"""Hot reload: a value that is read from files, and again when they change.

The invariant: there is always a whole value. Files that cannot be used leave the last one that
could in force. They are never written, and may be links that are swapped, as those of a
Kubernetes secret are.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Generic, TypeAlias, TypeVar

from laminar.errors import ConfigError

T = TypeVar("T")

Signature: TypeAlias = tuple[tuple[int, ...] | None, ...]

logger: Final = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ReloadStatistics:
    """A snapshot of how some files are."""

    reloads: int
    """How many times they changed and were read again."""
    failures: int
    """How many times they changed and could not be used; what they held before stays in force."""
    last_failure: str | None
    """Why the present files cannot be used, if they cannot."""


class Reloadable(Generic[T]):
    """What ``load`` makes of the files at ``paths``."""

    def __init__(self, paths: Sequence[str | Path], load: Callable[[], T]) -> None:
        """Raises :class:`~laminar.errors.ConfigError`, as ``load`` does, when there is no value."""
        self._paths = paths
        self._load = load
        self._reloads = 0
        self._failures = 0
        self._last_failure: str | None = None
        self._seen = self._signature()  # before they are read: a change meanwhile counts later
        self.value = load()

    def refresh(self) -> bool:
        """Read the files again if they have changed; returns whether there is a new value."""
        signature = self._signature()
        if signature == self._seen:
            return False
        self._seen = signature
        try:
            self.value = self._load()
        except ConfigError as error:
            self._failures += 1
            self._last_failure = str(error)
            logger.warning("cannot reload the changed files, keeping the previous ones: %s", error)
            return False
        self._reloads += 1
        self._last_failure = None
        return True

    def statistics(self) -> ReloadStatistics:
        """A snapshot."""
        return ReloadStatistics(self._reloads, self._failures, self._last_failure)

    def _signature(self) -> Signature:
        """What changes when a file does, or who may read it."""
        found: list[tuple[int, ...] | None] = []
        for path in self._paths:
            try:
                status = Path(path).stat()
            except OSError:
                found.append(None)
            else:
                times = status.st_mtime_ns, status.st_ctime_ns
                found.append((*times, status.st_size, status.st_ino))
        return tuple(found)
