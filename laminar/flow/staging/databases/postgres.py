"""A table in PostgreSQL, through psycopg.

Rows are sent with ``COPY``, as the text of :mod:`.postgres_values`. Changes of keys pass through
temporary tables, and so do the rows of a table that ``COPY`` cannot write.
"""

from __future__ import annotations

import re
import secrets
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

import psycopg
import pyarrow as pa
import pyarrow.csv as csv
from psycopg.conninfo import conninfo_to_dict

from laminar.errors import ConfigError, OutputError
from laminar.flow.staging.changes import ChangeColumns
from laminar.flow.staging.databases import postgres_catalog as catalog
from laminar.flow.staging.databases.postgres_values import ColumnType, encoded, folded
from laminar.flow.staging.databases.postgres_watchdog import watched
from laminar.flow.staging.databases.table import (
    Connection,
    SqlTable,
    T,
    Types,
    Write,
    Writers,
    listed,
    quoted,
)
from laminar.flow.staging.databases.values import kind_of
from laminar.flow.staging.rejections import ConflictError, Fold, RowError, converting
from laminar.flow.staging.sink import Commit
from laminar.storage.cloud.failures import Failure
from laminar.storage.cloud.retries import mark_reached, with_retries

COPIED_ROWS_MAX: Final = 16_384
"""The server parses so many rows while the next ones are encoded."""
DEAD_ROWS_MAX: Final = 500
"""Skipping so many rows of a temporary table costs less than truncating it."""
NAME_BYTES_MAX: Final = 63

_DEFAULTS: Final = {
    "connect_timeout": 10,
    "keepalives_idle": 15,
    "keepalives_interval": 10,
    "keepalives_count": 3,
    "fallback_application_name": "laminar",
}
"""Keepalives notice a connection that a server or a firewall has forgotten."""

_TYPES: Final = {"bytes": "bytea", "json": "jsonb", "duration": "interval"}
"""The other kinds have the name of their type, or depend on the width."""
_TRANSIENT: Final = ("08", "57P", "53300", "55P03", "57014", "40001", "40P01", "25006")
"""SQLSTATEs: connections, shutdowns, timeouts, deadlocks, and a former primary after a failover."""
_OF_A_ROW: Final = ("21", "22", "23", "44", "54000", "P0")
"""SQLSTATEs: values, constraints, and triggers."""
_DENIED: Final = "42501"
_TIMEOUTS: Final = ("statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout")
"""A commit cannot be made smaller, so it would exceed one of these in each attempt."""
_DURABLE: Final = (
    "SELECT set_config('synchronous_commit', 'on', true) "
    "WHERE current_setting('synchronous_commit') = 'off'"
)
"""The staged rows are deleted after the commit, so a crash of the server must not undo it."""
_CONFLICTS: Final = ("23001", "23503", "23505", "23P01")
"""SQLSTATEs: foreign keys, and unique and exclusion constraints."""


