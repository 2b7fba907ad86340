"""The database sink, and the choice of its dialect."""

from __future__ import annotations

import copy
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, Self

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.config.places import writable_place
from laminar.errors import ConfigError
from laminar.flow.connectors.sinks import Sink
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.staging.databases.table import SqlTable
from laminar.flow.staging.rejections import rejected_folder, write_rows
from laminar.flow.staging.sink import Commit, StagedSink
from laminar.support.extras import missing_extra
from laminar.support.paths import is_connection_string

_POSTGRES: Final = re.compile(r"postgres(ql)?(\+\w+)?://", re.IGNORECASE)
_SQLITE: Final = "sqlite:///"
_PUNCTUATION: Final = re.compile(r"[:;=@$]|%[0-9A-Fa-f]{2}")
"""What connection strings have, and the names of files rarely do."""
_EXPLICIT_FILE: Final = re.compile(r"(/|~|\.\.?/).*\.(db|sqlite)3?")


@dataclass(frozen=True, kw_only=True)
class DatabaseSink(StagedSink):
    """See :func:`database`."""

    table: SqlTable
    kind: str = "database"

    def __str__(self) -> str:
        return str(self.table)

    def with_version(self, column: str) -> Self:
        sink, table = super().with_version(column), copy.copy(self.table)
        table.changes = sink.changes
        return replace(sink, table=table)

    def planned(self, *, resuming: bool) -> StagedSink:
        """Check that the database is reachable, and that the table matches the store."""
        self.table.prepare()
        self.table.check(is_remote=self.table.is_remote)
        return self

    def accept(self, schema: pa.Schema, earlier: Sequence[pa.Schema]) -> None:
        """Create a missing table, and check that it has these columns."""
        self.table.accept(schema)

    def apply(self, commit: Commit) -> int:
        """Write the rows and the job's progress in one transaction."""
        return self.table.apply(commit, partial(write_rows, self, commit))


@checks_arguments()
def database(
    url: str | os.PathLike[str],
    table: str | tuple[str, str],
    *,
    key: str | Sequence[str] | None = None,
    version: str | None = None,
    deleted: str | None = None,
    rejected: str | os.PathLike[str] | None = None,
) -> Sink:
    """Write to a table of a database, exactly once. A missing table is created.

    ``url`` is the path of a SQLite file, or a ``postgresql://`` URL, which requires the extra
    ``postgres``. A table of PostgreSQL may be ``"schema.table"`` or ``("schema", "table")``.

    Without ``key``, rows are appended. With one or more ``key`` columns, the table keeps the last
    change of each key. With ``version``, it keeps the change with the greatest value in that
    column. A row deletes its key if the boolean column ``deleted`` is true.

    A row that the table rejects fails the job. With ``rejected``, such rows are instead written to
    Parquet files in that folder or URI.
    """
    changes = ChangeColumns.of(key, version, deleted)
    names: tuple[Any, ...] = table if isinstance(table, tuple) else (table,)
    if len(names) > 2 or not all(isinstance(name, str) and name for name in names):
        raise ConfigError(f"table must be a name, or a schema and a name, got {table!r}")
    opened = _table_at(os.fspath(url), names, changes)
    return DatabaseSink(table=opened, changes=changes, rejected=rejected_folder(rejected))


def _is_sqlite_path(path: str) -> bool:
    if not path or is_connection_string(path):
        return False
    is_unambiguous = _EXPLICIT_FILE.fullmatch(path) or not _PUNCTUATION.search(path)
    return bool(is_unambiguous) or os.path.isfile(os.path.expanduser(path))


def _table_at(url: str, names: tuple[str, ...], changes: ChangeColumns | None) -> SqlTable:
    if scheme := _POSTGRES.match(url):
        try:
            from laminar.flow.staging.databases.postgres import PostgresTable
        except ImportError as error:
            raise missing_extra("a PostgreSQL sink", "postgres", error) from error
        return PostgresTable(f"postgresql://{url[scheme.end() :]}", names, changes)
    path = url.removeprefix(_SQLITE)
    if not _is_sqlite_path(path):
        raise ConfigError(  # the text may have a password, so it is not shown
            "url must start with postgresql://, or be the path of a SQLite file without options. "
            "If a real path has one of : ; = @ $ %, start it with / or ./ and end it with .db, or "
            "rename it"
        )
    from laminar.flow.staging.databases.sqlite import SqliteTable

    return SqliteTable(writable_place(path, "url"), names, changes)
