"""The rows that a node has received in a partitioned shuffle.

Senders may have schemas that mean the same, and their common one is known only at the end. So each
schema has a buffer, whose rows are converted when they are read. A sender has one schema, and its
rows therefore keep their order.
"""

from __future__ import annotations

from collections import Counter
from itertools import chain
from typing import NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool, PartitionBuffer
from laminar.arrow.codec import size_of
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.fixed_schema import without_row_labels
from laminar.arrow.readers import reader_of
from laminar.shuffle.partitioned.routing import Routing
from laminar.shuffle.schemas import TargetSchema, common_schema


class _Input(NamedTuple):
    frames: Concatenator
    buffer: PartitionBuffer


class ReceivedRows:
    """One thread at a time may add rows or close. Any thread may read after the last rows."""

    def __init__(self, pool: BufferPool, routing: Routing, *, compress_spills: bool) -> None:
        self.buffers: list[PartitionBuffer] = []
        self._pool, self._routing, self._compress_spills = pool, routing, compress_spills
        self._inputs: list[_Input] = []

    def add(self, batches: list[pa.RecordBatch]) -> None:
        """Buffer the frames of any senders. Raises ``SchemaError`` and ``SpillError``."""
        by_input: dict[_Input, list[pa.RecordBatch]] = {}
        for batch in batches:
            by_input.setdefault(self._input_of(batch.schema), []).append(batch)
        for (frames, buffer), own in by_input.items():
            # With many senders the frames are small, and hashing each costs more than its rows.
            stored = own
            if sum(map(size_of, own)) < 8 * frames.grain_bytes * len(own):
                for batch in own:
                    buffer._fixed.check(self._routing.row_schema(batch.schema))
                stored = frames.join(list(filter(len, own)))
            for batch in stored:
                # A local part is a slice, which would keep the other nodes' rows in memory.
                pins = batch.get_total_buffer_size() > size_of(batch)
                buffer._add_rows(*self._routing.incoming(batch), borrowed=pins)

    def _input_of(self, schema: pa.Schema) -> _Input:
        for known in self._inputs:
            if schema.equals(known.frames.schema):
                return known
        buffer = self._pool.buffer(without_row_labels(self._routing.row_schema(schema)))
        buffer._on_disk.saves_space = self._compress_spills
        self._inputs.append(_Input(Concatenator(schema), buffer))
        self.buffers.append(buffer)
        # In one order, so that all nodes get the same schema.
        schemas = sorted((known.schema for known in self.buffers), key=lambda own: str(own.types))
        common = buffer.schema if len(schemas) == 1 else common_schema(schemas)
        self.target = TargetSchema(common, is_declared=False)
        """Converts to the common schema. It exists once there are :attr:`buffers`."""
        for sender_schema in schemas:
            self.target.check(sender_schema)
        return self._inputs[-1]

    def reader(self, partition: int) -> pa.RecordBatchReader:
        """Stream the rows of ``partition`` in the common schema."""
        readers = [buffer.reader(partition) for buffer in self.buffers]
        if len(readers) == 1:
            return readers[0]
        batches = map(self.target.convert, filter(len, chain.from_iterable(readers)))
        return reader_of(self.target.schema, chain.from_iterable(batches))

    def totals(self, name: str) -> dict[int, int]:
        """Sum the counter ``name`` of all buffers, in the order of the partitions."""
        total: Counter[int] = Counter()
        for buffer in self.buffers:
            total.update(getattr(buffer, name))
        return dict(sorted(total.items()))

    def close(self) -> None:
        for buffer in self.buffers:
            buffer.close()
