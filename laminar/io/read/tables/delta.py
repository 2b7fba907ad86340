"""The data files of a Delta table, with deletion vectors and column mapping, from ``deltalake``."""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Hashable, Iterator
from functools import partial
from typing import Any
from urllib.parse import unquote

import deltalake
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import InputError
from laminar.io.dialects.delta import arrow_schema
from laminar.io.location import below
from laminar.io.nested import is_bytes, is_text
from laminar.io.read.sources import (
    FieldIdentity,
    SourceFile,
    local_path,
    plain_name,
    with_access_of,
)
from laminar.io.read.tables.delta_statistics import Statistics, has_right_text_statistics
from laminar.io.read.tables.scan import pack_deleted
from laminar.io.schema_union import wider
from laminar.storage.cloud.clients import delta_options
from laminar.support.paths import is_uri


class DeltaVersion:
    """The latest version of the table in a folder or at a URI; see ``versions.TableVersion``."""

    def __init__(self, table: str) -> None:
        options = delta_options(table)
        self._name, self._options = table, options
        self._table: Any = deltalake.DeltaTable(**options)
        self.id, self.number = str(self._table.metadata().id), int(self._table.version())
        local = local_path(table)
        place = os.path.realpath(local) if local else options["table_uri"]
        self.identity: Hashable = self.id, place
        self.label = f"version {self.number}"
        self._latest = self._columns()

    def load(self, number: int) -> None:
        """Make the files those of another version."""
        self._renew_credentials()
        self._table.load_as_version(number)
        self.number = number

    def files(self) -> list[SourceFile]:
        if files := [file for _, file in self.timed_files()]:
            return files
        keys = tuple((name, None) for name in self._table.metadata().partition_columns)
        return [SourceFile(self._name, "parquet", 0, keys, self._latest[0], is_empty_table=True)]

    def grouped_files(self) -> list[SourceFile]:
        """See ``TableVersion``. The log was read whole."""
        return self.files()

    def timed_files(self, names: Collection[str] | None = None) -> Iterator[tuple[int, SourceFile]]:
        """All files, or those of these names, each with the time at which it was written."""
        self._renew_credentials()
        opened, table = self._table, self._name
        schema, fields = self._columns()
        metadata = opened.metadata()
        keys_now = metadata.partition_columns
        renamed = self._latest_names(schema, fields)
        if renamed and renamed.keys() >= set(keys_now):
            schema, fields = self._latest
            keys_now = [renamed[column] for column in keys_now]
        actions = pa.table(opened.get_add_actions(flatten=False))
        if not actions.num_rows:
            return
        statistics = Statistics(actions, {field.name: field.stored_names[0] for field in fields})
        strings = {field.name for field in schema if is_text(field.type) or is_bytes(field.type)}
        vectors, partitions = _deletion_vectors(opened), metadata.partition_columns
        struct: Any = actions["partition"].combine_chunks() if partitions else None
        texts = [
            pc.struct_field(struct, [column]).cast(pa.string()).to_pylist() for column in partitions
        ]
        root = unquote(opened.table_uri).rstrip("/")
        columns: Any = [
            actions[column].to_pylist() for column in ("path", "size_bytes", "modification_time")
        ]
        for row, (path, size, written, *values) in enumerate(zip(*columns, *texts, strict=True)):
            name = file_name(table, path)
            deleted = vectors.pop(file_name(root, path, is_plain=True), b"") if vectors else b""
            if names is None or name in names:
                keys = tuple(zip(keys_now, values, strict=True))
                is_trusted = has_right_text_statistics(path, written, metadata.created_time)
                known = partial(statistics.of, row, () if is_trusted else strings)
                file = SourceFile(
                    name, "parquet", size, keys, schema, fields, deleted, statistics=known
                )
                yield written, file
        if vectors:
            raise InputError(
                f"{table}: a deletion vector refers to the unknown file {min(vectors)}"
            )

    def _latest_names(self, schema: pa.Schema, fields: tuple[FieldIdentity, ...]) -> dict[str, str]:
        """The latest name of each column that the table still has.

        Empty if the schema was overwritten, so that the rows cannot have the latest columns.
        """
        latest, latest_fields = self._latest
        if not latest_fields:
            fits = not fields and all(_holds(latest, field) for field in schema)
            return {name: name for name in schema.names} if fits else {}
        stored = {field.name: field.stored_names[0] for field in fields}
        by_stored = {field.stored_names[0]: field.name for field in latest_fields}
        stored_names = {name: stored.get(name, name) for name in schema.names}
        return {name: by_stored[kept] for name, kept in stored_names.items() if kept in by_stored}

    def _renew_credentials(self) -> None:
        """``deltalake`` keeps the token that it was given, and a stream can outlast that."""
        if is_uri(self._name) and (options := delta_options(self._name)) != self._options:
            self._table = deltalake.DeltaTable(**options, version=self.number)
            self._options = options

    def _columns(self) -> tuple[pa.Schema, tuple[FieldIdentity, ...]]:
        schema, settings = self._table.schema(), self._table.metadata().configuration
        mode = settings.get("delta.columnMapping.mode", "none")
        fields = () if mode == "none" else _identities(json.loads(schema.to_json()), mode)
        return arrow_schema(schema), fields


def _holds(latest: pa.Schema, earlier: pa.Field[Any]) -> bool:
    """Whether the latest schema has a column that holds all values of an earlier one."""
    if earlier.name not in latest.names:
        return False
    kind = latest.field(earlier.name).type
    return bool(wider(kind, earlier.type) == kind)


def file_name(table: str, path: str, *, is_plain: bool = False) -> str:
    """The input name of a path in the log. If ``is_plain``, ``table`` is not percent-encoded."""
    path = unquote(path)
    if is_uri(path) or path.startswith(("file:", "/")):  # as in a shallow clone
        return plain_name(path) if is_plain else with_access_of(table, plain_name(path))
    return plain_name(f"{table}/{path}") if is_plain else below(table, path)


def _deletion_vectors(table: Any) -> dict[str, bytes]:
    if "deletionVectors" not in (table.protocol().reader_features or ()):
        return {}
    batches: Any = pa.RecordBatchReader.from_stream(table.deletion_vectors())
    vectors = {}
    for batch in batches:
        for uri, kept in zip(batch["filepath"], batch["selection_vector"], strict=True):
            deleted = ~kept.values.to_numpy(zero_copy_only=False)
            vectors[plain_name(unquote(uri.as_py()))] = pack_deleted(deleted)
    return vectors


def _identities(kind: Any, mode: str) -> tuple[FieldIdentity, ...]:
    """The children of a type in Delta's JSON schema."""
    if isinstance(kind, str):
        return ()
    if kind["type"] != "struct":
        items = (key for key in ("elementType", "keyType", "valueType") if key in kind)
        return tuple(FieldIdentity(key, None, (), _identities(kind[key], mode)) for key in items)
    identities = []
    for field in kind["fields"]:
        number = field["metadata"]["delta.columnMapping.id"] if mode == "id" else None
        stored_names = (field["metadata"]["delta.columnMapping.physicalName"],)
        children = _identities(field["type"], mode)
        identities.append(FieldIdentity(field["name"], number, stored_names, children))
    return tuple(identities)
