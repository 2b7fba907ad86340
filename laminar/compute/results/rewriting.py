"""Converts the staged files of a result in which a column had no values to the common schema.

The function is not called again. The new files replace the old ones like those of a later attempt.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.arrow.codec import empty_batch
from laminar.batch.output.publisher import Destination
from laminar.batch.output.results import TaskFiles, describe_columns
from laminar.batch.planner.output.result_layout import result_layout
from laminar.batch.protocol import Output
from laminar.batch.worker.attempt import Attempt
from laminar.batch.worker.result_writer import durable_files, encoding_of
from laminar.compute.results.result_type import retyped, with_common_metadata
from laminar.errors import OutputError
from laminar.io.memory_budget import divide
from laminar.io.naming import STAGED, with_writer_id
from laminar.io.output_options import OutputOptions
from laminar.io.read.plan import Layout
from laminar.io.schema import pack_schema, unpack_schema
from laminar.io.write.dictionary_choice import SAMPLE_ROWS, dictionary_columns
from laminar.io.write.part_files import part_files
from laminar.io.write.partition_output import PartitionOutput, Written
from laminar.io.write.writers import Encoding, WriterBudget, write_errors


@dataclass(frozen=True, slots=True)
class RewriteWork:
    """See :class:`~laminar.batch.worker.attempt.Work`. Methods raise ``OutputError``."""

    destination: Destination
    layout: Layout
    converted: TaskFiles
    """The description of a converted result, without files."""

    @classmethod
    def of(cls, destination: Destination, common: pa.Schema) -> RewriteWork:
        """Find out how the output stores the ``common`` schema."""
        layout, notes = result_layout(destination.spec, empty_batch(common))
        columns = describe_columns(common)
        return cls(
            destination, layout, TaskFiles((), layout.schema, columns, notes, pack_schema(common))
        )

    def fits(self, result: TaskFiles) -> bool:
        """Whether the files have the right types already: a table has given them its own."""
        return unpack_schema(result.schema).equals(unpack_schema(self.layout.schema))

    def run(self, attempt: Attempt, result: TaskFiles) -> Output:
        """The value of the output is the converted result."""
        rewritten = self.rewrite(result, f"{attempt.number:x}")
        return Output(rewritten.rows, value=rewritten)

    def rewrite(self, result: TaskFiles, attempt_id: str) -> TaskFiles:
        """Copy each file of a result, with the same rows and row groups."""
        spec, folder = self.destination.spec, Path(self.destination.place)
        common = unpack_schema(self.layout.schema)
        schema = pack_schema(with_common_metadata(common, unpack_schema(result.schema), common))
        encoding = encoding_of(spec, replace(self.layout, schema=schema))
        if self.layout.categories:  # their order is not that of the values
            encoding = replace(encoding, order=())
        budget = divide(spec.memory_limit_bytes, 1)
        limits = WriterBudget(budget.footers_bytes, budget.holding_bytes)
        files = part_files(folder)
        written: list[Written] = []
        for file in result.files:
            name = with_writer_id(file.name, self.destination.run_id + attempt_id)
            output = None
            for rows in _row_groups(folder / f"{file.name}{STAGED}", encoding):
                if output is None:
                    dictionaries = dictionary_columns(rows.slice(0, SAMPLE_ROWS))
                    own_encoding = replace(encoding, dictionaries=dictionaries)
                    output = PartitionOutput(files, name, own_encoding, limits, OutputOptions())
                output.write(rows, last=True)
            if output is not None:
                written += output.close()
        if sum(file.rows for file in written) != result.rows:
            raise OutputError(f"{folder / result.files[0].name} was modified: run the job again")
        durable = durable_files(files, {result.files[0].partition: written})
        return replace(self.converted, files=durable, schema=schema)


def _row_groups(path: Path, encoding: Encoding) -> Iterator[pa.Table]:
    with write_errors(path), pa.OSFile(str(path), "rb") as file:
        for batches in _stored_row_groups(file, encoding):
            converted = [retyped(batch, encoding.physical) for batch in batches]
            yield pa.Table.from_batches(converted, encoding.physical)


def _stored_row_groups(file: pa.NativeFile, encoding: Encoding) -> Iterator[list[pa.RecordBatch]]:
    if encoding.output_format == "arrow":
        reader = pa.ipc.open_file(file)
        for number in range(reader.num_record_batches):
            yield [reader.get_batch(number)]
    else:
        parquet = pq.ParquetFile(file)
        for number in range(parquet.num_row_groups):
            yield parquet.read_row_group(number, use_threads=False).to_batches()
