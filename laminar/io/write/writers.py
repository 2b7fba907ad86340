"""Parquet and Arrow writers for one partition's file, a row group at a time."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from itertools import takewhile
from pathlib import Path
from threading import Lock
from typing import Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.arrow.buffer.table_spill import TableSpill
from laminar.arrow.codec import empty_batch, encoded_columns
from laminar.arrow.row_sizes import bounded_slices
from laminar.arrow.unifying import combine_chunks, unify_dictionaries
from laminar.errors import OutputError
from laminar.io.allocators import release_freed_memory
from laminar.io.dialects.logical_types import is_ordered, name_of
from laminar.io.dialects.metadata import for_file
from laminar.io.memory_budget import out_of_memory
from laminar.io.nested import FieldPath, children, leaf_count, leaves, map_child_arrays, walk
from laminar.io.output_options import OutputFormat
from laminar.io.read.sources import reason
from laminar.io.schema import changed_fields, conform, conform_in_slices, physical_schema
from laminar.io.sort_key import SortKey
from laminar.io.write import long_values
from laminar.io.write.dictionary_choice import is_whole
from laminar.io.write.parquet_writer import ParquetWriter, WriterSetup, column_paths
from laminar.io.write.part_files import PartFile
from laminar.support.option_names import spell

INT64_DIGITS: Final = 18
"""Decimals of up to this precision fit in 64 bits."""

FOOTER_BYTES_PER_COLUMN: Final = 1024
"""The metadata that a writer keeps per column chunk until its file is closed."""

BUFFER_BYTES_PER_COLUMN: Final = 64
BUFFER_BYTES_MAX: Final = 64 << 10
"""Arrow writes each page and each header by itself, and those of a wide table are small. A worker
may have thousands of open files, so a buffer is a fraction of the file's metadata."""

COLUMN_CHUNK_BYTES_MIN: Final = 32 << 10
"""With smaller column chunks, a row group's overhead in time and space exceeds its data."""

RECORD_BATCH_BYTES_MAX: Final = 32 << 20
"""A batch of an Arrow file is cast and compressed whole, and later read whole."""


@dataclass(slots=True)
class WriterBudget:
    """The memory budget shared by all open Parquet files of a worker."""

    footers_bytes: int
    """The remaining budget for row group metadata."""
    row_group_bytes: int
    """The target size of row groups built from spilled rows, and one thread's memory."""
    pages_bytes: int = 0
    """The remaining budget for large pages that open files retain; see :mod:`.long_values`."""
    long_value_lock: Lock = dataclasses.field(default_factory=Lock)
    """Held while a value is encoded that is too long for one thread's memory."""

    def admits(self, rows: pa.Table, column_chunks: int, pages_bytes: int = 0) -> bool:
        """Whether to write ``rows`` as a row group now; charges its metadata to the budget.

        A struct has one of the ``column_chunks`` for each field. ``pages_bytes`` is by how much the
        memory that the file retains would grow.
        """
        least = COLUMN_CHUNK_BYTES_MIN  # counting rows is cheaper than adding up many slices
        if len(rows) < least and rows.get_total_buffer_size() < least * column_chunks:
            return False
        if pages_bytes > max(0, self.pages_bytes):
            return False
        self.pages_bytes -= pages_bytes
        self.footers_bytes -= FOOTER_BYTES_PER_COLUMN * column_chunks
        return self.footers_bytes >= 0


