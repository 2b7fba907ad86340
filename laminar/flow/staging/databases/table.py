"""A table of a SQL database: what the dialects share.

Invariant: the rows of a commit and its id are written in one transaction, under a lock that all
committers of that writer take. Names are always quoted, and values are never part of a statement.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias, TypeVar

import pyarrow as pa

from laminar.errors import OutputError
from laminar.flow.connectors.output_check import Registration
from laminar.flow.operators.grouping import where
from laminar.flow.staging.changes import ChangeColumns, check_typed, stored_columns
from laminar.flow.staging.rejections import Fold, RowError
from laminar.flow.staging.sink import Commit
from laminar.flow.staging.target_check import RecordingTable
from laminar.support.format_versions import check_version

T = TypeVar("T")
Connection: TypeAlias = Any
"""In autocommit mode, with ``execute`` as in ``sqlite3``."""
Write: TypeAlias = Callable[[pa.RecordBatch], None]
Types: TypeAlias = Mapping[str, str]
"""The declared type of each column of a table."""

PROGRESS: Final = "_laminar_commits"
"""By table, the last commit of each writer, and the registrations of jobs with the commit 0."""
FORMAT: Final = 1
_FORMAT_ROW: Final = ("", "format")
"""The table name and the writer of the row whose commit id is the version of :data:`PROGRESS`.

