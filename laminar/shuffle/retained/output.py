"""One output on its holder: its blocks, and the handle that describes them."""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import accumulate
from threading import Lock
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.blocks import Run
from laminar.arrow.buffer.merging import chain_starts
from laminar.arrow.buffer.partition_buffer import BufferPool, PartitionBuffer
from laminar.arrow.buffer.segments import Numbers, Step, narrowed, segments_of
from laminar.arrow.buffer.usage import Usage
from laminar.arrow.codec import empty_batch
from laminar.arrow.fixed_schema import check_schema_argument, without_row_labels
from laminar.errors import ClosedError, SchemaError
from laminar.model import NodeId
from laminar.shuffle.partitioned.collector import Collector, Placing, Rows
from laminar.shuffle.partitioned.routing import Routing
from laminar.shuffle.retained.handle import Layout, Location, ShuffleOutput
from laminar.shuffle.retained.messages import PartRequest, Selection
from laminar.shuffle.retained.options import WriteHints
from laminar.shuffle.retained.origins import Origins
from laminar.shuffle.retained.response import selection_of

RUN_BYTES_MIN: Final = 16 << 20
RUN_BYTES_MAX: Final = 64 << 20
"""So many rows are encoded at a time, during which they are in memory twice."""

STEP_PARTITION_BYTES: Final = 512 << 10
"""With so much in a step, a partition's rows become a block without being concatenated first."""