@dataclass(frozen=True)
class Encoding:
    """How partitions are written; the same for all files of a job."""

    logical: pa.Schema
    physical: pa.Schema
    output_format: OutputFormat
    codec: str
    dictionaries: tuple[str, ...] | None = None
    """Columns that get a Parquet dictionary; None before the first rows were seen."""
    order: tuple[SortKey, ...] = ()
    """The sort order of the written rows."""
    for_table: bool = False
    """Write statistics and NaN counts for all columns; a table copies them into its log."""
    is_mixed: bool = True
    """Whether the rows come straight from a shuffle; see :func:`_with_statistics`."""

    @cached_property
    def column_chunks(self) -> int:
        """The number of column chunks in a row group."""
        return leaf_count(self.physical)

    @cached_property
    def parquet_setup(self) -> WriterSetup:
        """The options of the Parquet writer, which leave names, types and ids as they are."""
        columns = column_paths(self.physical)
        categories = [path for path, leaf in columns if pa.types.is_dictionary(leaf.type)]
        return WriterSetup(
            self.logical,
            self.physical,
            for_table=self.for_table,
            compression=self.codec,
            use_dictionary=[*(self.dictionaries or ()), *categories],
            column_encoding=dict.fromkeys(_with_differences(self), "DELTA_BINARY_PACKED"),
            write_statistics=_with_statistics(self),
            store_decimal_as_integer=True,
            use_compliant_nested_type=False,
            sorting_columns=_sorting_columns(self),
            write_page_index=bool(self.order),  # for readers to skip pages, too
        )


PartitionFile: TypeAlias = "ParquetFile | ArrowFile"
"""One output file. Not thread-safe, but may be used from one thread after another.

It takes rows in the physical schema. All methods raise :class:`~laminar.errors.OutputError`.
"""


def open_partition(
    file: PartFile, encoding: Encoding, budget: WriterBudget, scratch: Path | None = None
) -> PartitionFile:
    """Create the file of a partition. Nothing is written before the first row group.

    Rows that are too few for a row group are spilled to the folder ``scratch``.
    """
    if encoding.output_format == "arrow":
        return ArrowFile(file, encoding)
    return ParquetFile(file, encoding, budget, scratch)


@contextmanager
def write_errors(file: object) -> Iterator[None]:
    """Raise the errors of Arrow and of the system as a one-line ``OutputError`` about ``file``."""
    try:
        yield
    except (pa.ArrowException, OSError) as error:
        cause = reason(error)
        if isinstance(error, MemoryError):
            cause = out_of_memory(cause)
        raise OutputError(f"cannot write {file}: {cause}") from error


class ParquetFile:
    """A Parquet file.

    Rows are written as a row group immediately if they are large enough and :class:`WriterBudget`
    admits them. Otherwise they and all later rows are spilled, and written as large row groups on
    close.
    """

    def __init__(
        self, file: PartFile, encoding: Encoding, budget: WriterBudget, scratch: Path | None
    ) -> None:
        self._file = file
        self._scratch = scratch
        self._sink: Any = None
        self._buffered: Any = None
        self._encoding = encoding
        self._budget = budget
        self._writer: ParquetWriter | None = None
        self._spill: TableSpill | None = None
        self._retained_bytes = 0

    def write(self, rows: pa.Table, *, last: bool = False) -> None:
        """Append ``rows``; ``last`` means that no more follow."""
        with write_errors(self._file):
            if self._spill is None and (last or self._is_admitted(rows)):
                self._append(rows)
            elif rows.num_rows:
                self._spill = self._spill or TableSpill(self._scratch)
                self._spill.append(iter(rows.to_batches()))

    @property
    def size_bytes(self) -> int:
        """The size of all finished row groups."""
        return 0 if self._sink is None else int(self._sink.tell())

    def _is_admitted(self, rows: pa.Table) -> bool:
        retained = long_values.retained_bytes(rows)
        growth = retained - self._retained_bytes
        if admitted := self._budget.admits(rows, self._encoding.column_chunks, growth):
            self._retained_bytes = retained
        return admitted

    def _append(self, rows: pa.Table) -> None:
        writer = self._writer or self._open()
        if long_values.exceeds(rows, self._budget.row_group_bytes):
            with self._budget.long_value_lock:
                writer.write(unified(rows))
                release_freed_memory()
        else:
            writer.write(unified(rows))
        self._buffered.flush()
        self._file.appended(self._sink)

    def _append_spilled(self, spill: TableSpill) -> None:
        mapped, tables = spill.read()
        spill.close()
        held: list[pa.Table] = []
        for table in tables:
            held.append(table)
            held_bytes = sum(rows.get_total_buffer_size() for rows in held)
            if held_bytes >= self._budget.row_group_bytes:
                self._append(pa.concat_tables(held))
                held = []
                mapped.release()
        if held:
            self._append(pa.concat_tables(held))

    def prefetch(self) -> None:
        """Start to load the spilled rows that :meth:`close` needs. Thread-safe."""
        if self._spill is not None:
            self._spill.prefetch()

    def close(self) -> int:
        """Write the spilled rows and the footer, and finish the file; returns its size in bytes."""
        with write_errors(self._file):
            if self._spill is not None:
                self._append_spilled(self._spill)
            (self._writer or self._open()).close()
            self._writer = None  # frees its row group metadata
            self._buffered.close()
            return self._file.finish()

    def _open(self) -> ParquetWriter:
        self._sink = self._file.open()
        buffer_bytes = min(BUFFER_BYTES_MAX, BUFFER_BYTES_PER_COLUMN * self._encoding.column_chunks)
        self._buffered = pa.BufferedOutputStream(self._sink, max(1, buffer_bytes))
        self._writer = ParquetWriter(self._buffered, self._encoding.parquet_setup)
        return self._writer


