"""Writes the results of tasks, whose schema may be unknown until they have run."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from typing import Final

import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.batch.output.results import TaskFiles
from laminar.batch.planner.result_layout import result_layout
from laminar.batch.request.spec import JobSpec
from laminar.errors import FunctionError, JobError, OutputError
from laminar.io.hive import file_schema
from laminar.io.memory_budget import MIB, Budget
from laminar.io.naming import part_name
from laminar.io.nested import leaf_count
from laminar.io.read.plan import Layout
from laminar.io.schema import conform, physical_schema, selected, unpack_schema, without
from laminar.io.target import File
from laminar.io.write.derived import derive
from laminar.io.write.part_files import PartFiles
from laminar.io.write.partition_output import PartitionOutput, Written
from laminar.io.write.writers import (
    COLUMN_CHUNK_BYTES_MIN,
    SAMPLE_ROWS,
    Encoding,
    WriterBudget,
    dictionary_columns,
)

ROW_GROUP_BYTES_MAX: Final = 32 * MIB

OWN_ENCODING_ROWS: Final = 1 << 16
"""A result with so many rows chooses its own dictionary columns."""


class ResultWriter:
    """Streams each result into the files of its partition. Thread-safe."""

    def __init__(self, spec: JobSpec, files: PartFiles, budget: Budget) -> None:
        self._spec = spec
        self._files = files
        self._budget = budget
        self._group_bytes = min(ROW_GROUP_BYTES_MAX, budget.holding_bytes // 4)
        self._layouts: dict[tuple[str, ...], tuple[Layout, tuple[str, ...]]] = {}
        self._held_schemas = cache(_held_schemas)
        self._encodings: dict[str, tuple[int, Encoding]] = {}
        """By packed schema: the rows of the sample that chose the encoding, and that encoding."""

    def write(
        self, partition: int, run_id: str, batches: Iterator[pa.RecordBatch]
    ) -> Callable[[], TaskFiles]:
        """Write the batches of one partition; the result waits until its files are durable."""
        first = next((batch for batch in batches if batch.num_columns), None)
        if first is None:
            return TaskFiles
        spec, budget, columns = self._spec, self._budget, _columns(first.schema)
        if columns not in self._layouts:
            try:
                self._layouts[columns] = result_layout(spec, first)
            except JobError as error:
                if first.num_rows:
                    raise
                # Its types may be guesses. The note is shown if no other result is written.
                return partial(TaskFiles, notes=(f"an empty result was not written: {error}",))
        layout, notes = self._layouts[columns]
        groups = self._row_groups(partition, chain([first], batches), first.schema, layout)
        del first
        group: pa.Table | None = next(groups)
        encoding = self._encoding(layout, group)
        name = part_name(partition, run_id, spec.output_format)
        limits = WriterBudget(budget.footers_bytes, budget.holding_bytes, budget.holding_bytes)
        output = PartitionOutput(self._files, name, encoding, limits, spec.writing)
        while group:
            if spec.writing.arranges:
                output.write(group.combine_chunks())  # each batch becomes a sorted run
            else:
                output.write(group, last=True)
            del group
            group = next(groups, None)
        written = {partition: output.close()}
        return lambda: TaskFiles(durable_files(self._files, written), layout.schema, columns, notes)

    def _encoding(self, layout: Layout, group: pa.Table | None) -> Encoding:
        """Choosing costs as much as writing a small file, so small files share a choice."""
        rows = min(SAMPLE_ROWS, len(group or ()))
        sampled_rows, encoding = self._encodings.get(layout.schema, (0, None))
        if encoding is None or rows > 2 * sampled_rows or len(group or ()) >= OWN_ENCODING_ROWS:
            dictionaries = dictionary_columns(group.slice(0, rows)) if group else ()
            encoding = replace(encoding_of(self._spec, layout), dictionaries=dictionaries)
            self._encodings[layout.schema] = rows, encoding
        return encoding

    def _row_groups(
        self, partition: int, batches: Iterator[pa.RecordBatch], first: pa.Schema, layout: Layout
    ) -> Iterator[pa.Table]:
        """Only the last row group can be empty."""
        derived = self._spec.writing.derived
        physical, stored = self._held_schemas(
            layout.schema, tuple(column.name for column in derived)
        )
        held: list[pa.RecordBatch] = []
        size = 0
        for batch in filter(len, batches):
            if not _has_columns_of(batch.schema, first):
                raise FunctionError(
                    f"the result of partition {partition} has different schemas: first "
                    f"{', '.join(_columns(first))}, then {', '.join(_columns(batch.schema))}"
                )
            try:
                held.append(derive(conform(batch, stored), derived, physical))
            except pa.ArrowException as error:
                raise OutputError(f"the result of partition {partition}: {error}") from error
            size += size_of(held[-1])
            if size >= self._group_bytes and size >= self._group_bytes_min(physical):
                yield pa.Table.from_batches(held)
                held, size = [], 0
        yield pa.Table.from_batches(held, physical)

    def _group_bytes_min(self, schema: pa.Schema) -> int:
        """With thousands of columns, the footer of small row groups outgrows their rows."""
        return min(self._budget.holding_bytes, COLUMN_CHUNK_BYTES_MIN * leaf_count(schema))


def _held_schemas(packed: str, derived: tuple[str, ...]) -> tuple[pa.Schema, pa.Schema]:
    """The physical schema of a result, with and without its ``derived`` columns."""
    physical = physical_schema(unpack_schema(packed), ())
    return physical, without(physical, derived)


def _has_columns_of(schema: pa.Schema, other: pa.Schema) -> bool:
    return schema.equals(other) or (schema.names, schema.types) == (other.names, other.types)


def encoding_of(spec: JobSpec, layout: Layout) -> Encoding:
    """How a job writes rows of this layout."""
    logical = selected(unpack_schema(layout.schema), spec.reading.select)
    kept = file_schema(logical, spec.writing.partition_by)
    return Encoding(
        kept,
        physical_schema(kept, layout.dictionary_columns, layout.decimal_columns),
        spec.output_format,
        spec.codec,
        for_table=spec.writing.table is not None,
        order=tuple(
            key._replace(categories=tuple(layout.categories.get(key.column, ())))
            for key in spec.writing.order
            if key.column in kept.names
        ),
    )


def durable_files(files: PartFiles, written: Mapping[int, Sequence[Written]]) -> tuple[File, ...]:
    """Wait until the files that were written, by partition, are durable."""
    receipts = files.receipts([file.name for group in written.values() for file in group])
    return tuple(
        File(name, partition, rows, size, receipts[name])
        for partition, group in written.items()
        for name, rows, size in group
    )


def _columns(schema: pa.Schema) -> tuple[str, ...]:
    return tuple(f"{field.name!r} ({field.type})" for field in schema)
