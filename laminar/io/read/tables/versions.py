"""What is needed of a table format: the files of a version, and the commits between versions."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Sequence
from typing import Any, Literal, NamedTuple, Protocol, TypeAlias

from laminar.errors import InputError
from laminar.io.read.sources import SourceFile

TableKind: TypeAlias = Literal["Delta", "Iceberg"]

Version: TypeAlias = list[Any]
"""A state of a table, as JSON that a checkpoint stores."""


class TableVersion(Protocol):
    """A table as it was when it was opened. Use it through ``opening.guarded``."""

    identity: Hashable
    """Equal for all versions of one table."""
    label: str
    """Names the version."""

    def files(self) -> list[SourceFile]:
        """The version's data files, or one placeholder if the table is empty."""

    def grouped_files(self) -> list[SourceFile]:
        """Like :meth:`files`, but with a ``FileGroup`` for files whose listing can be spared."""


class Commit(NamedTuple):
    """The step to ``version`` from the one before."""

    version: Version
    order: tuple[int, ...]
    added: Callable[[], Sequence[SourceFile]]
    """The files with new rows, always in the same order. A compaction has none."""
    change: str = ""
    """Names the commit if it updates or deletes rows."""
    doubt: str = ""
    """Set if the commit counts as an append, but may be part of a change."""
    restore: str = ""
    """Names the commit if it only brings back rows that an earlier commit removed."""


class TableLog(Protocol):
    """The history up to the version that was opened. Use it through ``opening.guarded``."""

    latest: Version

    def is_current(self) -> bool:
        """False if the table may have a later version. Cheap."""

    def snapshot(self, version: Version) -> list[SourceFile]:
        """The files of a version, oldest first."""

    def append_orders(self, version: Version) -> dict[str, tuple[int, ...]]:
        """By file name, the order of each known append up to a version. Reads the whole log."""

    def commits(self, after: Version) -> list[Commit]:
        """Raises :class:`HistoryError` unless they are all known."""

    def last_adding(self, names: Collection[str]) -> Version:
        """The latest version that added one of these files; if none is known, ``latest``."""


class HistoryError(InputError):
    """The commits after a version are not known, so neither are its new rows."""
