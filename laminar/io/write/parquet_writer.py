"""Arrow's Parquet writer, with a footer that describes the logical schema."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from laminar.io.dialects import categories, logical_types
from laminar.io.dialects.metadata import LENGTH_MAX, NAN_COUNTS, for_file
from laminar.io.nested import (
    Field,
    children,
    is_list,
    leaf_arrays,
    leaves,
    map_fields,
    storage,
    tag,
)
from laminar.io.schema import stored_metadata
from laminar.io.write.long_values import in_pages


class WriterSetup:
    """What all files of one schema share: deriving it costs as much as writing a small file."""

    def __init__(
        self, logical: pa.Schema, physical: pa.Schema, for_table: bool, **options: Any
    ) -> None:
        """``options`` are those of ``pyarrow.parquet.ParquetWriter``."""
        self.logical = for_file(logical)
        self.metadata = stored_metadata(self.logical)
        self.table_columns = list(leaves(logical)) if for_table else []
        self.has_open_categories = bool(categories.open_columns(logical))
        self.is_annotated = any(map(logical_types.name_of, leaves(logical)))
        self.open: Any = partial(pq.ParquetWriter, schema=physical, store_schema=False, **options)


class ParquetWriter:
    """Writes rows of a physical schema to ``sink``, which the caller closes."""

    def __init__(self, sink: Any, setup: WriterSetup) -> None:
        self._sink = sink
        self._setup = setup
        self._has_overflowed = False
        self._nans: Counter[int] = Counter()
        self._relay: Any = _Relay(sink) if setup.is_annotated else None
        self._writer = setup.open(self._relay or sink)

    def write(self, rows: pa.Table) -> None:
        """Append one row group."""
        self._writer.write_table(in_pages(rows), row_group_size=max(1, rows.num_rows))
        if self._setup.has_open_categories:
            for batch in rows.to_batches():
                fields, arrays = leaves(self._setup.logical), leaf_arrays(batch.columns)
                self._has_overflowed |= any(map(categories.overflows, fields, arrays))
        if self._setup.table_columns:
            for batch in rows.to_batches():
                for number, array in enumerate(leaf_arrays(batch.columns)):
                    if pa.types.is_floating(array.type):
                        self._nans[number] += pc.is_nan(array).true_count
                    check_length(self._setup.table_columns[number], array)

    def close(self) -> None:
        """Write the footer."""
        metadata: Any = dict(self._setup.metadata)
        if self._has_overflowed:  # the categories of several batches need wider indices
            wide = map_fields(self._setup.logical, lambda _, field: categories.widened(field))
            metadata = stored_metadata(wide)
        if self._nans:
            metadata[NAN_COUNTS] = json.dumps(self._nans)
        self._writer.add_key_value_metadata(metadata)
        if self._relay is None:
            self._writer.close()
            return
        tail = self._relay.sink = pa.BufferOutputStream()
        self._writer.close()
        self._sink.write(logical_types.restored(tail.getvalue().to_pybytes(), self._setup.logical))


def check_length(field: Field, array: Any) -> None:
    """Raise ``pyarrow.ArrowInvalid`` if a value is longer than the table's column allows."""
    if limit := tag(field, LENGTH_MAX):
        longest = pc.max(pc.utf8_length(array.cast(pa.large_string()))).as_py() or 0
        if longest > int(limit):
            raise pa.ArrowInvalid(
                f"column {field.name!r} has a value of {longest:,} characters, but the table "
                f"allows {int(limit):,}"
            )


class _Relay:
    """A file whose destination can be switched, to capture the footer."""

    closed = False

    def __init__(self, sink: Any) -> None:
        self.sink = sink

    def write(self, data: bytes) -> None:
        self.sink.write(data)

    def close(self) -> None:
        """The destination is closed by its owner."""


def column_paths(fields: Iterable[Field]) -> Iterator[tuple[str, Field]]:
    """Each leaf with the dotted path by which the writer's options refer to it."""
    for field in fields:
        yield from _leaf_paths(field, field.name)


def _leaf_paths(field: Field, path: str) -> Iterator[tuple[str, Field]]:
    kind = storage(field.type)
    if not kind.num_fields:
        yield path, field
    for name, child in children(kind).items():
        if is_list(kind):
            yield from _leaf_paths(child, f"{path}.list.{child.name}")
        elif pa.types.is_map(kind):
            yield from _leaf_paths(child, f"{path}.key_value.{name}")
        else:
            yield from _leaf_paths(child, f"{path}.{name}")
