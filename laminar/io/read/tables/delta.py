"""The data files of a Delta table, with deletion vectors and column mapping, from ``deltalake``."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote

import deltalake
import pyarrow as pa

from laminar.errors import InputError
from laminar.io.dialects.delta import arrow_schema
from laminar.io.location import below, is_uri
from laminar.io.read.sources import FieldIdentity, SourceFile, plain_name, with_access_of
from laminar.io.read.tables.scan import pack_deleted
from laminar.storage.cloud.clients import delta_options


def delta_files(table: str) -> Iterator[SourceFile]:
    """The files of the latest version of the table in a folder or at a URI."""
    options = delta_options(table) if is_uri(table) else {"table_uri": os.path.abspath(table)}
    opened: Any = deltalake.DeltaTable(**options)
    schema = arrow_schema(opened.schema())
    mode = opened.metadata().configuration.get("delta.columnMapping.mode", "none")
    fields = () if mode == "none" else _identities(json.loads(opened.schema().to_json()), mode)
    actions = pa.table(opened.get_add_actions(flatten=True))
    if not actions.num_rows:
        return
    vectors = _deletion_vectors(opened)
    partitions = opened.metadata().partition_columns
    texts = [actions[f"partition.{it}"].cast(pa.string()) for it in partitions]
    root = unquote(opened.table_uri).rstrip("/")
    rows: Any = actions.select(["path", "size_bytes"]).to_pylist()
    for row, *values in zip(rows, *texts, strict=True):
        path = unquote(row["path"])
        absolute = is_uri(path) or path.startswith(("file:", "/"))  # as in a shallow clone
        yield SourceFile(
            with_access_of(table, plain_name(path)) if absolute else below(table, path),
            "parquet",
            row["size_bytes"],
            keys=tuple((name, it.as_py()) for name, it in zip(partitions, values, strict=True)),
            schema=schema,
            fields=fields,
            deleted=vectors.pop(plain_name(path if absolute else f"{root}/{path}"), b""),
        )
    if vectors:
        raise InputError(f"{table}: a deletion vector refers to the unknown file {min(vectors)}")


def _deletion_vectors(table: Any) -> dict[str, bytes]:
    if "deletionVectors" not in (table.protocol().reader_features or ()):
        return {}
    batches: Any = pa.RecordBatchReader.from_stream(table.deletion_vectors())
    return {
        plain_name(unquote(uri.as_py())): pack_deleted(~kept.values.to_numpy(zero_copy_only=False))
        for batch in batches
        for uri, kept in zip(batch["filepath"], batch["selection_vector"], strict=True)
    }


def _identities(kind: Any, mode: str) -> tuple[FieldIdentity, ...]:
    """The children of a type in Delta's JSON schema."""
    if isinstance(kind, str):
        return ()
    if kind["type"] != "struct":
        items = (key for key in ("elementType", "keyType", "valueType") if key in kind)
        return tuple(FieldIdentity(key, None, (), _identities(kind[key], mode)) for key in items)
    return tuple(
        FieldIdentity(
            field["name"],
            field["metadata"]["delta.columnMapping.id"] if mode == "id" else None,
            (field["metadata"]["delta.columnMapping.physicalName"],),
            _identities(field["type"], mode),
        )
        for field in kind["fields"]
    )
