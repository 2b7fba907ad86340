"""One output on its holder: the stored rows, and the handle that describes them.

An output is a list of *runs* in a ``PartitionBuffer``, in memory or spilled. Each run is sorted by
partition and encoded as blocks, so a partition can have rows in every run. An output is written,
becomes readable with ``finish()``, and is freed by ``close()``.
"""

from __future__ import annotations

import logging
import time
from bisect import bisect_left
from collections.abc import Callable
from functools import lru_cache
from itertools import accumulate
from threading import Lock
from typing import Final, cast

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.blocks import Run
from laminar.arrow.buffer.merging import MergeMemory, chain_starts
from laminar.arrow.buffer.partition_buffer import BufferPool, PartitionBuffer
from laminar.arrow.buffer.segments import Numbers, Step, narrowed, segments_of
from laminar.arrow.buffer.usage import Usage
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ClosedError
from laminar.model import NodeId
from laminar.shuffle.fetch.messages import Ranges
from laminar.shuffle.retained.handle import NO_LINEAGE, Layout, Location, ShuffleOutput
from laminar.shuffle.retained.origins import Origins
from laminar.shuffle.stored.index import StoredIndex

_log = logging.getLogger(__name__)

# The size of a run is bounded because its rows are in memory twice while they are encoded.
RUN_BYTES_MIN: Final = 16 << 20
RUN_BYTES_MAX: Final = 64 << 20


