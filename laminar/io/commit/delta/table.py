"""Commits files to a Delta table, through ``deltalake``."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote, urlsplit

import deltalake
import pyarrow as pa
from deltalake.exceptions import CommitFailedError
from deltalake.transaction import AddAction, RemoveAction, create_table_with_add_actions

from laminar.errors import LaminarError, OutputError
from laminar.io.commit.delta import schema as delta_schema
from laminar.io.commit.delta.merge import Merge
from laminar.io.commit.named_partition import spelled
from laminar.io.commit.replacement import (
    EMPTY,
    LiveFile,
    Partition,
    Removal,
    check_removable,
    replaced_files,
)
from laminar.io.commit.statistics import read_statistics
from laminar.io.commit.table_schema import is_same_type
from laminar.io.dialects.delta import arrow_schema
from laminar.io.hive import keys_of
from laminar.io.location import below
from laminar.io.naming import DELTA_LOG
from laminar.io.nested import walk
from laminar.io.output_options import OutputOptions
from laminar.io.read.parquet.footer import read_metadata
from laminar.io.read.sources import local_path, plain_name
from laminar.io.target import File
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings
from laminar.storage.cloud.azure_account import azure_place
from laminar.storage.cloud.clients import delta_options, is_azure
from laminar.support.option_names import spell
from laminar.support.paths import check_not_collapsed, is_uri

_UNESCAPED: Final = "!$&'()+,/:;=@"
"""The punctuation that ``deltalake`` leaves as it is in the path of an action."""

_RESPELLED: Final = (
    "deltalake would spell its path differently in the log, and its rows would stay: write to a "
    "folder, and replace from there with the engine that wrote this file"
)


class DeltaTable:
    """A table in a folder or at a URI, which need not exist yet; see :class:`..tables.Table`."""

    def __init__(self, place: str, writing: OutputOptions) -> None:
        check_not_collapsed(place, "the location of a Delta table")
        self.folder = place
        self.writing = writing
        self.removal: Removal | None = None
        self.may_have_committed = False
        self.is_append_only = False
        self._run = f"laminar.run.{secrets.token_hex(8)}"
        self._table: Any = None
        self._options: dict[str, Any] = {}
        self._partition_by = list(writing.partition_by)
        self._refresh()
        self.writing = replace(writing, partition_by=tuple(self._partition_by))
        if writing.replaces and writing.base_version is None:
            self.writing = replace(self.writing, base_version=self._version())

    @property
    def state(self) -> str:
        """See :attr:`..tables.Table.state`."""
        if self._table is None:
            return f"absent {_address(self.folder)[1]!r}"
        return f"{self._table.metadata().id} {self._version()}"

    def check_folder(self, folder: Path | str) -> None:
        self._prefix(str(folder))

    def schema_for(self, schema: pa.Schema) -> pa.Schema:
        return arrow_schema(self._schema(schema))

    def create(self, schema: pa.Schema) -> None:
        self._refresh()
        if self._table is None:
            self._attempt(lambda: self._create(schema, [], _properties()))
            self._refresh()

    def named_partition(self) -> Partition:
        schema = arrow_schema(self._table.schema())
        return _partition_of(spelled(self.writing.named_partition, schema))

    def live_files(self) -> list[LiveFile]:
        return [] if self._table is None else list(_live_files(self._table, self.folder))

    def add(
        self,
        folder: str,
        files: Sequence[File],
        schema: pa.Schema | None,
        confirm: Callable[[], None],
    ) -> bool:
        self._refresh()
        once = _properties(deltalake.Transaction(self._run, 1))
        if self._table is None:
            if schema is None:
                return True
            confirm()
            actions = self._actions(folder, files, self._schema(schema))
            return self._attempt(lambda: self._create(schema, actions, once))
        if self._table.transaction_version(self._run):
            return True
        self.may_have_committed = False
        confirm()
        removed = self._replaced(files)
        return self._attempt(lambda: self._commit(folder, files, once, removed))

    def committed_version(self, writer: str) -> int:
        return 0 if self._table is None else int(self._table.transaction_version(writer) or 0)

    def has(self, writer: str, version: int) -> bool:
        self._refresh()
        if self._table is None:
            raise OutputError("the table no longer exists")
        return self.committed_version(writer) >= version

    def accepts(self, files: Sequence[File]) -> bool:
        try:
            self._actions(self.folder, files, self._table.schema())
        except (OutputError, KeyError, pa.ArrowInvalid):  # the last two are from partition values
            return False
        return True

    def add_once(self, files: Sequence[File], writer: str, version: int) -> bool:
        if self.has(writer, version):
            return True
        once = _properties(deltalake.Transaction(writer, version))
        return self._attempt(lambda: self._commit(self.folder, files, once))

    def merge(self, merge: Merge, writer: str, version: int) -> bool:
        """Merge into the version that was loaded last, and record ``version`` for ``writer``.

        Returns False after a conflict. A merge may take long, so ``deltalake`` commits it after
        other writers' commits, unless those touch its keys or files, or are by the same ``writer``.
        """
        before = self._version()
        once = deltalake.CommitProperties(app_transactions=[deltalake.Transaction(writer, version)])
        try:
            if merge.rows.num_rows:
                merge.execute(self._table, once)
            if self.committed_version(writer) != version:  # no row has changed
                self._commit(self.folder, [], once)
        except CommitFailedError:
            self._refresh()
            if self._version() == before:
                raise
            return False
        return True

    def _attempt(self, commit: Callable[[], None]) -> bool:
        """False if the commit failed and the table has a new version, which may be this commit."""
        before = self._version()
        try:
            commit()
        except LaminarError:
            raise
        except Exception:  # also OSError and ValueError, from the storage
            self.may_have_committed = True
            self._refresh()
            if self._version() == before:
                raise
            return False
        return True

    def _replaced(self, files: Sequence[File]) -> list[LiveFile]:
        """The files that ``files`` take the place of."""
        base = self.writing.base_version
        if base is None:
            return []
        if self.writing.replace_rows and self._version() != base:
            raise OutputError("another writer changed the table during the run")
        removed = before = self.live_files()
        if self.writing.replace_partitions:
            if base == EMPTY:
                before = []
            elif base != self._version():
                earlier = deltalake.DeltaTable(**self._options, version=base)
                before = list(_live_files(earlier, self.folder))
            partitions = {_partition_of(keys_of(file.name)) for file in files}
            if self.writing.named_partition:
                partitions = {self.named_partition()}
            removed = replaced_files(before, removed, partitions)
        check_removable(removed)
        self.removal = Removal.of(removed, self._version())
        return removed

    def _version(self) -> int:
        return EMPTY if self._table is None else int(self._table.version())

    def _refresh(self) -> None:
        """Load the latest version, with current credentials, and check that it can be written."""
        options = delta_options(self.folder)
        if self._table is not None and options == self._options:
            self._table.update_incremental()
        elif deltalake.DeltaTable.is_deltatable(**options):
            self._table = deltalake.DeltaTable(**options)
        is_first, self._options = not self._options, options
        if self._table is None:
            return
        metadata = self._table.metadata()
        if is_first and not self._partition_by:
            self._partition_by = metadata.partition_columns
        if metadata.partition_columns != self._partition_by:
            raise OutputError(
                f"{self.folder} is partitioned by {metadata.partition_columns}, "
                f"not by {self._partition_by}: use the table's partition columns"
            )
        if rule := next(delta_schema.unsupported(self._table), None):
            raise OutputError(
                f"{self.folder} has {rule}, which Laminar cannot enforce: write to a folder, and "
                "insert from there with an engine that can"
            )
        self.is_append_only = metadata.configuration.get("delta.appendOnly", "").lower() == "true"
        if self.writing.replaces and self.is_append_only:
            flag = "--replace-rows" if self.writing.replace_rows else "--replace-partitions"
            raise OutputError(f"{self.folder} is append-only: omit {spell(flag)}")

    def _schema(self, schema: pa.Schema) -> Any:
        if self._table is not None:
            return self._table.schema()
        delta_schema.check_partitions(schema, self._partition_by)
        return deltalake.Schema.from_json(delta_schema.new_schema(schema))

    def _create(self, schema: pa.Schema, actions: list[Any], properties: Any) -> None:
        create_table_with_add_actions(
            **self._options,
            schema=self._schema(schema),
            add_actions=actions,
            partition_by=self._partition_by,
            commit_properties=properties,
        )

    def _commit(
        self, folder: str, files: Sequence[File], properties: Any, removed: Sequence[LiveFile] = ()
    ) -> None:
        schema, is_whole = self._table.schema(), self.writing.replace_rows
        named = dict(self.writing.named_partition)
        removals, filters = (
            ([], None) if is_whole else _removal_arguments(self._table, removed, named)
        )
        self._table.create_write_transaction(
            [*removals, *self._actions(folder, files, schema)],
            "overwrite" if is_whole or filters else "append",
            schema,
            partition_by=self._partition_by,
            partition_filters=filters,
            commit_properties=properties,
        )

    def _actions(self, folder: str, files: Sequence[File], schema: Any) -> list[Any]:
        options = {} if self._table is None else self._table.metadata().configuration
        indexed = delta_schema.indexed_columns(schema, self._partition_by, options)
        wanted = arrow_schema(schema)
        fields = dict(walk(wanted))
        prefix, now_ms = self._prefix(folder), round(time.time() * 1000)
        actions = []
        for file, columns in zip(files, read_statistics(folder, files), strict=True):
            for path, column in columns.items():
                if path not in fields or not is_same_type(column.field.type, fields[path].type):
                    raise OutputError(f"column {'.'.join(path)!r} no longer matches the table")
            present = {*self._partition_by, *(path[0] for path in columns)}
            for name in (field.name for field in wanted if columns and not field.nullable):
                if name not in present:
                    raise OutputError(f"the table now requires column {name!r}")
            values = delta_schema.delta_partition(file.name, wanted)
            if list(values) != self._partition_by:
                raise OutputError(f"{file.name} does not match the table's partition columns")
            stats = delta_schema.statistics(file.rows, columns, indexed)
            actions.append(
                AddAction(prefix + file.name, file.size_bytes, values, now_ms, True, stats)
            )
        return actions

    def _prefix(self, folder: str) -> str:
        """The path of ``folder`` relative to the table, as the log names files."""
        (store, root), (other, path) = _address(self.folder), _address(folder)
        relative = os.path.relpath(path, root)
        if store != other or relative.split("/")[0] in ("..", DELTA_LOG):
            raise OutputError(
                f"the files of a Delta table are in its folder: {spell('--out')} {self.folder}/NAME"
            )
        return "" if relative == "." else f"{relative}/"


def _properties(*transactions: Any) -> Any:
    return deltalake.CommitProperties(max_commit_retries=0, app_transactions=list(transactions))


def _address(name: str) -> tuple[object, str]:
    """The bucket or container of a location, and the absolute path in it."""
    if (local := local_path(name)) is not None:
        return None, os.path.realpath(local)
    if is_azure(name):
        place = azure_place(name)
        return (place.account, place.container), f"/{place.path}"
    uri = urlsplit(delta_options(name)["table_uri"])
    return (uri.scheme, uri.netloc, aws_settings(name).get(ENDPOINT)), unquote(uri.path) or "/"


def _live_files(table: Any, folder: str) -> Iterator[LiveFile]:
    """The files of the loaded version of a ``deltalake.DeltaTable`` in ``folder``."""
    actions = pa.table(table.get_add_actions(flatten=True))
    if not actions.num_rows:
        return
    schema, columns = arrow_schema(table.schema()), table.metadata().partition_columns
    texts = [
        actions[f"partition.{name}"].cast(schema.field(name).type).cast(pa.string()).to_pylist()
        for name in columns
    ]
    vector_columns = [name for name in actions.column_names if name.startswith("deletion_vector.")]
    rows: Any = actions.select(["path", "size_bytes", "num_records", *vector_columns]).to_pylist()
    for row, *values in zip(rows, *texts, strict=True):
        path = unquote(row["path"])
        is_absolute = is_uri(path) or path.startswith(("file:", "/"))
        name = plain_name(path) if is_absolute else below(folder, path)
        stored_rows = row["num_records"]
        if stored_rows is None:
            stored_rows = read_metadata(name).num_rows
        deleted_rows = row.get("deletion_vector.cardinality")
        vector = tuple(row[key] for key in vector_columns)
        keys = list(zip(columns, values, strict=True))
        logged = {
            column: delta_schema.partition_value(text, schema.field(column).type)
            for column, text in keys
        }
        yield LiveFile(
            name,
            _partition_of(keys),
            stored_rows - (deleted_rows or 0),
            deletion_vector=None if deleted_rows is None else vector,
            refusal="" if quote(path, safe=_UNESCAPED) == row["path"] else _RESPELLED,
            entry=(path, row["size_bytes"], logged),
        )


def _partition_of(keys: Iterable[tuple[str, str | None]]) -> Partition:
    """The partition with these folder values. An empty string is null in Delta."""
    return frozenset((name, text or None) for name, text in keys)


def _removal_arguments(
    table: Any, files: Sequence[LiveFile], named_columns: Collection[str]
) -> tuple[list[Any], Any]:
    """Actions that remove whole partitions, or else a filter for the mode ``overwrite``.

    An action cannot name a file's deletion vector, and the filter can only be a conjunction. If the
    job names its partition, the ``named_columns`` alone select the files.
    """
    if all(file.deletion_vector is None for file in files):
        now_ms = round(time.time() * 1000)
        # Readers of the change data feed need the size and the partition values.
        entries = (file.entry for file in files)
        return [RemoveAction(path, True, now_ms, *details) for path, *details in entries], None
    partitions = [dict(file.partition) for file in files]
    columns = named_columns or partitions[0]
    terms = [_term(name, partitions) for name in columns]
    if len(table.file_uris(file_pruning_predicate=terms)) != len(files):
        raise OutputError(
            "deltalake cannot replace this combination of partitions while their files have "
            "deletion vectors: replace one partition per run"
        )
    return [], terms


def _term(name: Any, partitions: Iterable[dict[Any, Any]]) -> tuple[str, str, Any]:
    """The condition that a column has one of its values in ``partitions``."""
    values = {partition[name] for partition in partitions}
    texts = [value or "" for value in values]  # the empty string selects null, but not in a list
    return (name, "=", texts[0]) if len(texts) == 1 else (name, "in", texts)
