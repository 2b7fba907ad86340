"""The files of a Delta table as a replacement sees them, and the actions that remove them."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, Final
from urllib.parse import quote, unquote

import pyarrow as pa
from deltalake.transaction import RemoveAction

from laminar.errors import OutputError
from laminar.io.commit.delta.schema import partition_value
from laminar.io.commit.replacement import LiveFile, Partition
from laminar.io.dialects.delta import arrow_schema
from laminar.io.location import below
from laminar.io.read.parquet.footer import read_metadata
from laminar.io.read.sources import plain_name
from laminar.support.paths import is_uri

_UNESCAPED: Final = "!$&'()+,/:;=@"
"""The punctuation that ``deltalake`` leaves as it is in the path of an action."""

_RESPELLED: Final = (
    "deltalake would spell its path differently in the log, and its rows would stay: write to a "
    "folder, and replace from there with the engine that wrote this file"
)


def live_files(table: Any, folder: str) -> Iterator[LiveFile]:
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
        logged = {column: partition_value(text, schema.field(column).type) for column, text in keys}
        yield LiveFile(
            name,
            partition_of(keys),
            stored_rows - (deleted_rows or 0),
            deletion_vector=None if deleted_rows is None else vector,
            refusal="" if quote(path, safe=_UNESCAPED) == row["path"] else _RESPELLED,
            entry=(path, row["size_bytes"], logged),
        )


def partition_of(keys: Iterable[tuple[str, str | None]]) -> Partition:
    """The partition with these folder values. An empty string is null in Delta."""
    return frozenset((name, text or None) for name, text in keys)


def removal_arguments(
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
