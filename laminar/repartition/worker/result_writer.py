"""Writes the results of a function, whose schema is unknown until it has run."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain
from typing import Final

import pyarrow as pa

from laminar.errors import FunctionError, JobError, OutputError
from laminar.io.memory_budget import MIB, Budget
from laminar.io.naming import part_name
from laminar.io.read.plan import Layout
from laminar.io.schema import conform, physical_schema, unpack_schema, without
from laminar.io.target import File
from laminar.io.write.derived import derive
from laminar.io.write.part_files import PartFiles
from laminar.io.write.partition_output import PartitionOutput, Written
from laminar.io.write.writers import SAMPLE_ROWS, WriterBudget, dictionary_columns
from laminar.repartition.planner.result_layout import result_layout
from laminar.repartition.protocol import Computed
from laminar.repartition.spec import JobSpec
from laminar.repartition.worker.file_sink import durable_files, encoding_of
from laminar.shuffle.arrow.codec import size_of

ROW_GROUP_BYTES_MAX: Final = 32 * MIB


class ResultWriter:
    """Streams each result into the files of its partition, named after ``run_id``."""

    def __init__(self, spec: JobSpec, run_id: str, files: PartFiles, budget: Budget) -> None:
        self._spec = spec
        self._run_id = run_id
        self._files = files
        self._writer_budget = WriterBudget(
            budget.footers_bytes, budget.holding_bytes, budget.holding_bytes
        )
        self._group_bytes = min(ROW_GROUP_BYTES_MAX, budget.holding_bytes // 4)
        self._layouts: dict[tuple[str, ...], tuple[Layout, tuple[str, ...]]] = {}
        self._written: dict[int, tuple[Written, ...]] = {}

    def write(self, result: Computed, batches: Iterator[pa.RecordBatch]) -> Computed:
        """Write the batches of one partition, and complete ``result`` with their description."""
        first = next((batch for batch in batches if batch.num_columns), None)
        if first is None:
            return result
        spec, partition, columns = self._spec, result.partition, _columns(first.schema)
        if columns not in self._layouts:
            try:
                self._layouts[columns] = result_layout(spec, first)
            except JobError as error:
                if first.num_rows:
                    raise
                # Its types may be guesses. The note is shown if no other result is written.
                return replace(result, notes=(f"an empty result was not written: {error}",))
        layout, notes = self._layouts[columns]
        groups = self._row_groups(partition, chain([first], batches), first.schema, layout)
        del first
        group: pa.Table | None = next(groups)
        dictionaries = dictionary_columns(group.slice(0, SAMPLE_ROWS)) if group else ()
        encoding = replace(encoding_of(spec, layout), dictionaries=dictionaries)
        name = part_name(partition, self._run_id, spec.output_format)
        output = PartitionOutput(self._files, name, encoding, self._writer_budget, spec.writing)
        while group:
            if spec.writing.arranges:
                output.write(group.combine_chunks())  # each batch becomes a sorted run
            else:
                output.write(group, last=True)
            del group
            group = next(groups, None)
        self._written[partition] = output.close()
        rows = sum(file.rows for file in self._written[partition])
        return replace(result, rows=rows, schema=layout.schema, columns=columns, notes=notes)

    def finish(self) -> tuple[File, ...]:
        """Wait until all files are durable."""
        return durable_files(self._files, self._written)

    def _row_groups(
        self, partition: int, batches: Iterator[pa.RecordBatch], first: pa.Schema, layout: Layout
    ) -> Iterator[pa.Table]:
        """Only the last row group can be empty."""
        derived = self._spec.writing.derived
        physical = physical_schema(unpack_schema(layout.schema), ())
        stored = without(physical, [column.name for column in derived])
        held: list[pa.RecordBatch] = []
        size = 0
        for batch in filter(len, batches):
            if (batch.schema.names, batch.schema.types) != (first.names, first.types):
                raise FunctionError(
                    f"the result of partition {partition} has different schemas: first "
                    f"{', '.join(_columns(first))}, then {', '.join(_columns(batch.schema))}"
                )
            try:
                held.append(derive(conform(batch, stored), derived, physical))
            except pa.ArrowException as error:
                raise OutputError(f"the result of partition {partition}: {error}") from error
            size += size_of(held[-1])
            if size >= self._group_bytes:
                yield pa.Table.from_batches(held)
                held, size = [], 0
        yield pa.Table.from_batches(held, physical)


def _columns(schema: pa.Schema) -> tuple[str, ...]:
    return tuple(f"{field.name!r} ({field.type})" for field in schema)
