"""Chooses the files of a table that a run replaces. Pure.

Invariant: a commit removes only files that the table had when the run began. It fails if another
writer has since added or deleted rows where it replaces them.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final, TypeAlias

from laminar.errors import OutputError
from laminar.support.option_names import spell

EMPTY: Final = -1
"""The version of a table that does not exist, or has no snapshot."""

Partition: TypeAlias = frozenset[tuple[Hashable, Hashable]]
"""The value of each partition field."""


@dataclass(frozen=True, slots=True)
class LiveFile:
    """A file of one version of a table."""

    name: str
    """The file's name, as an input would spell it."""
    partition: Partition
    rows: int
    is_data: bool = True
    """False for an Iceberg delete file."""
    deletion_vector: Hashable = None
    refusal: str = ""
    """Why the file cannot be removed, with the remedy."""
    entry: Any = field(default=None, compare=False)
    """What the table's library needs to remove it."""


@dataclass(frozen=True, slots=True)
class Removal:
    """What a commit has removed from a table or an output folder."""

    rows: int
    is_exact: bool
    """False if ``rows`` includes rows that delete files had removed already."""
    version: int | None
    """The Delta version or Iceberg snapshot before the commit; a folder has none."""
    uncounted: int = 0
    """The number of unreadable files, whose rows are not in ``rows``."""

    @classmethod
    def of(cls, files: Collection[LiveFile], version: int) -> Removal:
        """The removal of ``files`` from ``version``."""
        rows = sum(file.rows for file in files if file.is_data)
        return cls(rows, all(file.is_data for file in files), version)


def in_partitions(files: Iterable[LiveFile], partitions: Collection[Partition]) -> list[LiveFile]:
    """The files that may have rows of ``partitions``, also under an earlier Iceberg spec."""
    known = _fields(next(iter(partitions), frozenset()))

    @cache
    def projected(fields: frozenset[Hashable]) -> set[Partition]:
        return {_only(partition, fields) for partition in partitions}

    return [
        file for file in files if _only(file.partition, known) in projected(_fields(file.partition))
    ]


def replaced_files(
    before: Iterable[LiveFile], now: Iterable[LiveFile], partitions: Collection[Partition]
) -> list[LiveFile]:
    """The files of ``partitions``, which must be those that the run saw ``before``.

    Raises :class:`~laminar.errors.OutputError` if they cannot be replaced.
    """
    files = in_partitions(now, partitions)
    if changed := set(files).symmetric_difference(in_partitions(before, partitions)):
        raise OutputError(
            "another writer changed a replaced partition during the run "
            f"({min(file.name for file in changed)}): run the job again"
        )
    fields = _fields(next(iter(partitions), frozenset()))
    for file in files:
        if file.is_data and not fields <= _fields(file.partition):
            raise OutputError(
                f"{file.name} has an earlier partition spec, and may mix rows of replaced "
                "partitions with others: rewrite the whole table once, with "
                f"{spell('--replace-rows')}"
            )
    return files


def check_removable(files: Sequence[LiveFile]) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless a commit can remove ``files``."""
    for file in files:
        if file.refusal:
            raise OutputError(f"cannot remove {file.name} from the table: {file.refusal}")


def _fields(partition: Partition) -> frozenset[Hashable]:
    return frozenset(name for name, _ in partition)


def _only(partition: Partition, fields: frozenset[Hashable]) -> Partition:
    return frozenset(pair for pair in partition if pair[0] in fields)
