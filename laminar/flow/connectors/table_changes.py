"""The rows of files that were written for an earlier schema or partitioning of their table."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.io import hive
from laminar.io.conversion.cast import cast
from laminar.io.conversion.exact import is_parsed, may_fit, text_as
from laminar.io.memory_budget import BATCH_BYTES_MAX
from laminar.io.nested import is_text, storage
from laminar.io.read.parquet.batch_sizes import file_batches


def rows_of(raw: Any, name: str, *, with_folders: bool) -> Iterator[pa.RecordBatch]:
    """The rows of an open file, with the columns of the partition folders in its ``name``."""
    file = pq.ParquetFile(raw)
    kinds = hive.recorded_types(file.schema_arrow)
    folders = hive.keys_of(name) if with_folders else ()
    for batch in file_batches(raw, file, None, BATCH_BYTES_MAX):
        columns = dict(zip(batch.schema.names, batch.columns, strict=True))
        for key, value in folders:
            columns[key] = hive.column(value, kinds.get(key, pa.string()), len(batch))
        yield pa.record_batch(columns)


def in_types(batch: pa.RecordBatch, table: pa.Schema, derived: Collection[str]) -> pa.RecordBatch:
    """The columns that ``table`` has, as its types. Raises ``pyarrow.ArrowException``."""
    names = [name for name in batch.schema.names if name in table.names and name not in derived]
    columns = {name: _converted(batch[name], table.field(name).type) for name in names}
    return pa.record_batch(columns)


def _converted(column: Any, kind: Any) -> Any:
    if pa.types.is_nested(storage(kind)):
        return column  # the sink matches its fields by name
    if is_text(storage(column.type)) and is_parsed(kind):
        return text_as(column.cast(pa.string()), kind)
    converted = cast(column, kind)
    is_exact = is_text(kind) or pa.types.is_null(column.type) or may_fit(column.type, kind)
    if not (is_exact or column.type == kind or cast(converted, column.type).equals(column)):
        raise pa.ArrowInvalid(f"{column.type} values would change as {kind}")
    return converted