Every later version must keep this row. A table without it has version 1.
"""


class Writers(NamedTuple):
    """The statements for rows with certain columns. No key occurs twice in their rows."""

    insert: Write
    delete: Write
    reset: Callable[[], None] = lambda: None
    """Called before each savepoint, within which the other two are called at most once."""


class SqlTable(RecordingTable):
    """Each operation has a connection of its own, so none is idle or shared by threads."""

    is_remote: ClassVar[bool]
    placeholders: ClassVar[tuple[str, str, str]]

    def __init__(self, names: Sequence[str], changes: ChangeColumns | None) -> None:
        """``names`` are the schema, if there is one, and the table."""
        self.changes = changes
        self._name = names[-1]
        self._table = ".".join(map(quoted, names))
        self._progress = ".".join(map(quoted, (*names[:-1], PROGRESS)))

    @abstractmethod
    def _run(self, work: Callable[[Connection], T]) -> T:
        """Call idempotent ``work`` with a new connection. Raises ``OutputError``."""

    @abstractmethod
    def _begin(self, connection: Connection, commit: Commit | None = None) -> None:
        """Begin the transaction of ``commit``, or of a change to the tables, and take its lock."""

    @abstractmethod
    def _types(self, connection: Connection, table: str) -> Types:
        """The columns of the table with this quoted name; none if it does not exist."""

    @abstractmethod
    def _type_for(self, field: pa.Field[Any]) -> str:
        """The type of a new column. Raises ``OutputError`` if there is none."""

    @abstractmethod
    def _check_table(self, connection: Connection, schema: pa.Schema, types: Types) -> None:
        """Raise ``OutputError`` if the table would lose, confuse or misorder these columns."""

    @abstractmethod
    def _writers(self, connection: Connection, columns: Sequence[str], types: Types) -> Writers:
        """Functions that write rows with ``columns``, and delete keys."""

    @abstractmethod
    def _fold(self, connection: Connection, types: Types) -> Fold:
        """How the table compares keys."""

    @abstractmethod
    def _unique_index(self, key: Sequence[str]) -> str:
        """The statement that creates a unique index."""

    @abstractmethod
    def _rejection(self, error: Exception) -> RowError | None:
        """The rejection, if the values of a row have caused ``error``."""

    def prepare(self) -> None:
        """Create the table of progress unless it exists, and check and record its version."""

        def create(connection: Connection) -> None:
            exists = bool(self._types(connection, self._progress))
            if exists and self._checked_version(connection):
                return
            self._begin(connection)
            if not exists:  # else no privilege is needed
                connection.execute(
                    f"CREATE TABLE IF NOT EXISTS {self._progress} (table_name TEXT NOT NULL, "
                    "writer TEXT NOT NULL, commit_id BIGINT NOT NULL, "
                    "PRIMARY KEY (table_name, writer))"
                )
            connection.execute(
                f"INSERT INTO {self._progress} VALUES ({', '.join(self.placeholders)}) "
                "ON CONFLICT DO NOTHING",
                [*_FORMAT_ROW, FORMAT],
            )
            connection.execute("COMMIT")

        self._run(create)

    def accept(self, schema: pa.Schema) -> None:
        """See :meth:`.StagedSink.accept`."""

        def accept(connection: Connection) -> None:
            if not self._types(connection, self._table):
                self._create(connection, stored_columns(schema, self.changes))
            types = self._types(connection, self._table)
            columns = self._columns(schema, types)
            self._check_table(connection, pa.schema(map(schema.field, columns)), types)
            connection.execute("BEGIN")  # it is never committed
            try:
                insert = self._writers(connection, columns, types).insert
                insert(pa.RecordBatch.from_pylist([], schema).select(list(columns)))
            except Exception as error:
                if self.changes and "ON CONFLICT" in str(error):
                    raise OutputError(
                        f"{self} has no primary key or unique index on just the key: run "
                        f"{self._unique_index(self.changes.key)}"
                    ) from error
                raise

        self._run(accept)

    def apply(
        self, commit: Commit, write_chunk: Callable[[int, pa.RecordBatch, Write, Fold], int]
    ) -> int:
        """``write_chunk`` passes a numbered chunk to a function that may reject its rows.

        Returns the sum of its results, each of which counts once if the transaction is repeated.
        """
        written: dict[int, int] = {}

        def apply(connection: Connection) -> None:
            self._begin(connection, commit)
            if commit.is_due(self._recorded(connection, commit.writer), self):
                types = self._types(connection, self._table)
                fold = self._fold(connection, types)
                writers: dict[tuple[str, ...], Writers] = {}
                for number, chunk in enumerate(commit.chunks()):
                    columns = self._columns(chunk.schema, types)
                    if columns not in writers:
                        writers[columns] = self._writers(connection, columns, types)
                    write = partial(self._write, connection, columns, writers[columns])
                    written[number] = write_chunk(number, chunk, write, fold)
                self._record(connection, commit.writer, commit.id)
            connection.execute("COMMIT")

        self._run(apply)
        return sum(written.values())

    def recorded(self, writer: str) -> int:
        return self._run(partial(self._recorded, writer=writer))

    def has_rows(self) -> bool:
        def has_rows(connection: Connection) -> bool:
            if not self._types(connection, self._table):
                return False
            return bool(connection.execute(f"SELECT 1 FROM {self._table} LIMIT 1").fetchall())

        return self._run(has_rows)

    def registrations(self) -> list[Registration]:
        return Registration.among(self._run(self._entries))

    def register(self, added: Registration, removed: Sequence[Registration]) -> None:
        def register(connection: Connection) -> None:
            self._begin(connection)
            self._record(connection, str(added), 0)
            self._forget(connection, map(str, removed))
            connection.execute("COMMIT")

        self._run(register)

    def _on_conflict(self, columns: Sequence[str], fixed: Collection[str] = ()) -> str:
        """The end of an ``INSERT`` under the alias ``stored``, which updates no ``fixed`` one."""
        if self.changes is None:
            return ""
        key = self.changes.key
        others = [quoted(name) for name in columns if name not in (*key, *fixed)]
        if not others:
            return f"ON CONFLICT ({listed(key)}) DO NOTHING"
        assignments = ", ".join(f"{name} = excluded.{name}" for name in others)
        is_newer = self._is_newer(lambda name: f"excluded.{name}")
        return f"ON CONFLICT ({listed(key)}) DO UPDATE SET {assignments} WHERE {is_newer}"

    def _is_replaced(self, changes: ChangeColumns, value_of: Callable[[str], str]) -> str:
        """Whether a change replaces the row ``stored``. It has the key, and then the version."""
        matches = [f"stored.{name} = {value_of(name)}" for name in map(quoted, changes.key)]
        return " AND ".join([*matches, self._is_newer(value_of)])

    def _is_newer(self, value_of: Callable[[str], str]) -> str:
        if self.changes is None or self.changes.version is None:
            return "1 = 1"
        name = quoted(self.changes.version)
        return f"(stored.{name} IS NULL OR stored.{name} <= {value_of(name)})"

    def _write(
        self, connection: Connection, columns: Sequence[str], writers: Writers, rows: pa.RecordBatch
    ) -> None:
        if self.changes is not None:
            rows = self.changes.latest(rows, by_key=True)
        insert, delete, reset = writers
        reset()
        with self._all_or_nothing(connection):
            if self.changes is None or not (is_deletion := self.changes.deletions(rows)).any():
                insert(rows.select(list(columns)))
                return
            # Otherwise a delete could cascade to a row that has moved on. An upsert that conflicts
            # with a row that is yet to be deleted is tried again.
            insert(where(rows.select(list(columns)), ~is_deletion))
            delete(where(rows.select(self.changes.required), is_deletion))

    @contextmanager
    def _all_or_nothing(self, connection: Connection) -> Iterator[None]:
        connection.execute("SAVEPOINT chunk")
        try:
            yield
        except Exception as error:
            rejection = error if isinstance(error, RowError) else self._rejection(error)
            # A trigger of SQLite can end the whole transaction.
            if rejection is None or not getattr(connection, "in_transaction", True):
                raise
            connection.execute("ROLLBACK TO SAVEPOINT chunk")
            connection.execute("RELEASE SAVEPOINT chunk")
            raise rejection from None
        connection.execute("RELEASE SAVEPOINT chunk")

    def _create(self, connection: Connection, schema: pa.Schema) -> None:
        self._begin(connection)
        if not self._types(connection, self._table):
            check_typed(schema, self)
            key = self.changes.key if self.changes else ()
            parts = [
                f"{quoted(field.name)} {self._type_for(field)}{' NOT NULL' * (field.name in key)}"
                for field in schema
            ]
            parts += [f"PRIMARY KEY ({listed(key)})"] if key else []
            connection.execute(f"CREATE TABLE {self._table} ({', '.join(parts)})")
            # The writers of a dropped table must not take the new one for theirs.
            entries = self._entries(connection)
            self._forget(connection, [writer for writer in entries if entries[writer]])
        connection.execute("COMMIT")

    def _columns(self, schema: pa.Schema, types: Types) -> tuple[str, ...]:
        columns = stored_columns(schema, self.changes, list(types))
        for field in columns:
            self._type_for(field)
            if field.name not in types:
                raise OutputError(
                    f"{self} has no column {field.name!r}: add it to the table, which has "
                    f"{', '.join(types)[:300]}"
                )
        return tuple(columns.names)

    def _recorded(self, connection: Connection, writer: str) -> int:
        exists = bool(self._types(connection, self._table))
        return self._entries(connection).get(writer, 0) if exists else 0

    def _checked_version(self, connection: Connection) -> int | None:
        table, writer = _FORMAT_ROW
        if (version := self._commits(connection, table).get(writer)) is not None:
            check_version("commit records", f"{PROGRESS} beside {self}", version, FORMAT)
        return version

    def _entries(self, connection: Connection) -> dict[str, int]:
        self._checked_version(connection)
        return self._commits(connection, self._name)

    def _commits(self, connection: Connection, table: str) -> dict[str, int]:
        query = f"SELECT writer, commit_id FROM {self._progress} WHERE table_name = "
        return dict(connection.execute(query + self.placeholders[0], [table]).fetchall())

    def _record(self, connection: Connection, writer: str, id_: int) -> None:
        connection.execute(
            f"INSERT INTO {self._progress} VALUES ({', '.join(self.placeholders)}) "
            "ON CONFLICT (table_name, writer) DO UPDATE SET commit_id = excluded.commit_id",
            [self._name, writer, id_],
        )

    def _forget(self, connection: Connection, writers: Iterable[str]) -> None:
        first, second, _ = self.placeholders
        statement = f"DELETE FROM {self._progress} WHERE table_name = {first} AND writer = {second}"
        for writer in writers:
            connection.execute(statement, [self._name, writer])

    def _unordered_version(self, changes: ChangeColumns) -> OutputError:
        return OutputError(
            f"{self} would misorder the versions in {changes.version!r}, or compare them as text: "
            "use the same integer, date or timestamp type in the stream and in the table"
        )


def quoted(name: str) -> str:
    """``name`` as an identifier of SQL."""
    if "\0" in name:  # it would end the statement
        raise OutputError(f"the name {name!r} has a null character: rename it")
    return '"' + name.replace('"', '""') + '"'


def listed(names: Iterable[str]) -> str:
    """Identifiers, separated by commas."""
    return ", ".join(map(quoted, names))
