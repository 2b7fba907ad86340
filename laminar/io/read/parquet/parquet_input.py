"""A Parquet file with the types and values that its writer meant, where Arrow's defaults differ."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from copy import copy
from functools import cached_property, lru_cache, partial
from itertools import accumulate, islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from laminar.errors import ColumnTypeError, InputError
from laminar.io.dialects import categories, int96, logical_types, spark
from laminar.io.dialects.pandas import range_index
from laminar.io.nested import is_text, leaf_arrays, leaf_count, leaves, walk
from laminar.io.read.parquet.batch_sizes import BatchSizes, sized_batches
from laminar.io.read.parquet.decoding import direct_schema, short_decimals, with_stored_schema
from laminar.io.read.parquet.footer import chunks_of, groups_of
from laminar.io.read.parquet.pages import peek_page
from laminar.io.schema import STORED_SCHEMA_KEY, unpack_schema
from laminar.support.option_names import spell_select

DIRECT_ROWS_MIN: Final = 4096
"""Casting fewer rows is cheaper than parsing the footer again."""

INSPECTED_ROWS: Final = 16_384
"""The batch size for columns whose type depends on their values."""


class ParquetInput:
    """One open file. Not thread-safe."""

    def __init__(self, name: str, raw: pa.NativeFile, metadata: Any = None, **options: Any) -> None:
        """Read from ``raw``; ``options`` are those of ``pyarrow.parquet.ParquetFile``."""
        self._name = name
        self._raw = raw
        self._encoded = frozenset(options.get("read_dictionary") or ())
        self._open = partial(pq.ParquetFile, raw, page_checksum_verification=True, **options)
        self._file = self._open(metadata=metadata, coerce_int96_timestamp_unit="us")
        self.metadata: Any = self._file.metadata
        entries = dict(self.metadata.metadata or {})
        self._stored_schema = entries.pop(STORED_SCHEMA_KEY, b"").decode()
        schema = self._file.schema_arrow
        self.schema_arrow = schema.with_metadata({**(schema.metadata or {}), **entries})
        self._int96 = int96.leaf_numbers(self.metadata)
        self._calendars = spark.calendars(self.schema_arrow, self._int96)
        is_spark = spark.SCHEMA in entries and self.metadata.created_by.startswith("parquet-mr")
        self.precise_columns = [] if is_spark else int96.columns_with(schema, self._int96)
        """The columns that may have nanoseconds."""
        index = range_index(self.schema_arrow)
        self._index = index if index and len(index.values) == self.metadata.num_rows else None

    @property
    def is_standard(self) -> bool:
        """Whether the file has nothing on which readers differ, like INT96 or a legacy calendar."""
        entries = self.schema_arrow.metadata or {}
        is_julian = any(self._calendars.values()) or spark.JULIAN in entries
        stored = (self.metadata.metadata or {}).get(STORED_SCHEMA_KEY)
        is_odd = stored and _has_odd_dictionaries(stored)
        return not (self._int96 or is_julian or self._index or is_odd)

    def decode_directly(self, decimal_columns: Collection[str]) -> None:
        """Decode views as plain strings and ``decimal_columns`` in 64 bits, which saves a cast."""
        if not decimal_columns and self.metadata.num_rows < DIRECT_ROWS_MIN:
            return
        narrow = short_decimals(self.schema_arrow, self.metadata).intersection(decimal_columns)
        wanted = direct_schema(self.schema_arrow, narrow)
        if wanted != self.schema_arrow:
            footer = with_stored_schema(self._raw, wanted)
            file = self._open(metadata=footer, coerce_int96_timestamp_unit="us")
            if file.schema_arrow == wanted:
                self._file = file

    def close(self) -> None:
        """Close the underlying file."""
        self._file.close(force=True)

    def schema(self, wanted: Collection[str], *, sample: bool) -> pa.Schema:
        """The logical schema. The INT96 columns ``wanted`` are read, or only a ``sample``."""
        schema = self.schema_arrow
        for name in self.precise_columns:
            if name in wanted and self._has_nanoseconds(name, 1 if sample else None):
                position = schema.names.index(name)
                schema = schema.set(position, self._nanos.schema_arrow.field(position))
        if self._int96:
            stored = unpack_schema(self._stored_schema) if self._stored_schema else None
            schema = int96.as_instants(schema, self._int96, stored)
        schema = logical_types.annotated(schema, self.metadata)
        schema = spark.with_calendar(schema, julian=set(self._calendars.values()) == {True})
        return self._index.in_schema(schema) if self._index else schema

    def legacy_schema(self) -> pa.Schema:
        """The schema that release 0.1 inferred."""
        return self._nanos.schema_arrow

    def categories(self, wanted: Collection[str]) -> categories.Categories:
        """Read the dictionaries of the columns ``wanted`` whose type depends on them."""
        names = [name for name in categories.open_columns(self.schema_arrow) if name in wanted]
        return categories.collect(self._scan(self._file, names) if names else ())

    def batches(
        self, group: int, sizes: BatchSizes | None, columns: Sequence[str] | None, target: pa.Schema
    ) -> Iterator[pa.RecordBatch]:
        """One row group in batches of ``sizes`` or whole, for a checked cast to ``target``."""
        names = self.schema_arrow.names if columns is None else columns
        used = set(target.names).intersection(names)
        precise = [name for name in self.precise_columns if name in used]
        nanos = None
        is_rebased = any(self._calendars.values()) and not spark.is_julian(target.metadata or {})
        for batch in self._decoded(group, sizes, columns):
            if is_rebased:
                self._check_calendar(batch, used)
            if precise:
                nanos = nanos or _read(self._nanos, group, len(batch), precise)
                self._nanos.reader.set_batch_size(len(batch))
            yield batch if nanos is None else self._exact(batch, next(nanos), precise, target)

    def indexed(self, batches: Iterator[pa.RecordBatch], group: int) -> Iterator[pa.RecordBatch]:
        """The ``batches`` of a row group with pandas' named range index, if the file has one."""
        if self._index is None:
            return batches
        return self._index.in_batches(batches, self._first_rows[group])

    @cached_property
    def _first_rows(self) -> list[int]:
        return list(accumulate((group.num_rows for group in groups_of(self.metadata)), initial=0))

    @cached_property
    def _nanos(self) -> pq.ParquetFile:
        return self._open(metadata=self.metadata, coerce_int96_timestamp_unit="ns")

    def _decoded(
        self, group: int, sizes: BatchSizes | None, columns: Any
    ) -> Iterator[pa.RecordBatch]:
        batches = sized_batches(self._file, group, columns, copy(sizes))
        first = next(batches, None)
        if first is not None and self._has_shifted_indices(group, first):
            options: Any = {"read_dictionary": None, "coerce_int96_timestamp_unit": "us"}
            file = self._open(metadata=self.metadata, **options)
            batches = sized_batches(file, group, columns, sizes)
        elif first is not None:
            yield first
        del first
        yield from batches

    def _has_shifted_indices(self, group: int, first: pa.RecordBatch) -> bool:
        """Arrow removes duplicates from a dictionary page, but does not adjust the indices.

        DuckDB writes such pages: every unused value of an ENUM is an empty string. Page headers
        are read only where necessary, since each is a request to object storage.
        """
        writer = self.metadata.created_by
        if writer.startswith(("parquet-cpp", "parquet-mr")):
            return False
        sizes = {}
        for name in self._encoded.intersection(first.schema.names):
            values = getattr(first[name], "dictionary", None)
            if values is None:
                continue
            if not (writer.startswith("DuckDB") and pc.min(pc.binary_length(values)).as_py()):
                sizes[name] = len(values)
        if not sizes:
            return False
        for chunk in chunks_of(self.metadata.row_group(group)):
            if chunk.path_in_schema in sizes and chunk.has_dictionary_page:
                header = peek_page(self._raw, chunk.dictionary_page_offset)
                if header.values != sizes[chunk.path_in_schema]:
                    return True
        return False

    def _scan(self, file: pq.ParquetFile, names: Sequence[str]) -> Iterator[pa.RecordBatch]:
        for group in range(self.metadata.num_row_groups):
            yield from _read(file, group, INSPECTED_ROWS, names)

    def _has_nanoseconds(self, name: str, batches: int | None) -> bool:
        pairs = zip(self._scan(self._file, [name]), self._scan(self._nanos, [name]), strict=True)
        return any(int96.has_nanoseconds(a[name], b[name]) for a, b in islice(pairs, batches))

    def _exact(
        self, batch: pa.RecordBatch, nanos: pa.RecordBatch, names: Sequence[str], target: pa.Schema
    ) -> pa.RecordBatch:
        for name in names:
            if not int96.has_nanoseconds(batch[name], nanos[name]):
                continue
            problem = f"{self._name}: INT96 column {name!r} has nanoseconds"
            try:
                batch[name].cast(nanos[name].type)
            except pa.ArrowInvalid as error:
                raise InputError(
                    f"{problem} and values outside the years 1677 to 2262; no 64-bit timestamp "
                    f"holds both: round it to microseconds, or omit it with {spell_select()}"
                ) from error
            field = target.field(name)
            if all(getattr(leaf.type, "unit", None) != "ns" for leaf in leaves([field])):
                raise ColumnTypeError(f"{problem}, which {field.type} cannot hold")
            batch = batch.set_column(batch.schema.names.index(name), name, nanos[name])
        return batch

    def _check_calendar(self, batch: pa.RecordBatch, used: Collection[str]) -> None:
        first = 0
        for field in self.schema_arrow:
            arrays = leaf_arrays([batch[field.name]] if field.name in used else [])
            for number, array in enumerate(arrays, first):
                if self._calendars.get(number) and spark.predates_gregorian(array):
                    raise InputError(
                        f"{self._name}: column {field.name!r} has values before 1900 in Spark's "
                        "legacy calendar, which the output of this job cannot keep: "
                        "rewrite the file in Spark with the rebase modes set to CORRECTED"
                    )
            first += leaf_count([field])


def _read(file: Any, group: int, rows: int, columns: Any) -> Iterator[pa.RecordBatch]:
    yield from file.iter_batches(rows, row_groups=[group], columns=columns, use_threads=False)


@lru_cache(maxsize=8)
def _has_odd_dictionaries(stored_schema: bytes) -> bool:
    """Arrow decodes a dictionary of booleans or decimals, but DataFusion tries to keep it."""
    schema = unpack_schema(f"{stored_schema.decode()}==")  # Arrow does not require the padding
    types = (field.type for _, field in walk(schema))
    values = (kind.value_type for kind in types if pa.types.is_dictionary(kind))
    return not all(is_text(kind) or pa.types.is_integer(kind) for kind in values)
