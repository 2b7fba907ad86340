"""A table in PostgreSQL, through psycopg.

Rows are sent with ``COPY`` as text, which the server parses as the types of the table's columns.
Changes of keys pass through temporary tables.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

import psycopg
import pyarrow as pa
import pyarrow.csv as csv
from psycopg.conninfo import conninfo_to_dict

from laminar.errors import ConfigError, OutputError
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.staging.databases.table import Connection, SqlTable, T, Types, Write, listed
from laminar.flow.staging.databases.values import each_as_text, kind_of, nested_text, portable
from laminar.flow.staging.rejections import ConflictError, RowError, converting
from laminar.flow.staging.sink import Commit
from laminar.storage.cloud.failures import Failure
from laminar.storage.cloud.retries import mark_reached, with_retries

COPIED_ROWS_MAX: Final = 16_384
"""The server parses so many rows while the next ones are encoded."""
NAME_BYTES_MAX: Final = 63

_DEFAULTS: Final = {
    "connect_timeout": 10,
    "keepalives_idle": 30,
    "keepalives_interval": 10,
    "keepalives_count": 3,
    "fallback_application_name": "laminar",
}
"""Without keepalives, a commit would wait for hours for a server whose machine is lost."""

_TYPES: Final = {"bytes": "bytea", "json": "jsonb", "duration": "interval"}
"""The other kinds have the name of their type, or depend on the width."""
_TRANSIENT: Final = ("08", "57P", "53300", "55P03", "40001", "40P01", "25006")
"""SQLSTATEs: connections, shutdowns, locks and deadlocks, and a former primary after a failover."""
_OF_A_ROW: Final = ("21", "22", "23", "44", "54000", "P0")
"""SQLSTATEs: keys that only the server takes as equal, values, constraints, and triggers."""
_CONFLICTS: Final = ("23001", "23503", "23505", "23P01")
"""SQLSTATEs: foreign keys, and unique and exclusion constraints."""
_DIGITS: Final = {"s": 0, "ms": 3, "us": 6, "ns": 6}


class PostgresTable(SqlTable):
    """A table in the database at ``url``. Only its host, port and database are ever shown."""

    is_remote = True
    placeholders = ("$1", "$2", "$3")

    def __init__(self, url: str, names: Sequence[str], changes: ChangeColumns | None) -> None:
        names = names if len(names) > 1 else names[0].split(".", 1)
        if not all(0 < len(name.encode()) <= NAME_BYTES_MAX for name in names):
            raise ConfigError(f"a name in PostgreSQL has 1 to {NAME_BYTES_MAX} bytes, got {names}")
        super().__init__(names, changes)
        self._settings = _DEFAULTS | _parsed(url) | {"client_encoding": "UTF8"}
        address = ":".join(
            str(self._settings[name]) for name in ("host", "port") if name in self._settings
        )
        self._place = f"postgresql://{address}/{self._settings.get('dbname', '')}"
        self._shown = ".".join(names)
        self._is_reached = False

    def __str__(self) -> str:
        return f"the table {self._shown!r} in {self._place}"

    def prepare(self) -> None:
        """See :class:`.SqlTable`."""
        super().prepare()
        self._is_reached = True  # workers get a copy, and so wait for an outage from the start

    def _run(self, work: Callable[[Connection], T]) -> T:
        def attempt() -> T:
            settings: Any = self._settings
            # A raw cursor leaves the % in a name alone. Poolers may not keep prepared statements.
            connection = psycopg.connect(
                **settings,
                autocommit=True,
                cursor_factory=psycopg.RawCursor,
                prepare_threshold=None,
            )
            with closing(connection):
                return work(connection)

        if self._is_reached:
            mark_reached(self._place)
        try:
            return with_retries(self._place, attempt, _failure)
        except psycopg.Error as error:
            # The error of a failed connection refers to its settings, which have the password.
            raise OutputError(f"cannot write to {self}: {' '.join(str(error).split())}") from None

    def _begin(self, connection: Connection, commit: Commit | None = None) -> None:
        # A deferred constraint would fail the whole commit, without naming a row.
        connection.execute(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET CONSTRAINTS ALL IMMEDIATE; "
            "SET LOCAL TimeZone = 'UTC'"
        )
        if commit is not None:
            # An earlier committer may hold the locks although it is paused, or its machine is lost.
            name = f"{commit.writer}.{commit.epoch:012}"
            connection.execute("SELECT set_config('application_name', $1, true)", [name])
            connection.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE "
                'application_name COLLATE "C" BETWEEN $1 AND $2 AND pid <> pg_backend_pid() AND '
                "usename = session_user AND datname = current_database()",
                [commit.writer, name],
            )
        lock = "laminar" if commit is None else commit.writer
        connection.execute("SELECT pg_advisory_xact_lock(hashtextextended($1, 0))", [lock])

    def _types(self, connection: Connection, table: str) -> Types:
        query = (
            "SELECT attname, CASE typbasetype WHEN 0 THEN format_type(atttypid, atttypmod) "
            "ELSE format_type(typbasetype, typtypmod) END "
            "FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid "
            "WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
        )
        return dict(connection.execute(query, [table]).fetchall())

    def _type_for(self, field: pa.Field[Any]) -> str:
        kind, type_ = kind_of(field), getattr(field.type, "storage_type", field.type)
        if kind == "integer":
            bits = type_.bit_width + pa.types.is_unsigned_integer(type_)
            return "numeric" if bits > 64 else "bigint" if bits > 32 else "integer"
        if kind == "float":
            return "double precision" if type_ == pa.float64() else "real"
        if kind == "timestamp" and type_.tz:
            return "timestamptz"
        return _TYPES.get(kind, kind)

    def _check_table(self, connection: Connection, schema: pa.Schema, types: Types) -> None:
        query = "SELECT 1 FROM pg_class WHERE oid = to_regclass($1) AND relpersistence = 'u'"
        if connection.execute(query, [self._table]).fetchall():
            raise OutputError(
                f"{self} would lose its rows in a crash: run ALTER TABLE {self._table} SET LOGGED"
            )
        if self.changes and (name := self.changes.version) is not None:
            kind = schema.field(name).type
            if not (pa.types.is_null(kind) or _keeps_order(kind, types[name])):
                raise self._unordered_version(self.changes)

    def _writers(
        self, connection: Connection, columns: Sequence[str], types: Types
    ) -> tuple[Write, Write]:
        if (changes := self.changes) is None:
            append = partial(_copy, connection, self._table, types)
            return append, append

        def through_stage(names: Sequence[str], statement: Callable[[str], str]) -> Write:
            stage = f"pg_temp.laminar_{secrets.token_hex(4)}"
            connection.execute(
                f"CREATE TEMP TABLE {stage} ON COMMIT DROP AS SELECT {listed(names)} "
                f"FROM {self._table} WITH NO DATA"
            )

            def write(rows: pa.RecordBatch) -> None:
                _copy(connection, stage, types, rows)
                connection.execute(f"{statement(stage)}; TRUNCATE {stage}")

            return write

        def insert(stage: str) -> str:
            return (
                f"INSERT INTO {self._table} AS stored ({listed(columns)}) OVERRIDING SYSTEM VALUE "
                f"SELECT * FROM {stage} {self._on_conflict(columns)}"
            )

        def delete(stage: str) -> str:
            condition = self._is_deleted(changes, lambda name: f"change.{name}")
            return f"DELETE FROM {self._table} AS stored USING {stage} AS change WHERE {condition}"

        write = through_stage(columns, insert)
        return write, through_stage(changes.required, delete) if changes.deleted else write

    def _rejection(self, error: Exception) -> RowError | None:
        if not (isinstance(error, psycopg.Error) and (error.sqlstate or "").startswith(_OF_A_ROW)):
            return None
        column = re.search(r"line \d+, column (.+?): ", error.diag.context or "")
        place = f"column {column[1]!r}: " if column else ""
        kind = ConflictError if error.sqlstate in _CONFLICTS else RowError
        return kind(f"{place}{error.diag.message_primary}")


def _keeps_order(kind: Any, declared: str) -> bool:
    """Whether different versions stay different in a column of the type ``declared``."""
    digits = re.search(r"(\d+)\)", declared)
    if pa.types.is_temporal(kind):
        if declared.startswith("timestamp"):
            return not digits or int(digits[1]) >= _DIGITS[getattr(kind, "unit", "s")]
        return declared == "date" and pa.types.is_date(kind)
    if declared.startswith("numeric"):
        return not digits or (
            not pa.types.is_floating(kind) and int(digits[1]) >= getattr(kind, "scale", 0)
        )
    if declared in ("real", "double precision"):
        return pa.types.is_floating(kind) and (declared != "real" or kind.bit_width < 64)
    return declared in ("smallint", "integer", "bigint")  # they reject a fraction


def _parsed(url: str) -> dict[str, Any]:
    """The settings of ``url``. No error shows a part of it."""
    # With an unescaped @ or /, a part of the password would be taken for the host, and be shown.
    if re.search(r"[@/?].*@", url.partition("://")[2], re.DOTALL):
        raise ConfigError(
            "the PostgreSQL URL is ambiguous: in its user, password and options, write @ as %40, "
            "/ as %2F and ? as %3F"
        )
    with suppress(psycopg.Error):  # its message quotes the URL
        settings = conninfo_to_dict(url)
        if not any("password=" in str(settings[name]) for name in settings.keys() - {"password"}):
            return settings
    raise ConfigError(
        "the PostgreSQL URL is invalid: start its options with ?, check their names, separate them "
        "with &, and write % as %25"
    )


def _failure(error: Exception) -> Failure | None:
    if not isinstance(error, psycopg.Error):
        return None
    if error.sqlstate is None:
        return Failure.UNREACHABLE if isinstance(error, psycopg.OperationalError) else None
    return Failure.BUSY if error.sqlstate.startswith(_TRANSIENT) else None


def _copy(connection: Connection, table: str, types: Types, rows: pa.RecordBatch) -> None:
    names = rows.schema.names
    columns = [_encoded(field, rows[field.name], types[field.name]) for field in rows.schema]
    rows = pa.record_batch(columns, names)
    with connection.cursor().copy(
        f"COPY {table} ({listed(names)}) FROM STDIN (FORMAT csv)"
    ) as copy:
        for start in range(0, len(rows), COPIED_ROWS_MAX):
            text = pa.BufferOutputStream()
            # Arrow quotes all text, so only a null is an empty field.
            options = csv.WriteOptions(include_header=False)
            csv.write_csv(rows.slice(start, COPIED_ROWS_MAX), text, options)
            copy.write(memoryview(text.getvalue()))


def _encoded(field: pa.Field[Any], column: Any, declared: str) -> Any:
    """Values whose text in a CSV file means the same in a column of the type ``declared``."""
    kind = kind_of(field)
    with converting(field.name):
        if kind == "json" and declared.endswith("[]"):
            return each_as_text(column, _array_literal)
        values = portable(column, kind)
        if declared == "bytea":
            return each_as_text(values.cast(pa.large_binary()), lambda data: f"\\x{data.hex()}")
        if kind == "duration":
            return each_as_text(values.cast(pa.int64()), lambda count: f"{count} microseconds")
        return values.cast(pa.large_string()) if kind == "bytes" else values


def _array_literal(value: Any) -> str:
    if isinstance(value, list):
        return "{" + ",".join(map(_array_literal, value)) + "}"
    if value is None:
        return "NULL"
    text = f"\\x{value.hex()}" if isinstance(value, bytes) else nested_text(value)
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
