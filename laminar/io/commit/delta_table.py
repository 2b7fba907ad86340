"""Commits files to a Delta table, through ``deltalake``."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import deltalake
import pyarrow as pa
from deltalake.exceptions import DeltaError
from deltalake.transaction import AddAction, create_table_with_add_actions

from laminar.errors import OutputError
from laminar.io.commit import delta_schema
from laminar.io.commit.statistics import read_statistics
from laminar.io.commit.table_schema import is_same_type
from laminar.io.dialects.delta import arrow_schema
from laminar.io.naming import DELTA_LOG
from laminar.io.nested import walk
from laminar.io.output_options import OutputOptions
from laminar.io.read.sources import local_path
from laminar.io.target import File
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings
from laminar.storage.cloud.azure_account import SCHEMES as AZURE_SCHEMES
from laminar.storage.cloud.azure_account import azure_place
from laminar.storage.cloud.bucket import without_password
from laminar.storage.cloud.clients import delta_options


class DeltaTable:
    """A table in a folder or at a URI, which need not exist yet; see :class:`.tables.Table`."""

    def __init__(self, place: str, writing: OutputOptions) -> None:
        self.folder = place
        self._name = without_password(place)
        self._replace = writing.replace_rows
        self._table: Any = None
        self._options: dict[str, Any] = {}
        self._partition_by = list(writing.partition_by)
        self._refresh()
        self._version = self._current_version()
        self.writing = replace(writing, partition_by=tuple(self._partition_by))

    def check_folder(self, folder: Path | str) -> None:
        """See :meth:`.tables.Table.check_folder`."""
        self._prefix(str(folder))

    def schema_for(self, schema: pa.Schema) -> pa.Schema:
        """See :meth:`.tables.Table.schema_for`."""
        return arrow_schema(self._schema(schema))

    def create(self, schema: pa.Schema) -> None:
        """See :meth:`.tables.Table.create`."""
        self._refresh()
        if self._table is not None:
            return
        try:
            self._create(schema, [])
        except DeltaError:
            if not deltalake.DeltaTable.is_deltatable(**self._options):  # else another worker won
                raise
        self._refresh()

    def add(self, folder: str, files: Sequence[File], schema: pa.Schema) -> None:
        """See :meth:`.tables.Table.add`."""
        self._refresh()
        if self._table is None:
            self._create(schema, self._actions(folder, files, self._schema(schema)))
        elif self._replace and self._table.version() != self._version:
            raise OutputError("another writer changed the table during the run")
        else:
            self._commit(folder, files, None)

    def add_once(self, files: Sequence[File], writer: str, version: int) -> bool:
        """See :meth:`.tables.Table.add_once`."""
        self._refresh()
        if self._table is None:
            raise OutputError("the table no longer exists")
        if (self._table.transaction_version(writer) or 0) >= version:
            return True
        once = deltalake.CommitProperties(
            max_commit_retries=0, app_transactions=[deltalake.Transaction(writer, version)]
        )
        before = self._table.version()
        try:
            self._commit(self.folder, files, once)
        except DeltaError:
            self._refresh()
            if self._table.version() == before:
                raise
            return False
        return True

    def _current_version(self) -> int | None:
        return None if self._table is None else int(self._table.version())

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
                f"{self._name} is partitioned by {metadata.partition_columns}, "
                f"not by {self._partition_by}: use the table's partition columns"
            )
        if rule := next(delta_schema.unsupported(self._table), None):
            raise OutputError(
                f"{self._name} has {rule}, which Laminar cannot enforce: write to a folder, and "
                "insert from there with an engine that can"
            )
        if self._replace and metadata.configuration.get("delta.appendOnly", "").lower() == "true":
            raise OutputError(f"{self._name} is append-only: omit --replace-rows")

    def _schema(self, schema: pa.Schema) -> Any:
        if self._table is not None:
            return self._table.schema()
        return deltalake.Schema.from_json(delta_schema.new_schema(schema))

    def _create(self, schema: pa.Schema, actions: list[Any]) -> None:
        create_table_with_add_actions(
            **self._options,
            schema=self._schema(schema),
            add_actions=actions,
            partition_by=self._partition_by,
            commit_properties=deltalake.CommitProperties(max_commit_retries=0),
        )

    def _commit(self, folder: str, files: Sequence[File], properties: Any) -> None:
        schema = self._table.schema()
        self._table.create_write_transaction(
            self._actions(folder, files, schema),
            "overwrite" if self._replace else "append",
            schema,
            partition_by=self._partition_by,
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
                f"the files of a Delta table are in its folder: --out {self._name}/NAME"
            )
        return "" if relative == "." else f"{relative}/"


def _address(name: str) -> tuple[object, str]:
    """The bucket or container of a location, and the absolute path in it."""
    if (local := local_path(name)) is not None:
        return None, os.path.realpath(local)
    if name.partition("://")[0].lower() in AZURE_SCHEMES:
        place = azure_place(name)
        return (place.account, place.container), f"/{place.path}"
    uri = urlsplit(delta_options(name)["table_uri"])
    return (uri.scheme, uri.netloc, aws_settings(name).get(ENDPOINT)), unquote(uri.path) or "/"