def run_bytes(pool: BufferPool) -> int:
    """The size of the runs of an output in ``pool``."""
    return min(RUN_BYTES_MAX, max(RUN_BYTES_MIN, pool.memory_limit_bytes // 4))


class Output:
    """One output. One thread at a time writes it; any may close it."""

    def __init__(
        self,
        name: str,
        location: Callable[[], Location],
        owner: NodeId | None,
        pool: BufferPool,
        usage: Usage[PartitionBuffer],
    ) -> None:
        self.id, self.name, self.owner, self.pool = location().id, name, owner, pool
        self.began_ns = time.time_ns()
        self.buffer: PartitionBuffer | None = None
        self._location, self._usage = location, usage
        self._lock = Lock()
        self._closed = False
        self._bare: ShuffleOutput | None = None
        """The handle of a complete output, without its arrays by partition."""
        self._selected: Numbers | None = None
        self._lasts: list[int] = []
        self._firsts: list[int] = []
        """For each run: the highest partition up to that run, and the lowest from that run on."""

    # -- writing ---------------------------------------------------------------------------

    def open(self, schema: pa.Schema) -> PartitionBuffer:
        """The buffer, which the first call creates. Raises ``ClosedError`` after a drop."""
        with self._lock:
            self.check_open()
            if self.buffer is None:
                self.buffer = PartitionBuffer(self.pool, schema, self._usage)
            return self.buffer

    def check_open(self) -> None:
        """Raise ``ClosedError`` if the output was dropped."""
        if self._closed:
            raise self._dropped_error()

    def add_run(self, schema: pa.Schema, step: Step) -> None:
        """Sort and encode ``step`` by itself. Its list of batches is emptied, to free them."""
        buffer = self.open(schema)
        for segment in segments_of(step, buffer._concatenator, buffer._concatenator.for_sorting):
            buffer._add(segment)
            del segment  # the buffer may have spilled it
        buffer._seal()

    def finish(
        self,
        schema: pa.Schema,
        layout: Layout,
        origin: bytes | Origins | None = None,
        selected: Numbers | None = None,
    ) -> ShuffleOutput:
        """Make the output readable, and return a handle of its ``selected`` partitions."""
        buffer = self.open(schema)
        buffer._seal()
        runs = buffer._runs.copy()
        self._lasts = list(accumulate((int(run.index.partitions[-1]) for run in runs), max))
        self._firsts = list(accumulate((int(run.index.partitions[0]) for run in runs[::-1]), min))[
            ::-1
        ]
        location = self._location()._replace(
            stored_bytes=sum(run.size_bytes for run in runs),
            largest_bytes=max((run.largest_bytes for run in runs), default=0),
            header_bytes=sum(run.shared_header_bytes() for run in runs),
            shared_bytes=_shared_bytes(runs),
        )
        rows, sizes = _totals(runs, layout.partitions, selected)
        handle = ShuffleOutput(
            layout, location, origin or self.id, selected, rows, sizes, self.owner
        )
        buffer._check_open()  # a drop meanwhile would have made it the handle of no rows
        self._selected, self._bare = selected, handle._bare()
        return handle

    def close(self) -> None:
        """Free the rows; a write in progress raises ``ClosedError``."""
        with self._lock:
            self._closed = True
        if self.buffer is not None:
            self.buffer._close(self._dropped_error())

    def _dropped_error(self) -> ClosedError:
        cause = "was dropped, or its node closed,"
        if self.owner is not None:
            cause = f"was dropped, its node closed, or its owner {self.owner} was gone,"
        return ClosedError(f"shuffle {self.name!r} {cause} during a write")

    # -- reading ---------------------------------------------------------------------------

    def runs(self) -> list[Run] | None:
        """The runs; ``None`` unless the output is complete and not dropped."""
        if self._bare is None or self.buffer is None:
            return None
        runs = self.buffer._runs  # a drop replaces this list, after it has set the error
        return runs if self.buffer._error is None else None

    def handle(self) -> ShuffleOutput | None:
        """The handle; ``None`` unless the output is complete and not dropped."""
        if (runs := self.runs()) is None or self._bare is None:
            return None
        rows, sizes = _totals(runs, self._bare.partitions, self._selected)
        return self._bare._describing(self._selected, rows, sizes)

    def select(self, part: PartRequest) -> Selection | None:
        """The blocks for ``part``; ``None`` unless the output is complete and not dropped."""
        if (runs := self.runs()) is None or self.buffer is None:
            return None
        if part.ranges:  # in a merged output, few of many runs have these partitions
            firsts, stops = zip(*part.ranges, strict=True)
            runs = runs[
                bisect_left(self._lasts, min(firsts)) : bisect_left(self._firsts, max(stops))
            ]
        return selection_of(runs, part, self.buffer._concatenator)


def _totals(runs: list[Run], partitions: int, selected: Numbers | None) -> tuple[Numbers, Numbers]:
    """The rows and bytes of the ``selected`` partitions, by default of all."""
    rows, sizes = np.zeros((2, partitions), np.int64)
    for run in runs:
        rows[run.index.partitions] += run.index.rows
        sizes[run.index.partitions] += run.partition_bytes()
    if selected is not None:
        rows, sizes = rows[selected], sizes[selected]
    return narrowed(rows), narrowed(sizes)


def _shared_bytes(runs: list[Run]) -> int:
    """About a shared block in each chain of runs: half a block at each end of a range."""
    largest = max((run.shared_block_bytes() for run in runs), default=0)
    return largest * (len(chain_starts(runs)) + 1)


class RowWriter:
    """Places rows in the partitions of ``output``. ``schema`` defaults to that of the rows."""

    def __init__(
        self, output: Output, routing: Routing, schema: pa.Schema | None, hints: WriteHints
    ) -> None:
        check_schema_argument(schema)
        self._output, self._routing, self._schema = output, routing, schema
        self._collector = Collector(
            output.name,
            routing,
            schema,
            output.pool.memory_limit_bytes,
            partition_bytes=STEP_PARTITION_BYTES,
            are_immutable=hints.are_immutable,
        )
        self._hints = hints
        self._run_bytes = run_bytes(output.pool)

    def write(self, rows: Rows, partition: Placing | None) -> Iterator[bool]:
        """Add ``rows``, yielding after each piece whether it took a while."""
        for due in self._collector.add(rows, partition):
            self._store_steps()
            yield due

    def finish(self) -> ShuffleOutput:
        """Make the output readable, and return its handle."""
        output, routing = self._output, self._routing
        if output.buffer is None and self._schema is not None:
            list(self.write(empty_batch(self._schema), None))
        self._collector.flush()
        self._store_steps()
        if output.buffer is None:
            raise SchemaError(
                f"an output of {output.name!r} has no schema because it has no batch; pass schema= "
                "to write_shuffle, or write schema.empty_table()"
            )
        schema = output.buffer.schema
        fingerprint = {"partitions": str(routing.count)}
        for entries in routing.fingerprints(schema):
            fingerprint |= entries
        keys = tuple(routing.key_positions(schema))
        serialized = schema.serialize().to_pybytes()
        layout = Layout(output.name, routing.count, serialized, keys, tuple(fingerprint.items()))
        return output.finish(schema, layout)

    def _store_steps(self) -> None:
        self._output.check_open()
        while self._collector.steps:
            for batch in self._collector.take():
                buffer = self._output.buffer or self._open(batch.schema)
                if batch.num_rows:
                    borrowed = not self._collector.may_keep(batch)
                    buffer._add_rows(*self._routing.incoming(batch), borrowed=borrowed)
                    buffer._seal(self._run_bytes * 7 // 8)  # a full step is a little smaller

    def _open(self, schema: pa.Schema) -> PartitionBuffer:
        self._routing.partitioner.check(schema)
        buffer = self._output.open(without_row_labels(self._routing.row_schema(schema)))
        if self._hints.neighbours > 1:
            buffer._read_share = self._hints.neighbours / self._routing.count
        return buffer
