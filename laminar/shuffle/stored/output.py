"""An output whose rows go to a store: decides when the rows in memory are uploaded.

A reader needs one request for each run that has rows of its partitions, so a write keeps its rows
for as long as possible. Beyond the memory limit, the rows spill as those of any output do, and are
merged at the end. Without a disk, the write uploads a run instead. A copy or a merge gets its rows
in the order of the partitions, and uploads them at once.
"""

from __future__ import annotations

from functools import partial

import pyarrow as pa

from laminar.arrow.buffer.blocks import Run
from laminar.arrow.buffer.merging import UnreadableRunError, merge_steps
from laminar.arrow.buffer.partition_buffer import (
    SHARED_BYTES_MAX,
    BufferPool,
    MemoryPool,
    PartitionBuffer,
)
from laminar.arrow.buffer.usage import Usage
from laminar.errors import SpillError
from laminar.model import NodeId
from laminar.shuffle.retained.handle import Location
from laminar.shuffle.retained.output import Output, merge_memory
from laminar.shuffle.stored.client import StoreClient, StoreFolder
from laminar.shuffle.stored.index import StoredIndex
from laminar.shuffle.stored.upload import Upload


class StoredOutput(Output):
    """An output during its upload to ``place``. The node never serves its rows."""

    def __init__(
        self,
        name: str,
        output_id: bytes,
        pool: BufferPool,
        client: StoreClient,
        place: StoreFolder,
    ) -> None:
        super().__init__(name, partial(Location, NodeId(""), 0, output_id), None, pool, Usage())
        self.upload = Upload(client, place, output_id, self.check_open)
        self.deferred_bytes_max = 0
        """For a caller that waits for the last object itself; see ``Upload.finish``."""
        self._buffer_pool = pool

    def expect_sorted_rows(self) -> None:
        """Upload each run at once, because no later run has an earlier partition."""
        self._buffer_pool = MemoryPool(0)

    def _new_buffer(self, schema: pa.Schema) -> PartitionBuffer:
        buffer = PartitionBuffer(self._buffer_pool, schema, self._usage)
        # Compression has a fixed cost for each block, so blocks are larger than on a node.
        buffer._block_bytes *= 2
        buffer._shared_bytes = max(buffer._shared_bytes, SHARED_BYTES_MAX)
        return buffer

    def seal(self, buffer: PartitionBuffer, bytes_min: int = 1) -> None:
        """Upload the rows in memory if they have ``bytes_min``, and may not stay there."""
        pool = self._buffer_pool
        if isinstance(pool, MemoryPool) and pool.memory_bytes > pool.memory_limit_bytes:
            buffer._export(partial(self.upload.add_run, buffer.schema), bytes_min)

    def _complete(self, buffer: PartitionBuffer) -> tuple[list[Run], StoredIndex]:
        buffer._export(partial(self.upload.add_run, buffer.schema))
        if buffer._runs:
            self._upload_spilled_rows(buffer)
        return self.upload.runs, self.upload.finish(self.deferred_bytes_max)

    def _upload_spilled_rows(self, spilled: PartitionBuffer) -> None:
        spilled._seal()
        runs, memory = spilled._runs.copy(), merge_memory(self.pool)
        spilled._check_open()  # after a concurrent drop, the list would wrongly be empty
        self.expect_sorted_rows()
        with self._lock:
            self.buffer = None
        try:
            for start in range(0, len(runs), memory.fan_in):
                group = runs[start : start + memory.fan_in]
                for step in merge_steps(group, spilled._concatenator, memory):
                    self.add_run(spilled.schema, step)
        except UnreadableRunError as error:
            raise SpillError(
                f"a write cannot read what it has spilled: {error}; check the spill folders"
            ) from error
        finally:
            spilled.close()

    def runs(self, ranges: object = None) -> None:
        """Return ``None``, because the rows are not on this node."""

    def discard(self) -> None:
        """Delete the objects of a write that has failed."""
        self.upload.discard()
