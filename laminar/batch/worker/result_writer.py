"""Encodes the results of tasks as Parquet or Arrow files, one row group at a time.

The schema of a result may be unknown until its task has run. The first batch with a new schema
therefore decides the layout, which later results with that schema reuse.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from typing import Final

import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.arrow.unifying import combine_chunks
from laminar.batch.output.results import TaskFiles, describe_columns
from laminar.batch.planner.output.replacing import replaced_partition
from laminar.batch.planner.output.result_layout import result_layout
from laminar.batch.request.spec import JobSpec
from laminar.batch.worker.result_categories import as_text, categories_of, with_categories
from laminar.errors import JobError, OutputError
from laminar.io.conversion.decoded_text import DecodedText
from laminar.io.hive import file_schema
from laminar.io.memory_budget import MIB, Budget
from laminar.io.naming import part_name
from laminar.io.nested import leaf_count
from laminar.io.read.plan import Layout
from laminar.io.schema import conform, physical_schema, selected, unpack_schema, without
from laminar.io.target import File
from laminar.io.write.derived import derive
from laminar.io.write.dictionary_choice import SAMPLE_ROWS, dictionary_columns
from laminar.io.write.part_files import PartFiles
from laminar.io.write.partition_output import PartitionOutput, Written
from laminar.io.write.writers import COLUMN_CHUNK_BYTES_MIN, Encoding, WriterBudget

ROW_GROUP_BYTES_MAX: Final = 32 * MIB

OWN_ENCODING_ROWS: Final = 1 << 16
"""A result whose first row group has at least this many rows chooses its own dictionary columns."""


class ResultWriter:
    """Streams each result into the files of its partition. Thread-safe."""

    def __init__(self, spec: JobSpec, files: PartFiles, budget: Budget) -> None:
        self._spec = spec
        self._files = files
        self._budget = budget
        self._row_group_bytes = min(ROW_GROUP_BYTES_MAX, budget.holding_bytes // 4)
        self._layouts: dict[object, tuple[Layout, tuple[str, ...]]] = {}
        """By the columns and the metadata of a result: its layout, and the notes for the user."""
        self._physical_schemas = cache(_physical_schemas)
        self._encodings: dict[object, tuple[int, Encoding]] = {}
        """By layout: the rows of the sample that chose the encoding, and that encoding."""

    def write(
        self,
        partition: int,
        attempt_id: str,
        batches: Iterator[pa.RecordBatch],
        text: DecodedText | None = None,
    ) -> Callable[[], TaskFiles]:
        """Write batches of one schema to files that have ``attempt_id`` in their names.

        Returns a function that waits until the files are durable, and then describes them.
        """
        first_batch = next((batch for batch in batches if batch.num_columns), None)
        if first_batch is None:
            return TaskFiles  # called without arguments, it describes no files
        columns = describe_columns(first_batch.schema)
        key = (columns, *(first_batch.schema.metadata or {}).items())
        if key not in self._layouts:
            try:
                self._layouts[key] = result_layout(self._spec, first_batch)
            except JobError as error:
                if first_batch.num_rows:
                    raise
                # The types of an empty result may be guesses, so they do not fail the job. The
                # note is shown if no other result is written.
                return partial(TaskFiles, notes=(f"an empty result was not written: {error}",))
        layout, notes = self._layouts[key]

        batches = chain([first_batch], batches)
        if text is not None and (encoded := self._encoded_names(text, first_batch)):
            layout = replace(layout, dictionary_columns=encoded)
            batches = map(partial(text.with_encoded, encoded), batches)
        row_groups = self._collect_row_groups(partition, batches, layout)
        del first_batch
        file_name = part_name(partition, attempt_id, self._spec.output_format)
        written_files = self._write_row_groups(file_name, row_groups, layout)
        if self._spec.writing.named_partition and written_files:  # before a manifest has them
            replaced_partition(self._spec, [file.name for file in written_files], layout.schema)

        def flush() -> TaskFiles:
            files = durable_files(self._files, {partition: written_files})
            return TaskFiles(files, layout.schema, columns, notes)

        return flush

    def _encoded_names(self, text: DecodedText, batch: pa.RecordBatch) -> tuple[str, ...]:
        """The text columns to write from their dictionaries, if the rows go straight to Parquet."""
        writing = self._spec.writing
        if self._spec.output_format != "parquet" or writing.arranges or writing.table:
            return ()
        return tuple(text.encoded_columns(batch))

    def _write_row_groups(
        self, file_name: str, row_groups: Iterator[pa.Table], layout: Layout
    ) -> Sequence[Written]:
        row_group: pa.Table | None = next(row_groups)
        orders = {name: categories_of(row_group[name]) for name in layout.categories if row_group}
        layout = replace(layout, categories={name: as_text(orders[name]) for name in orders})
        encoding = self._choose_encoding(layout, row_group)
        budget = self._budget
        limits = WriterBudget(budget.footers_bytes, budget.holding_bytes, budget.holding_bytes)
        output = PartitionOutput(self._files, file_name, encoding, limits, self._spec.writing)
        while row_group:
            if self._spec.writing.arranges:
                row_group = with_categories(row_group, orders)
                output.write(combine_chunks(row_group))  # each batch becomes a sorted run
            else:
                output.write(row_group, last=True)
            del row_group  # free it before the next one is computed
            row_group = next(row_groups, None)
        return output.close()

    def _choose_encoding(self, layout: Layout, row_group: pa.Table | None) -> Encoding:
        """Choose the dictionary columns of a result from a sample of its first row group.

        Choosing costs as much as writing a small file. A small result therefore reuses the previous
        choice, unless it offers a sample of more than twice the size.
        """
        rows = 0 if row_group is None else row_group.num_rows
        sample_rows = min(SAMPLE_ROWS, rows)
        key = (layout.schema, layout.dictionary_columns, *layout.categories.values())
        if rows < OWN_ENCODING_ROWS and key in self._encodings:
            previous_sample_rows, previous_encoding = self._encodings[key]
            if sample_rows <= 2 * previous_sample_rows:
                return previous_encoding
        dictionaries = dictionary_columns(row_group.slice(0, sample_rows)) if row_group else ()
        encoding = replace(
            encoding_of(self._spec, layout), dictionaries=dictionaries, is_mixed=False
        )
        self._encodings[key] = (sample_rows, encoding)
        return encoding

    def _collect_row_groups(
        self,
        partition: int,
        batches: Iterator[pa.RecordBatch],
        layout: Layout,
    ) -> Iterator[pa.Table]:
        """Convert ``batches`` to the output's types, and yield them as row groups.

        There is at least one row group, and only the last one can be empty.
        """
        derived = self._spec.writing.derived
        derived_names = tuple(column.name for column in derived)
        schema, schema_without_derived = self._physical_schemas(
            layout.schema, layout.dictionary_columns, derived_names
        )
        pending: list[pa.RecordBatch] = []
        pending_bytes = 0
        for batch in filter(len, batches):
            try:
                pending.append(derive(conform(batch, schema_without_derived), derived, schema))
            except pa.ArrowException as error:
                raise OutputError(f"the result of partition {partition}: {error}") from error
            pending_bytes += size_of(pending[-1])
            if self._fills_row_group(pending_bytes, schema):
                yield pa.Table.from_batches(pending)
                pending = []
                pending_bytes = 0
        yield pa.Table.from_batches(pending, schema)

    def _fills_row_group(self, size_bytes: int, schema: pa.Schema) -> bool:
        if size_bytes < self._row_group_bytes:
            return False
        # With thousands of columns, the footer of small row groups would outgrow their rows.
        bytes_for_columns = COLUMN_CHUNK_BYTES_MIN * leaf_count(schema)
        return size_bytes >= min(self._budget.holding_bytes, bytes_for_columns)


def _physical_schemas(
    packed: str, encoded: tuple[str, ...], derived: tuple[str, ...]
) -> tuple[pa.Schema, pa.Schema]:
    """The physical schema of a result, with and without its ``derived`` columns."""
    physical = physical_schema(unpack_schema(packed), encoded)
    return physical, without(physical, derived)


def encoding_of(spec: JobSpec, layout: Layout) -> Encoding:
    """The schema, format, codec and sort order of the files that a job writes for ``layout``."""
    output_schema = selected(unpack_schema(layout.schema), spec.reading.select)
    schema = file_schema(output_schema, spec.writing.partition_by)
    order = []
    for key in spec.writing.order:
        if key.column in schema.names:  # a partition column is not stored in the files
            categories = tuple(layout.categories.get(key.column, ()))
            order.append(key._replace(categories=categories))
    return Encoding(
        schema,
        physical_schema(schema, layout.dictionary_columns, layout.decimal_columns),
        spec.output_format,
        spec.codec,
        for_table=spec.writing.table is not None,
        order=tuple(order),
    )


def durable_files(files: PartFiles, written: Mapping[int, Sequence[Written]]) -> tuple[File, ...]:
    """Wait until the ``written`` files of each partition are durable, and describe them."""
    names = [file.name for file in chain.from_iterable(written.values())]
    receipts = files.receipts(names)
    durable = []
    for partition, partition_files in written.items():
        for name, rows, size_bytes in partition_files:
            durable.append(File(name, partition, rows, size_bytes, receipts[name]))
    return tuple(durable)