class PostgresTable(SqlTable):
    """A table in the database at ``url``. Only its host, port and database are ever shown."""

    is_remote = True
    placeholders = ("$1", "$2", "$3")

    def __init__(self, url: str, names: Sequence[str], changes: ChangeColumns | None) -> None:
        names = names if len(names) > 1 else names[0].split(".", 1)
        if not all(0 < len(name.encode()) <= NAME_BYTES_MAX for name in names):
            raise ConfigError(
                f"a name in PostgreSQL has 1 to {NAME_BYTES_MAX} bytes, got {names}: choose another"
            )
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
        super().prepare()
        self._is_reached = True  # workers get a copy, and so wait for an outage from the start
        self._run(self._check_key)

    def has_rows(self) -> bool:
        """See :class:`.SharedOutput`. Row-level security may hide the rows."""
        return self._run(partial(catalog.has_policies, table=self._table)) or super().has_rows()

    def _connect(self, **replaced: Any) -> Connection:
        settings: Any = self._settings | replaced
        # A raw cursor leaves the % in a name alone. Poolers may not keep prepared statements.
        return psycopg.connect(
            **settings,
            autocommit=True,
            cursor_factory=psycopg.RawCursor,
            prepare_threshold=None,
        )

    def _run(self, work: Callable[[Connection], T]) -> T:
        def attempt() -> T:
            with closing(self._connect()) as connection, watched(connection, self._connect, self):
                return work(connection)

        if self._is_reached:
            mark_reached(self._place)
        try:
            return with_retries(self._place, attempt, _failure)
        except psycopg.Error as error:
            reason = " ".join(str(error).split())
            if error.sqlstate == _DENIED:
                reason += ": grant the privileges that the guide 'Keeping a table current' lists"
            # The error of a failed connection refers to its settings, which have the password.
            raise OutputError(f"cannot write to {self}: {reason}") from None

    def _begin(self, connection: Connection, commit: Commit | None = None) -> None:
        timeouts = [*_TIMEOUTS]
        if connection.info.server_version >= 170_000:
            timeouts.append("transaction_timeout")
        statements = [
            "BEGIN ISOLATION LEVEL READ COMMITTED",
            *(f"SET LOCAL {name} = 0" for name in timeouts),
            # A deferred constraint would fail the whole commit, without naming a row.
            "SET CONSTRAINTS ALL IMMEDIATE",
            _DURABLE,
        ]
        connection.execute("; ".join(statements))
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
        return catalog.column_types(connection, table)

    def _type_for(self, field: pa.Field[Any]) -> str:
        if len(field.name.encode()) > NAME_BYTES_MAX:
            raise OutputError(
                f"column {field.name!r} does not fit {self}, because a name in PostgreSQL has at "
                f"most {NAME_BYTES_MAX} bytes: rename the column in the stream"
            )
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
        for part in catalog.unlogged_parts(connection, self._table):
            raise OutputError(
                f"{self} would lose its rows in a crash: run ALTER TABLE {part} SET LOGGED"
            )
        self._check_key(connection)
        if self.changes and (name := self.changes.version) is not None:
            field = schema.field(name)
            if field.type != pa.null() and not ColumnType.of(types[name]).orders(kind_of(field)):
                raise self._unordered_version(self.changes)
        for field in schema:
            is_money = ColumnType.of(types[field.name]).name == "money"
            if is_money and kind_of(field) != "text" and not catalog.has_decimal_point(connection):
                raise OutputError(
                    f"column {field.name!r} of {self} is money, whose locale has no decimal point: "
                    "change its type to numeric"
                )

    def _check_key(self, connection: Connection) -> None:
        """Refuse a table for which another unique index would be no remedy."""
        if self.changes is None:
            return
        key = self.changes.key
        for name in catalog.partition_columns(connection, self._table):
            if name is None:
                raise OutputError(
                    f"{self} is partitioned by an expression, so it cannot have a unique index: "
                    "partition it by columns of the key, or omit key"
                )
            if name not in key:
                raise OutputError(
                    f"{self} is partitioned by {name!r}, so each unique index must have that "
                    "column: add it to key if its value never changes, or else write to a table "
                    "that is partitioned by columns of the key"
                )
        for constraint in catalog.deferrable_constraints(connection, self._table, key):
            raise OutputError(
                f"an upsert into {self} cannot use its deferrable constraint: run ALTER TABLE "
                f"{self._table} DROP CONSTRAINT {quoted(constraint)}, ADD UNIQUE ({listed(key)})"
            )

    def _unique_index(self, key: Sequence[str]) -> str:
        return f"CREATE UNIQUE INDEX ON {self._table} ({listed(key)})"

    def _fold(self, connection: Connection, types: Types) -> Fold:
        return lambda name, keys: folded(keys, ColumnType.of(types[name]))

    def _writers(self, connection: Connection, columns: Sequence[str], types: Types) -> Writers:
        changes, table = self.changes, self._table
        exact = changes.required if changes else ()  # rounding would merge keys or versions
        wanted = {name: ColumnType.of(types[name], may_round=name not in exact) for name in columns}
        if changes is None and catalog.takes_copy(connection, table):
            append = partial(_copy, connection, table, wanted)
            return Writers(append, append)
        filled: Counter[str] = Counter()  # the rows of each stage, including dead ones

        def through_stage(names: Sequence[str], apply: Callable[[Connection, str], None]) -> Write:
            stage = f"pg_temp.laminar_{secrets.token_hex(4)}"
            connection.execute(
                f"CREATE TEMP TABLE {stage} ON COMMIT DROP AS SELECT {listed(names)} "
                f"FROM {table} WITH NO DATA"
            )

            def write(rows: pa.RecordBatch) -> None:
                filled[stage] += len(rows)
                _copy(connection, stage, wanted, rows)
                apply(connection, stage)

            return write

        def reset() -> None:
            # Within a savepoint, each TRUNCATE would add a version of the table to the catalog,
            # which all later statements of the transaction would have to skip.
            if filled.total() > DEAD_ROWS_MAX:
                connection.execute(f"TRUNCATE {', '.join(filled)}")
                filled.clear()
            elif filled:
                connection.execute("; ".join(f"DELETE FROM {stage}" for stage in filled))

        identities = [name for name in catalog.identities(connection, table) if name in columns]
        insert = through_stage(columns, partial(self._insert, columns, identities))
        if changes is None or changes.deleted is None:
            return Writers(insert, insert, reset)
        delete = partial(self._delete, changes, catalog.has_policies(connection, table))
        return Writers(insert, through_stage(changes.required, delete), reset)

    def _insert(
        self, columns: Sequence[str], identities: Sequence[str], connection: Connection, stage: str
    ) -> None:
        """An insert can override the ``identities``, but an update cannot."""
        changes = self.changes
        for name in identities:
            if changes is None or name in changes.key:
                continue
            differs = f"stored.{quoted(name)} IS DISTINCT FROM change.{quoted(name)}"
            if self._replaces_any(changes, connection, stage, differs):
                raise RowError(
                    f"the identity column {name!r} has another value, which an update can change "
                    f"only after ALTER TABLE {self._table} ALTER {quoted(name)} SET GENERATED BY "
                    "DEFAULT"
                )
        connection.execute(
            f"INSERT INTO {self._table} AS stored ({listed(columns)}) OVERRIDING SYSTEM VALUE "
            f"SELECT * FROM {stage} {self._on_conflict(columns, identities)}"
        )

    def _delete(
        self, changes: ChangeColumns, has_policies: bool, connection: Connection, stage: str
    ) -> None:
        condition = self._is_replaced(changes, lambda name: f"change.{name}")
        connection.execute(
            f"DELETE FROM {self._table} AS stored USING {stage} AS change WHERE {condition}"
        )
        # The server skips in silence the rows that a policy does not let the user delete.
        if has_policies and self._replaces_any(changes, connection, stage):
            raise RowError("no row-level security policy allows the user to delete it")

    def _replaces_any(
        self, changes: ChangeColumns, connection: Connection, stage: str, condition: str = "true"
    ) -> bool:
        """Whether a change in ``stage`` would replace a stored row, and meets ``condition``."""
        is_replaced = self._is_replaced(changes, lambda name: f"change.{name}")
        query = (
            f"SELECT count(*) FROM {self._table} AS stored, {stage} AS change "
            f"WHERE {is_replaced} AND {condition}"
        )
        return bool(connection.execute(query).fetchone()[0])

    def _rejection(self, error: Exception) -> RowError | None:
        if not isinstance(error, psycopg.Error):
            return None
        # Messages are translated, and a policy has the SQLSTATE of a missing privilege.
        state, function = error.sqlstate or "", error.diag.source_function
        if state == "21000" and function == "ExecOnConflictUpdate":
            raise OutputError(
                f"{self} takes different keys of the stream as equal, and their order is unknown: "
                "change the key columns to text with the default collation, and run the job again"
            ) from None
        if not (state.startswith(_OF_A_ROW) or function == "ExecWithCheckOptions"):
            return None
        column = re.search(r"line \d+, column (.+?): ", error.diag.context or "")
        place = f"column {column[1]!r}: " if column else ""
        kind = ConflictError if error.sqlstate in _CONFLICTS else RowError
        return kind(f"{place}{error.diag.message_primary}")


def _parsed(url: str) -> dict[str, Any]:
    """The settings of ``url``. No error shows a part of it."""
    # With an unescaped @ or /, a part of the password would be taken for the host, and be shown.
    if re.search(r"[@/?].*@", url.partition("://")[2], re.DOTALL):
        raise ConfigError(
            "the PostgreSQL URL is ambiguous: in its user, password and options, write @ as %40, "
            "/ as %2F and ? as %3F"
        )
    with suppress(psycopg.Error, UnicodeDecodeError):  # they quote the URL or its password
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


def _copy(
    connection: Connection, table: str, types: Mapping[str, ColumnType], rows: pa.RecordBatch
) -> None:
    names, columns = rows.schema.names, []
    for name in names:
        with converting(name):
            columns.append(encoded(rows[name], types[name]))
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
