"""A table in a SQLite file."""

from __future__ import annotations

import os
import re
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError, OutputError
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.staging.databases.table import (
    Connection,
    SqlTable,
    T,
    Types,
    Write,
    listed,
    quoted,
)
from laminar.flow.staging.databases.values import kind_of, portable
from laminar.flow.staging.rejections import ConflictError, RowError, converting
from laminar.flow.staging.sink import Commit
from laminar.io.conversion.exact import SAFE_DIGITS
from laminar.io.nested import is_text
from laminar.storage.cloud.retries import PATIENCE_S

BOUND_ROWS_MAX: Final = 8192
"""So many rows are Python objects at a time."""

_TYPES: Final = {
    "boolean": "INTEGER",
    "integer": "INTEGER",
    "duration": "INTEGER",
    "float": "REAL",
    "bytes": "BLOB",
}
"""All other kinds are text."""
_TIMES: Final = ("date", "timestamp")
_NUMERIC: Final = re.compile(r"(?!$|ANY$|.*(CHAR|CLOB|TEXT|BLOB|DATE|TIME|JSON|UUID))")
"""The declared types that turn text into numbers, except those meant for other text."""


class SqliteTable(SqlTable):
    """A table in the file at ``path``."""

    is_remote = False
    placeholders = ("?", "?", "?")

    def __init__(self, path: str, names: Sequence[str], changes: ChangeColumns | None) -> None:
        if len(names) > 1:
            raise ConfigError(f"a SQLite file has no schemas: pass only the table {names[-1]!r}")
        super().__init__(names, changes)
        self._name = self._name.encode().lower().decode()  # SQLite ignores the case of ASCII
        self.path = path
        self._forms: dict[str, object] = {}
        """An example value for each column whose stored values have been scanned."""

    def __str__(self) -> str:
        return f"the table {self._name!r} in {self.path}"

    def prepare(self) -> None:
        """Create a missing file, in the mode in which readers and the writer do not block."""
        if not os.path.exists(self.path):
            try:
                os.makedirs(os.path.dirname(self.path), exist_ok=True)
                Path(self.path).touch()
            except OSError as error:
                raise OutputError(f"cannot create {self.path}: {error.strerror}") from error
            self._run(lambda connection: connection.execute("PRAGMA journal_mode = WAL").fetchall())
        super().prepare()

    def _run(self, work: Callable[[Connection], T]) -> T:
        # Without mode=rw, a worker on a machine that lacks the file would create its own.
        uri = f"{Path(self.path).as_uri()}?mode=rw"
        try:
            connection = sqlite3.connect(uri, timeout=PATIENCE_S, isolation_level=None, uri=True)
            with closing(connection):
                return work(connection)
        except sqlite3.Error as error:
            raise OutputError(f"cannot write to {self}: {error}") from error

    def _begin(self, connection: Connection, commit: Commit | None = None) -> None:
        connection.execute("BEGIN IMMEDIATE")

    def _types(self, connection: Connection, table: str) -> Types:
        return {row[1]: row[2] for row in connection.execute(f"PRAGMA table_info({table})")}

    def _type_for(self, field: pa.Field[Any]) -> str:
        return _TYPES.get(kind_of(field), "TEXT")

    def _check_table(self, connection: Connection, schema: pa.Schema, types: Types) -> None:
        for field in schema:
            kind, declared = kind_of(field), types[field.name].upper()
            is_long_decimal = kind == "decimal" and field.type.precision > SAFE_DIGITS
            if (is_text(field.type) or is_long_decimal) and _NUMERIC.match(declared):
                raise OutputError(
                    f"column {field.name!r} of {self} is {declared}, so SQLite would store some "
                    "values as other numbers: cast the column to a number, or declare it as TEXT"
                )
            if self.changes and field.name == self.changes.version:
                is_number = kind in ("integer", "float")
                is_rounded = kind == "integer" and re.search("REAL|FLOA|DOUB", declared)
                is_text_column = re.search("CHAR|CLOB|TEXT", declared)
                if kind == "decimal" or is_rounded or (is_number and is_text_column):
                    raise self._unordered_version(self.changes)
                if is_number:
                    self._check_values(connection, field)
            if self.changes and field.name in self.changes.required and kind in _TIMES:
                self._check_values(connection, field)

    def _check_values(self, connection: Connection, field: pa.Field[Any]) -> None:
        """Refuse a stored value that does not compare with the numbers or times in ``field``."""
        example, has_other_form = _form_of(field)
        if field.name in self._forms:
            if self._forms[field.name] != example:
                raise OutputError(
                    f"column {field.name!r} of the rows for {self} changes its type to "
                    f"{field.type}, which SQLite cannot compare: cast it to one type"
                )
            return
        query = f"SELECT {quoted(field.name)} FROM {self._table} WHERE {has_other_form} LIMIT 1"
        for (stored,) in connection.execute(query).fetchall():
            raise OutputError(
                f"column {field.name!r} of {self} has {stored!r}, which SQLite cannot compare "
                f"with the stream's values: rewrite the column in the form {example!r}"
            )
        self._forms[field.name] = example

    def _writers(
        self, connection: Connection, columns: Sequence[str], types: Types
    ) -> tuple[Write, Write]:
        condition = self._is_deleted(self.changes, lambda _: "?") if self.changes else ""
        delete = f"DELETE FROM {self._table} AS stored WHERE {condition}"
        insert, execute = self._insert(columns), partial(_execute, connection)
        connection.executemany(insert, [])  # an invalid statement must not count against a row
        return partial(execute, insert), partial(execute, delete)

    def _insert(self, columns: Sequence[str]) -> str:
        values = ", ".join("?" * len(columns))
        # A table's own rule for conflicts could drop rows in silence, or end the transaction.
        return (
            f"INSERT OR ABORT INTO {self._table} AS stored ({listed(columns)}) VALUES ({values}) "
            f"{self._on_conflict(columns)}"
        )

    def _rejection(self, error: Exception) -> RowError | None:
        code = getattr(error, "sqlite_errorcode", None)
        if code == sqlite3.SQLITE_CONSTRAINT_UNIQUE:
            return ConflictError(str(error))
        # The statement is valid, so a plain error is that of a function, as in an index.
        is_of_row = isinstance(error, sqlite3.IntegrityError | sqlite3.DataError)
        return RowError(str(error)) if is_of_row or code == sqlite3.SQLITE_ERROR else None


def _form_of(field: pa.Field[Any]) -> tuple[object, str]:
    """An example of a stored number or time, and the SQL condition for a value of another form."""
    name = quoted(field.name)
    if kind_of(field) not in _TIMES:
        return 1, f"typeof({name}) IN ('text', 'blob')"
    (example,) = _bound(field, pa.array([date(2025, 1, 31)]).cast(field.type))
    pattern = re.sub(r"\d", "[0-9]", example)  # times are compared as text
    return example, f"{name} NOT GLOB '{pattern}'"


def _execute(connection: Connection, statement: str, rows: pa.RecordBatch) -> None:
    for start in range(0, len(rows), BOUND_ROWS_MAX):
        some = rows.slice(start, BOUND_ROWS_MAX)
        columns = map(_bound, some.schema, some.columns)
        connection.executemany(statement, zip(*columns, strict=True))


def _bound(field: pa.Field[Any], column: Any) -> list[Any]:
    kind = kind_of(field)
    with converting(field.name):
        values = portable(column, kind)
        if kind == "float" and pc.is_nan(values).true_count:
            raise ValueError("SQLite would store NaN as null")
        if kind in ("integer", "duration"):
            values = values.cast(pa.int64())
        items: list[Any] = values.to_pylist()
        return items
