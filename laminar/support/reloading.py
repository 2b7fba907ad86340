"""Hot reload: a value that is loaded from files and reloaded when they change.

Invariant: a complete value is always available. If the files are invalid, the last valid value
stays in effect. The files are never written, and may be symbolic links that are swapped, as in a
Kubernetes secret.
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
    """A snapshot of the reload counters."""

    reloads: int
    """Number of successful reloads."""
    failures: int
    """Number of failed reloads; the previous value stays in effect."""
    last_failure: str | None
    """Why the current files are invalid, or ``None`` if they are valid."""


class Reloadable(Generic[T]):
    """The value that ``load`` builds from the files at ``paths``."""

    def __init__(self, paths: Sequence[str | Path], load: Callable[[], T]) -> None:
        """Load the initial value. Propagates :class:`~laminar.errors.ConfigError` from ``load``."""
        self._paths = paths
        self._load = load
        self._reloads = 0
        self._failures = 0
        self._last_failure: str | None = None
        self._seen = self._signature()  # before loading, to detect a concurrent change later
        self.value = load()

    def refresh(self) -> bool:
        """Reload the files if they have changed; return whether there is a new value."""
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
        """Return a snapshot of the reload counters."""
        return ReloadStatistics(self._reloads, self._failures, self._last_failure)

    def _signature(self) -> Signature:
        """File metadata that changes with a file's content or permissions."""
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
