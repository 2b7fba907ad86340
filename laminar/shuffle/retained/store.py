"""The outputs that a node holds. Thread-safe; writing and dropping may block on the disk.

Invariant: an output can be read only when it is complete, and then never changes. Its id is not
reused, so no handle can name the rows of another task or of another incarnation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from threading import Lock
from typing import Final
from weakref import WeakValueDictionary

import numpy as np
import pyarrow as pa

from laminar.config.sizes import parse_size
from laminar.errors import ClosedError, ConfigError, SchemaError
from laminar.model import NodeId
from laminar.shuffle.arrow.codec import empty_batch
from laminar.shuffle.arrow.fixed_schema import check_schema_argument, without_row_labels
from laminar.shuffle.buffer.collector import Collector, Placing, Rows
from laminar.shuffle.buffer.partition_buffer import (
    BufferPool,
    PartitionBuffer,
    SpillFolders,
    check_no_spill_dir,
    folders_of,
)
from laminar.shuffle.buffer.segments import narrowed
from laminar.shuffle.retained.handle import Layout, Location, ShuffleOutput
from laminar.shuffle.retained.messages import PartRequest, Selection
from laminar.shuffle.retained.response import selection_of
from laminar.shuffle.routing import Routing

RUN_BYTES_MIN: Final = 16 << 20
RUN_BYTES_MAX: Final = 64 << 20
"""So many rows are encoded at a time, during which they are in memory twice."""


class OutputStore:
    """The outputs of ``node``. ``token`` is eight bytes that no other process has."""

    def __init__(self, node: NodeId, incarnation: Callable[[], int], token: bytes) -> None:
        self.node, self.incarnation = node, incarnation
        self._token, self._numbers = token, count(1)
        self._lock = Lock()
        self._outputs: dict[bytes, Output] = {}
        self._pools: WeakValueDictionary[tuple[int, tuple[Path, ...]], BufferPool]
        self._pools = WeakValueDictionary()
        self._closed = False

    def pool(self, memory_limit: int | str | BufferPool, spill_dir: SpillFolders) -> BufferPool:
        """The pool of all outputs that are written with these settings."""
        if isinstance(memory_limit, BufferPool):
            check_no_spill_dir(spill_dir)
            return memory_limit
        settings = parse_size(memory_limit), folders_of(spill_dir)
        with self._lock:
            return self._pools.get(settings) or self._pools.setdefault(
                settings, BufferPool(*settings)
            )

    def begin(
        self, name: str, routing: Routing, schema: pa.Schema | None, pool: BufferPool
    ) -> Output:
        """Start an output, which the caller must finish or drop."""
        if not isinstance(name, str) or not name:  # type: ignore[redundant-expr]
            raise ConfigError(f"the name of a shuffle must be a non-empty string, got {name!r}")
        check_schema_argument(schema)
        with self._lock:
            if self._closed:
                raise ClosedError(f"node {self.node} is closed: write inside its with block")
            identity = self._token + next(self._numbers).to_bytes(8)
            output = self._outputs[identity] = Output(self, identity, name, routing, schema, pool)
        return output

    def select(self, part: PartRequest) -> Selection:
        """What this node has for ``part``. Never blocks."""
        buffer = self.buffer_of(part.output)
        runs = buffer._runs.copy() if buffer else []
        if buffer is None or buffer._error is not None:  # checked after the copy: it may be dropped
            own = part.output.startswith(self._token)
            return Selection(0, [], True, "it was dropped" if own else f"{self.node} has restarted")
        return selection_of(runs, part)

    def buffer_of(self, identity: bytes) -> PartitionBuffer | None:
        """The blocks of a complete output."""
        output = self._outputs.get(identity)
        return output.buffer if output is not None and output.complete else None

    def drop(self, identity: bytes) -> None:
        """Free an output, if it exists."""
        if (output := self._outputs.pop(identity, None)) is not None:
            output.close()

    def drop_named(self, name: str | None) -> None:
        """Free the outputs of a shuffle, including those being written; without a name, all."""
        for output in self._outputs.copy().values():
            if name in (None, output.name):
                self.drop(output.id)

    def close(self) -> None:
        """Free all outputs, and refuse new ones."""
        with self._lock:
            self._closed = True
        self.drop_named(None)

    def sizes(self) -> tuple[int, int, int]:
        """The number of outputs, their bytes, and those of them that are on disk."""
        buffers = [output.buffer for output in self._outputs.copy().values()]
        held = [buffer for buffer in buffers if buffer is not None and buffer._error is None]
        spilled = sum(buffer.spilled_bytes for buffer in held)
        return len(held), spilled + sum(buffer.memory_bytes for buffer in held), spilled


class Output:
    """One output. One thread at a time writes it; any may close it."""

    def __init__(
        self,
        store: OutputStore,
        identity: bytes,
        name: str,
        routing: Routing,
        schema: pa.Schema | None,
        pool: BufferPool,
    ) -> None:
        self.id, self.name = identity, name
        self.buffer: PartitionBuffer | None = None
        self.complete = False
        self._store, self._routing, self._schema, self._pool = store, routing, schema, pool
        self._collector = Collector(name, routing, schema, pool.memory_limit_bytes)
        self._run_bytes = min(RUN_BYTES_MAX, max(RUN_BYTES_MIN, pool.memory_limit_bytes // 8))
        self._lock = Lock()
        self._closed = False

    def write(self, rows: Rows, partition: Placing | None) -> Iterator[bool]:
        """Add ``rows``, yielding after each piece whether it took a while."""
        for due in self._collector.add(rows, partition):
            self._store_steps()
            yield due

    def finish(self) -> ShuffleOutput:
        """Make the output readable, and return its handle."""
        if self.buffer is None and self._schema is not None:
            list(self.write(empty_batch(self._schema), None))
        self._collector.flush()
        self._store_steps()
        if (buffer := self.buffer) is None:
            raise SchemaError(
                f"an output of {self.name!r} has no schema because it has no batch; pass schema= "
                "to write_shuffle, or write schema.empty_table()"
            )
        buffer._seal()
        handle = self._handle(buffer)
        buffer._check_open()  # a drop meanwhile would have made it the handle of no rows
        del self._routing, self._collector  # they have arrays by partition
        self.complete = True
        return handle

    def close(self) -> None:
        """Free the rows; a write in progress raises ``ClosedError``."""
        with self._lock:
            self._closed = True
        if self.buffer is not None:
            self.buffer._close(self._dropped_error())

    def _dropped_error(self) -> ClosedError:
        return ClosedError(f"shuffle {self.name!r} was dropped, or its node closed, during a write")

    def _store_steps(self) -> None:
        if self._closed:
            raise self._dropped_error()
        while self._collector.steps:
            for batch in self._collector.take():
                buffer = self.buffer or self._open(batch.schema)
                if batch.num_rows:
                    buffer._add_rows(*self._routing.incoming(batch), borrowed=True)
                    buffer._seal(self._run_bytes)

    def _open(self, schema: pa.Schema) -> PartitionBuffer:
        self._routing.partitioner.check(schema)
        with self._lock:
            if self._closed:
                raise self._dropped_error()
            self.buffer = self._pool.buffer(without_row_labels(self._routing.row_schema(schema)))
            return self.buffer

    def _handle(self, buffer: PartitionBuffer) -> ShuffleOutput:
        routing, runs, schema = self._routing, buffer._runs.copy(), buffer.schema
        rows, sizes = np.zeros((2, routing.count), np.int64)
        for run in runs:
            rows[run.index.partitions] += run.index.rows
            sizes[run.index.partitions] += run.partition_bytes().astype(np.int64)
        fingerprint = {"partitions": str(routing.count)}
        for each in routing.fingerprints(schema):
            fingerprint |= each
        keys = tuple(routing.key_positions(schema))
        serialized = schema.serialize().to_pybytes()
        layout = Layout(self.name, routing.count, serialized, keys, tuple(fingerprint.items()))
        header_bytes = sum(run.header_bytes for run in runs)
        location = Location(
            self._store.node,
            self._store.incarnation(),
            self.id,
            stored_bytes=int(sizes.sum()) + header_bytes,
            largest_bytes=max((run.largest_bytes for run in runs), default=0),
            header_bytes=header_bytes,
            shared_bytes=4 * buffer._concatenator.grain_bytes * len(runs),
        )
        return ShuffleOutput(layout, location, self.id, None, narrowed(rows), narrowed(sizes))