def run_bytes(pool: BufferPool) -> int:
    """Return the target size of the runs of an output in ``pool``."""
    return min(RUN_BYTES_MAX, max(RUN_BYTES_MIN, pool.memory_limit_bytes // 4))


def merge_memory(pool: BufferPool) -> MergeMemory:
    """Return the memory that a merge of runs in ``pool`` may use."""
    size = run_bytes(pool)
    return MergeMemory(ahead_bytes=2 * size, window_bytes=size // 2)


class Output:
    """The stored rows of one task. One thread at a time may write; any thread may close.

    ``current_location`` returns the output's location, with the node's incarnation at that time.
    """

    def __init__(
        self,
        name: str,
        current_location: Callable[[], Location],
        owner: NodeId | None,
        pool: BufferPool,
        usage: Usage[PartitionBuffer],
    ) -> None:
        self.id = current_location().id
        self.name = name
        self.owner = owner
        self.pool = pool
        self.compress_spills = False
        self.lineage = NO_LINEAGE
        self.null_columns = 0
        self.began_ns = time.time_ns()
        self.buffer: PartitionBuffer | None = None
        """The rows; ``None`` until their schema is known."""
        self._current_location = current_location
        self._usage = usage
        self._lock = Lock()
        self._closed = False
        self._bare_handle: ShuffleOutput | None = None
        """The handle without its per-partition arrays; ``None`` until the output is finished."""
        self._selected: Numbers | None = None
        # Both lists are ascending, so that a binary search finds the runs of a partition.
        self._max_partition_up_to_run: list[int] = []
        self._min_partition_from_run: list[int] = []

    # -- writing ---------------------------------------------------------------------------

    def open(self, schema: pa.Schema) -> PartitionBuffer:
        """Return the buffer, which the first call creates. Raises ``ClosedError`` after a drop."""
        with self._lock:
            self.check_open()
            if self.buffer is None:
                self.buffer = self._new_buffer(schema)
                self.buffer._on_disk.saves_space = self.compress_spills
            return self.buffer

    def _new_buffer(self, schema: pa.Schema) -> PartitionBuffer:
        return PartitionBuffer(self.pool, schema, self._usage)

    def check_open(self) -> None:
        """Raise ``ClosedError`` if the output was dropped."""
        if self._closed:
            raise self._dropped_error()

    def add_run(self, schema: pa.Schema, step: Step) -> None:
        """Sort and encode ``step`` as a run. The step's list of batches is emptied to free them."""
        buffer = self.open(schema)
        concatenator = buffer._concatenator
        for segment in segments_of(step, concatenator, concatenator.for_sorting):
            buffer._add(segment)
            del segment  # frees its memory if the buffer has spilled it
        self.seal(buffer)

    def seal(self, buffer: PartitionBuffer, bytes_min: int = 1) -> None:
        """End the current run of the output's ``buffer``, if that run has ``bytes_min``."""
        buffer._seal(bytes_min)

    def finish(
        self,
        schema: pa.Schema,
        layout: Layout,
        origin: bytes | Origins | None = None,
        selected: Numbers | None = None,
    ) -> ShuffleOutput:
        """Make the output readable, and return a handle of its ``selected`` partitions.

        A copy or a merge passes the ``origin`` of its rows.
        """
        buffer = self.open(schema)
        for column in buffer._concatenator.pruned_columns:
            _note_pruning(self.name, schema.field(column).name)
        runs, index = self._complete(buffer)
        buffer._distinct = None  # frees the writer's dictionaries
        self._index_runs(runs)
        headers = {header for run in runs for header in run.shared_headers()}
        location = self._current_location()._replace(
            stored_bytes=sum(run.size_bytes for run in runs),
            largest_bytes=max((run.largest_bytes for run in runs), default=0),
            header_bytes=sum(size for _, size in headers),
            null_columns=self.null_columns,
            shared_bytes=_estimate_shared_bytes(runs),
        )
        rows, sizes = _partition_totals(runs, layout.partitions, selected)
        handle = ShuffleOutput(
            layout,
            location,
            origin or self.id,
            selected,
            rows,
            sizes,
            self.owner,
            index,
            self.lineage,
        )
        # After a concurrent drop, the handle would wrongly have no rows.
        self.open(schema)._check_open()
        self._selected = selected
        self._bare_handle = handle._without_partitions()
        return handle

    def _complete(self, buffer: PartitionBuffer) -> tuple[list[Run], StoredIndex | None]:
        """End the last run. Return all runs, and their index if they are in a store."""
        buffer._seal()
        return buffer._runs.copy(), None

    def discard(self) -> None:
        """Delete what a failed write has left outside this node."""

    def _index_runs(self, runs: list[Run]) -> None:
        first_partitions = [int(run.index.partitions[0]) for run in runs]
        last_partitions = [int(run.index.partitions[-1]) for run in runs]
        self._max_partition_up_to_run = list(accumulate(last_partitions, max))
        self._min_partition_from_run = list(accumulate(reversed(first_partitions), min))
        self._min_partition_from_run.reverse()

    def close(self) -> None:
        """Free the rows. A write in progress raises ``ClosedError``."""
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

    def runs(self, ranges: Ranges | None = None) -> list[Run] | None:
        """Return the runs that may have ``ranges``; ``None`` if it is unfinished or dropped."""
        if self._bare_handle is None or self.buffer is None:
            return None
        # A concurrent drop sets the error and then replaces the list, so read the list first.
        runs = self.buffer._runs
        if self.buffer._error is not None:
            return None
        if ranges and len(runs) > 1:  # of the many runs of a merged output, few have the rows
            first_run = bisect_left(self._max_partition_up_to_run, min(ranges)[0])
            return runs[first_run : bisect_left(self._min_partition_from_run, max(ranges)[1])]
        return runs

    @property
    def concatenator(self) -> Concatenator:
        """The concatenator of an output that has rows."""
        return cast("PartitionBuffer", self.buffer)._concatenator

    def handle(self) -> ShuffleOutput | None:
        """Rebuild the handle, or return ``None`` if the output is unfinished or dropped."""
        runs = self.runs()
        if runs is None or self._bare_handle is None:
            return None
        rows, sizes = _partition_totals(runs, self._bare_handle.partitions, self._selected)
        return self._bare_handle._with_partitions(self._selected, rows, sizes)


@lru_cache(maxsize=1024)  # one warning, however many outputs the shuffle has
def _note_pruning(shuffle: str, column: str) -> None:
    _log.warning(
        "shuffle %r: column %r has large categories that differ between batches, so its unused "
        "categories are dropped: to keep them and the codes, give all batches one dictionary",
        shuffle,
        column,
    )


def _partition_totals(
    runs: list[Run], partitions: int, selected: Numbers | None
) -> tuple[Numbers, Numbers]:
    """Return the row count and the bytes of each ``selected`` partition; ``None`` selects all."""
    rows, sizes = np.zeros((2, partitions), np.int64)
    for run in runs:
        rows[run.index.partitions] += run.index.rows
        sizes[run.index.partitions] += run.partition_bytes()
    if selected is not None:
        rows = rows[selected]
        sizes = sizes[selected]
    return narrowed(rows), narrowed(sizes)


def _estimate_shared_bytes(runs: list[Run]) -> int:
    """Estimate the bytes of other partitions that are fetched with a range of partitions.

    In each chain of runs, each end of the range adds about half of a shared block.
    """
    shared_block_bytes = max((run.shared_block_bytes() for run in runs), default=0)
    return shared_block_bytes * (len(chain_starts(runs)) + 1)
