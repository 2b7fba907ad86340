"""A table in a SQLite file."""

from __future__ import annotations

import logging
import os
import re
import sqlite3
import time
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
from laminar.flow.staging.databases.sqlite_values import affinity_of, bound
from laminar.flow.staging.databases.table import (
    Connection,
    SqlTable,
    T,
    Types,
    Writers,
    listed,
    quoted,
)
from laminar.flow.staging.databases.values import kind_of, portable
from laminar.flow.staging.rejections import ConflictError, Fold, RowError, converting
from laminar.flow.staging.sink import Commit
from laminar.io.nested import is_text

BOUND_ROWS_MAX: Final = 8192
"""So many rows are Python objects at a time."""
BUSY_TIMEOUT_S: Final = 3.0
REPORT_INTERVAL_S: Final = 60.0

_TYPES: Final = {
    "boolean": "INTEGER",
    "integer": "INTEGER",
    "duration": "INTEGER",
    "float": "REAL",
    "bytes": "BLOB",
}
"""All other kinds are text."""
_TIMES: Final = ("date", "timestamp")
_COLLATIONS: Final[dict[str, Callable[[Any], Any]]] = {
    "NOCASE": pc.ascii_lower,
    "RTRIM": partial(pc.ascii_rtrim, characters=" "),
}

_log = logging.getLogger(__name__)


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
        started = report_at = time.monotonic()
        while True:
            try:
                connection = sqlite3.connect(
                    uri, timeout=BUSY_TIMEOUT_S, isolation_level=None, uri=True
                )
                with closing(connection):
                    # The defaults depend on the build, and may lose a commit in a power failure.
                    connection.execute("PRAGMA synchronous = EXTRA")
                    connection.execute("PRAGMA fullfsync = ON")
                    return work(connection)
            except sqlite3.Error as error:
                if not getattr(error, "sqlite_errorname", "").startswith("SQLITE_BUSY"):
                    raise OutputError(f"cannot write to {self}: {error}") from error
            if (now := time.monotonic()) >= max(report_at, started + BUSY_TIMEOUT_S):
                report_at = now + REPORT_INTERVAL_S
                _log.warning(
                    "%s waits for a lock of another connection, after %.0f s", self, now - started
                )
            time.sleep(BUSY_TIMEOUT_S / 100)  # SQLite does not wait where that could deadlock

    def _begin(self, connection: Connection, commit: Commit | None = None) -> None:
        connection.execute("BEGIN IMMEDIATE")

    def _types(self, connection: Connection, table: str) -> Types:
        types = {row[1]: row[2] for row in connection.execute(f"PRAGMA table_info({table})")}
        if "ANY" not in map(str.upper, types.values()):
            return types
        # In a strict table, ANY converts no value, as a column without a type.
        is_strict = any(row[5] for row in connection.execute(f"PRAGMA table_list({table})"))
        return {name: "" if is_strict and kind == "ANY" else kind for name, kind in types.items()}

    def _type_for(self, field: pa.Field[Any]) -> str:
        return _TYPES.get(kind_of(field), "TEXT")

    def _check_table(self, connection: Connection, schema: pa.Schema, types: Types) -> None:
        for field in schema:
            kind, affinity = kind_of(field), affinity_of(types[field.name])
            is_number = kind in ("integer", "float", "decimal")
            if self.changes and field.name == self.changes.version and is_number:
                if affinity == "TEXT" or (kind == "decimal" and affinity == "BLOB"):
                    raise self._unordered_version(self.changes)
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

    def _writers(self, connection: Connection, columns: Sequence[str], types: Types) -> Writers:
        condition = self._is_replaced(self.changes, lambda _: "?") if self.changes else ""
        delete = f"DELETE FROM {self._table} AS stored WHERE {condition}"
        insert, execute = self._insert(columns), partial(self._execute, connection, types)
        connection.executemany(insert, [])  # an invalid statement must not count against a row
        return Writers(partial(execute, insert), partial(execute, delete))

    def _execute(
        self, connection: Connection, types: Types, statement: str, rows: pa.RecordBatch
    ) -> None:
        key = self.changes.key if self.changes else ()
        for start in range(0, len(rows), BOUND_ROWS_MAX):
            some, columns = rows.slice(start, BOUND_ROWS_MAX), []
            for field, column in zip(some.schema, some.columns, strict=True):
                kind, name = kind_of(field), field.name
                with converting(name):
                    columns.append(bound(column, kind, types[name], is_key=name in key))
            connection.executemany(statement, zip(*columns, strict=True))

    def _fold(self, connection: Connection, types: Types) -> Fold:
        query = (
            "SELECT list.name, info.name, upper(info.coll) FROM pragma_index_list(?) AS list, "
            'pragma_index_xinfo(list.name) AS info WHERE list."unique" AND info.key'
        )
        indexes: dict[str, dict[str, str]] = {}
        for index, name, collation in connection.execute(query, [self._name]):
            indexes.setdefault(index, {})[name] = collation
        key = set(self.changes.key if self.changes else ())
        collations = next((index for index in indexes.values() if index.keys() == key), {})

        def fold(name: str, keys: Any) -> Any:
            collate = _COLLATIONS.get(collations.get(name, ""))
            return collate(portable(keys, "text")) if collate and is_text(keys.type) else keys

        return fold

    def _unique_index(self, key: Sequence[str]) -> str:
        name = quoted("_".join([self._name, *key, "unique"]))
        return f"CREATE UNIQUE INDEX {name} ON {self._table} ({listed(key)})"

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
    (example,) = bound(pa.array([date(2025, 1, 31)]).cast(field.type), kind_of(field), "TEXT")
    pattern = re.sub(r"\d", "[0-9]", example)  # times are compared as text
    return example, f"{name} NOT GLOB '{pattern}'"
