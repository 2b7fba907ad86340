"""Output options: the sort order, partition folders and sizes of a partition's files."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from laminar.errors import ConfigError
from laminar.io.sort_key import SortKey
from laminar.support.option_names import spell
from laminar.support.paths import expanded

OutputFormat: TypeAlias = Literal["parquet", "arrow"]

_TABLE: Final = re.compile(r"delta:.+|iceberg:[^.]+(\.[^.]+)+")

ICEBERG: Final = "iceberg:"
"""Prefix of the functions that compute an Iceberg table's hidden partition columns."""

FUNCTIONS: Final = ("date", "year", "month", "day", "hour")
_CALL: Final = re.compile(r"(\w+)\s*\((.+)\)\s+as\s+(.+)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Derived:
    """A computed column: ``function(source) as name``."""

    function: str
    source: str
    name: str

    def __str__(self) -> str:
        return f"{self.function}({self.source}) as {self.name}"

    @classmethod
    def parse(cls, text: str) -> Derived | None:
        """Parse an entry of ``--partition-by``; None if it is a column name."""
        match = _CALL.fullmatch(text.strip())
        if match is None:
            return None
        function, source, name = (part.strip().strip('"') for part in match.groups())
        if function.lower() not in FUNCTIONS:
            raise ConfigError(
                f"{spell('--partition-by')} {text!r}: the function must be one of "
                f"{', '.join(FUNCTIONS)}"
            )
        return cls(function.lower(), source, name)


def _check_columns(option: str, columns: list[str]) -> None:
    for column in columns:
        if columns.count(column) > 1:
            raise ConfigError(f"{option} names column {column!r} twice")
    if not all(columns):
        raise ConfigError(f"{option} must name one or more columns")


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputOptions:
    """The layout of output files. Invalid values raise :class:`~laminar.errors.ConfigError`."""

    sort_by: tuple[str, ...] = ()
    """The order of the rows in each file, as :meth:`SortKey.parse` reads it."""
    partition_by: tuple[str, ...] = ()
    """Columns that become Hive-style folders, like ``day=3/``, and are omitted from the files."""
    row_group_rows: int | None = None
    """The target number of rows per row group, memory permitting."""
    file_bytes: int | None = None
    """Roll over to a new file at this size."""
    split_hot_keys: bool = False
    """Spread skewed partitions over all workers, each writing its own files."""
    append: bool = False
    """Add files to an existing output."""
    table: str | None = None
    """The table to commit the output to; see :mod:`.tables`."""
    replace_rows: bool = False
    """Replace all existing rows of ``table``."""
    replace_partitions: bool = False
    """Replace the partitions that get rows: those of ``table``, or else the output's folders."""
    named_partition: tuple[tuple[str, str | None], ...] = ()
    """Replace the partition with these column values instead, even if it gets no rows."""
    base_version: int | None = None
    """The version of ``table`` whose rows are replaced. Set when the table is first opened, before
    the inputs are listed: the run must not remove later rows, which it may not have read."""
    derived: tuple[Derived, ...] = ()
    """Columns to compute. ``date(ts) as day`` in ``partition_by`` adds one and leaves ``day``."""

    def __post_init__(self) -> None:
        names, calls = [], {}
        for text in self.partition_by:
            if call := Derived.parse(text):
                calls[text] = call
            names.append(call.name if call else text)
        object.__setattr__(self, "partition_by", tuple(names))
        object.__setattr__(self, "derived", (*self.derived, *calls.values()))
        _check_columns(spell("--sort-by"), [key.column for key in self.order])
        _check_columns(spell("--partition-by"), names)
        if self.row_group_rows is not None and self.row_group_rows < 1:
            raise ConfigError(
                f"{spell('--row-group-rows')} must be at least 1, got {self.row_group_rows:,}"
            )
        if self.file_bytes is not None and self.file_bytes < 1:
            raise ConfigError(
                f"{spell('--file-size')} must be at least 1 byte, got {self.file_bytes:,}"
            )
        if self.table is not None and not _TABLE.fullmatch(self.table):
            expanded(self.table, spell("--table"))  # before the next error shows it
            raise ConfigError(
                f"{spell('--table')} must be delta:FOLDER, delta:URI or "
                f"iceberg:CATALOG.NAMESPACE.TABLE, got {self.table}"
            )
        if self.table is not None:
            kind, _, place = self.table.partition(":")
            object.__setattr__(self, "table", f"{kind}:{expanded(place, spell('--table'))}")
        self._check_replacing()

    def check_named_partition(self) -> None:
        """Raise :class:`~laminar.errors.ConfigError` unless it names only partition columns."""
        names = [name for name, _ in self.named_partition]
        for name in names:
            if name not in self.partition_by:
                raise ConfigError(
                    f"cannot replace a partition by {name!r}: the partition columns are "
                    f"{', '.join(self.partition_by)}"
                )
            if names.count(name) > 1:
                raise ConfigError(f"{spell('--replace-only')} names column {name!r} twice")

    def _check_replacing(self) -> None:
        # Delta stores an empty text as null, so an unset variable would replace that partition.
        if str(self.table).startswith("delta:") and "" in dict(self.named_partition).values():
            raise ConfigError(
                "replace_partitions has an empty value: pass None to replace the null partition"
            )
        if self.named_partition:
            object.__setattr__(self, "replace_partitions", True)
        if self.replace_rows and self.replace_partitions:
            raise ConfigError(
                f"{spell('--replace-rows')} and {spell('--replace-partitions')} are mutually "
                "exclusive"
            )
        if self.replace_rows and self.table is None:
            raise ConfigError(f"{spell('--replace-rows')} requires {spell('--table')}")
        if self.replace_partitions and self.table is None:
            if not self.partition_by:
                raise ConfigError(
                    f"{spell('--replace-partitions')} requires {spell('--partition-by')} or "
                    f"{spell('--table')}"
                )
            self.check_named_partition()
            object.__setattr__(self, "append", True)  # the files must fit the partitions that stay

    @property
    def replaces(self) -> bool:
        """Whether the run removes existing rows."""
        return self.replace_rows or self.replace_partitions

    @property
    def expressions(self) -> tuple[str, ...]:
        """The derived columns as text."""
        return tuple(map(str, self.derived))

    def sources(self, columns: Iterable[str]) -> tuple[str, ...]:
        """The input columns that are needed to produce ``columns``."""
        source_of = {column.name: column.source for column in self.derived}
        return tuple(dict.fromkeys(source_of.get(name, name) for name in columns))

    @property
    def order(self) -> tuple[SortKey, ...]:
        """The keys of ``sort_by``."""
        return tuple(map(SortKey.parse, self.sort_by))

    @property
    def arranges(self) -> bool:
        """Whether all rows of a partition must be collected before any can be written."""
        return bool(self.sort_by or self.partition_by or self.row_group_rows or self.file_bytes)