def _sorting_columns(encoding: Encoding) -> list[pq.SortingColumn] | None:
    """The sort order, in terms of Parquet's leaf columns."""
    first: dict[str, int] = {}
    position = 0
    for field in encoding.physical:
        first[field.name] = position
        position += leaf_count([field])
    by_value = takewhile(lambda key: not key.categories, encoding.order)
    columns = [
        pq.SortingColumn(first[key.column], key.descending, key.nulls_first) for key in by_value
    ]
    return columns or None


def _with_differences(encoding: Encoding) -> list[str]:
    """The columns to delta-encode: flat, stored as integers, and without a dictionary.

    The writer selects columns by name, so a name must be unique and not look like a nested path.
    ``BYTE_STREAM_SPLIT`` is faster to encode, but makes integers up to three times as large.
    """
    times = Counter(encoding.physical.names)
    dictionaries = set(encoding.dictionaries or ())
    return [
        field.name
        for field in encoding.physical
        if field.name not in dictionaries
        and times[field.name] == 1
        and "." not in field.name
        and (is_whole(field.type) or _is_short(field.type))
    ]


def _is_short(kind: Any) -> bool:
    return pa.types.is_decimal(kind) and kind.precision <= INT64_DIGITS


def _with_statistics(encoding: Encoding) -> list[str]:
    """The columns that get statistics: all except low-cardinality text.

    After a repartition every row group has all values of such a column, so its minimum and maximum
    prune nothing, and computing them takes as long as writing the column.
    """
    if encoding.for_table:
        return [path for path, leaf in column_paths(encoding.logical) if is_ordered(leaf)]
    names = []
    for field, held in zip(encoding.logical, encoding.physical, strict=True):
        is_low_cardinality = field.type != held.type and pa.types.is_dictionary(held.type)
        if is_ordered(field) and not (is_low_cardinality and encoding.is_mixed):
            names.append(held.name)
    return names


