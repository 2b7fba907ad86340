"""The map side of the shuffle: partitions a task's rows and stores them in an output.

A collector gathers the task's batches into *steps* that are large enough to sort efficiently. The
output's buffer sorts each step by partition, and encodes a run whenever it has enough rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import PartitionBuffer
from laminar.arrow.codec import empty_batch
from laminar.arrow.fixed_schema import without_row_labels
from laminar.errors import SchemaError
from laminar.shuffle.partitioned.bounded_input import BoundedInput, Placing, Rows
from laminar.shuffle.partitioned.routing import Routing
from laminar.shuffle.retained.handle import Layout, ShuffleOutput
from laminar.shuffle.retained.output import Output, run_bytes
from laminar.shuffle.retained.write_hints import WriteHints


class RowWriter:
    """Writes rows to the partitions of ``output``. ``schema`` defaults to that of the rows."""

    def __init__(
        self, output: Output, routing: Routing, schema: pa.Schema | None, hints: WriteHints
    ) -> None:
        self._output = output
        self._routing = routing
        self._schema = schema
        self._hints = hints
        self._input = BoundedInput(
            output.name,
            routing,
            schema,
            output.pool.memory_limit_bytes,
            partition_bytes=hints.block_bytes,
            are_immutable=hints.are_immutable,
        )
        self._run_bytes = run_bytes(output.pool)
        self._null_columns: Sequence[int] = ()

    def write(self, rows: Rows, partition: Placing | None) -> Iterator[bool]:
        """Add ``rows`` piece by piece. After each piece, yield whether a step was due."""
        for is_step_due in self._input.add(rows, partition):
            self._store_steps()
            yield is_step_due

    def write_all(self, rows: Rows, partition: Placing | None) -> None:
        """Add ``rows`` without pausing between pieces."""
        for _ in self.write(rows, partition):
            pass

    def finish(self) -> ShuffleOutput:
        """Store the remaining rows, make the output readable, and return its handle."""
        output = self._output
        if output.buffer is None and self._schema is not None:
            self.write_all(empty_batch(self._schema), None)
        self._input.flush()
        self._store_steps()
        if output.buffer is None:
            raise SchemaError(
                f"an output of {output.name!r} has no schema because it has no batch; pass schema= "
                "to write_shuffle, or write schema.empty_table()"
            )
        schema = output.buffer.schema
        output.null_columns = sum(1 << number for number in self._null_columns)
        return output.finish(schema, self._build_layout(schema))

    def _build_layout(self, schema: pa.Schema) -> Layout:
        fingerprint = {"partitions": str(self._routing.count)}
        for settings in self._routing.fingerprints(schema):
            fingerprint |= settings
        return Layout(
            name=self._output.name,
            partitions=self._routing.count,
            key_positions=tuple(self._routing.key_positions(schema)),
            schema=schema.serialize().to_pybytes(),
            fingerprint=tuple(fingerprint.items()),
        )

    def _store_steps(self) -> None:
        """Move the input's complete steps into the output's buffer."""
        self._output.check_open()
        while self._input.steps:
            for batch in self._input.take():
                buffer = self._output.buffer or self._open_buffer(batch.schema)
                if batch.num_rows:
                    self._note_values(batch)
                    borrowed = not self._input.may_keep(batch)
                    step_bytes = buffer._add_rows(*self._routing.incoming(batch), borrowed=borrowed)
                    # A run is complete when another step like this one would not fit. Two
                    # large steps in one run would have to be sorted a second time.
                    self._output.seal(buffer, max(1, self._run_bytes - step_bytes))

    def _note_values(self, batch: pa.RecordBatch) -> None:
        rows = batch.num_rows
        self._null_columns = [n for n in self._null_columns if batch.column(n).null_count == rows]

    def _open_buffer(self, schema: pa.Schema) -> PartitionBuffer:
        self._routing.partitioner.check(schema)
        stored_schema = without_row_labels(self._routing.row_schema(schema))
        buffer, self._null_columns = self._output.open(stored_schema), range(len(stored_schema))
        if self._hints.neighbours > 1:
            buffer._read_share = self._hints.neighbours / self._routing.count
        return buffer
