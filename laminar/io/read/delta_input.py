"""The files that count in a Delta table: its folder also has those with rows that were deleted."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote

import pyarrow as pa

from laminar.errors import ConfigError, InputError
from laminar.io.commit.tables import reason
from laminar.io.location import below, is_uri
from laminar.io.read.sources import SourceFile


def delta_files(table: str) -> Iterator[SourceFile]:
    """The files of the newest version of the table in a folder, or at a URI.

    Raises :class:`~laminar.errors.InputError` for a table whose files are not its rows.
    """
    try:
        import deltalake

        from laminar.io.commit.delta_table import reached
    except ImportError as error:
        raise ConfigError(
            f"Delta tables are an extra (pip install 'laminar-fabric[delta]'): {error}"
        ) from error
    try:
        opened: Any = deltalake.DeltaTable(**reached(table))
        schema = pa.schema(opened.schema().to_arrow())
        files = pa.table(opened.get_add_actions(flatten=True))
    except (deltalake.exceptions.DeltaError, OSError, ValueError) as error:
        raise InputError(f"{table}: not readable as a Delta table: {reason(error)}") from error
    mapping = opened.metadata().configuration.get("delta.columnMapping.mode", "none")
    vectors = [name for name in files.schema.names if name.startswith("deletion_vector")]
    deleted = any(files[name].null_count < len(files) for name in vectors)
    if deleted or mapping != "none":
        why = "has rows marked as deleted" if deleted else "has columns of other names in its files"
        raise InputError(
            f"{table} is a Delta table that {why}: use laminar.run_shuffle(DeltaTable(…).scan(), …)"
        )
    folders = opened.metadata().partition_columns
    texts: Any = [files[f"partition.{name}"].cast(pa.string()) for name in folders]
    rows: Any = files.select(["path", "size_bytes"]).to_pylist()
    for row, *values in zip(rows, *texts, strict=True):
        path = row["path"]
        yield SourceFile(
            path if is_uri(path) else below(table, unquote(path)),
            "parquet",
            row["size_bytes"],
            keys=tuple((name, value.as_py()) for name, value in zip(folders, values, strict=True)),
            schema=schema,
        )