class ArrowFile:
    """An Arrow IPC file (random access format), in the logical schema."""

    def __init__(self, file: PartFile, encoding: Encoding) -> None:
        self._file = file
        self._encoding = encoding
        self._sink: Any = None
        self._writer: pa.RecordBatchFileWriter | None = None
        self._dictionaries: dict[FieldPath, Any] = {}

    def write(self, rows: pa.Table, *, last: bool = False) -> None:
        """Append ``rows`` as one record batch, or as several if they are large when decoded."""
        with write_errors(self._file):
            writer, logical = self._writer or self._open(), self._encoding.logical
            for batch in combine_chunks(unified(rows)).to_batches():
                extended = self._extend_dictionaries(batch)
                for held in bounded_slices(extended, RECORD_BATCH_BYTES_MAX):
                    for part in conform_in_slices(held, logical, RECORD_BATCH_BYTES_MAX):
                        writer.write_batch(part)
            self._file.appended(self._sink)

    def prefetch(self) -> None:
        """Nothing is spilled."""

    def close(self) -> int:
        """Write the footer and finish the file; returns its size in bytes."""
        with write_errors(self._file):
            (self._writer or self._open()).close()
            self._sink.close()
            return self._file.finish()

    @property
    def size_bytes(self) -> int:
        """The size of all record batches written."""
        return 0 if self._sink is None else int(self._sink.tell())

    def _open(self) -> pa.RecordBatchFileWriter:
        self._sink = self._file.open()
        self._writer = arrow_writer(self._sink, self._encoding.logical, self._encoding.codec)
        return self._writer

    def _extend_dictionaries(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Make every dictionary an extension of the one before it.

        An Arrow file may add to a dictionary (a delta), but never replace it.
        """
        for i, field in enumerate(self._encoding.logical):
            if any(pa.types.is_dictionary(leaf.type) for leaf in leaves([field])):
                column = self._extended((str(i),), batch.column(i))
                batch = batch.set_column(i, batch.schema.field(i), column)
        return batch

    def _extended(self, path: FieldPath, array: Any) -> Any:
        if children(array.type):
            return map_child_arrays(
                array, array.type, lambda child, field: self._extended((*path, field.name), child)
            )
        if not pa.types.is_dictionary(array.type):
            return array
        before = self._dictionaries.get(path)
        if before is not None:
            none = pa.DictionaryArray.from_arrays(pa.nulls(0, array.type.index_type), before)
            both = pa.table({"": pa.chunked_array([none.cast(array.type), array])})
            merged = unify_dictionaries(both)[0]
            array = merged.chunk(merged.num_chunks - 1)
        self._dictionaries[path] = array.dictionary
        return array


def arrow_writer(sink: Any, schema: pa.Schema, codec: str) -> pa.RecordBatchFileWriter:
    """A writer of the random access format that allows dictionaries to grow."""
    compression: Any = None if codec == "none" else codec
    options = pa.ipc.IpcWriteOptions(compression=compression, emit_dictionary_deltas=True)
    return pa.ipc.new_file(sink, for_file(schema), options=options)


def unified(rows: pa.Table) -> pa.Table:
    """One dictionary per dictionary column, so that a row group has one."""
    if all(rows.column(index).num_chunks == 1 for index in encoded_columns(rows.schema)):
        return rows
    return unify_dictionaries(rows)


def check_writable(
    logical: pa.Schema, dictionaries: Collection[str], output_format: OutputFormat, codec: str
) -> tuple[str, ...]:
    """Check that a schema can be written.

    Returns a note for every field that the format cannot keep exactly. Raises
    :class:`~laminar.errors.OutputError` for a codec or a type that cannot be written at all.
    """
    is_available: Any = pa.Codec.is_available
    if codec != "none" and not is_available(codec):
        raise OutputError(
            f"this pyarrow was built without {codec}: choose another {spell('--compression')}"
        )
    written = written_schema(logical, dictionaries, output_format, codec)
    changes = dict(changed_fields(logical, written))
    for path, field in walk(logical if output_format == "arrow" else ()):
        if name := name_of(field):
            changes[path[0]] = f"{name} becomes its storage type"
    return tuple(
        f"column {name!r}: {change} in {output_format}" for name, change in changes.items()
    )


def written_schema(
    logical: pa.Schema, dictionaries: Collection[str], output_format: OutputFormat, codec: str
) -> pa.Schema:
    """Write an empty file to memory and read its schema back. Raises ``OutputError``."""
    physical = physical_schema(logical, dictionaries)
    sink = pa.BufferOutputStream()
    try:
        if output_format == "parquet":
            ParquetWriter(sink, Encoding(logical, physical, "parquet", codec).parquet_setup).close()
            return pq.read_schema(pa.BufferReader(sink.getvalue()))
        with arrow_writer(sink, logical, codec) as writer:
            writer.write_batch(conform(empty_batch(physical), logical))
        return pa.ipc.open_file(sink.getvalue()).schema
    except (pa.ArrowException, OSError) as error:
        raise OutputError(
            f"cannot write this schema as {output_format}: {reason(error)}"
        ) from error
