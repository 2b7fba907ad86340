"""The memory budget of a SQL worker, and the sizes of tasks and batches that follow from it.

Half of the limit is DataFusion's pool, a quarter buffers shuffled rows, and the remainder is for
batches in flight.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.io.memory_budget import LEAF_BYTES_MIN, MIB
from laminar.io.nested import leaf_count

MERGED_RUNS_MAX: Final = 8
"""The spilled runs that a task merges at a time; each takes four batches. By default DataFusion
takes the whole pool for a merge, and the operators that run beside it fail."""

HASH_TABLE_ROW_BYTES: Final = 32


def hash_table_bytes(rows: float, size_bytes: float) -> float:
    """The memory of a join's build side, whose batches are concatenated."""
    return 2 * size_bytes + HASH_TABLE_ROW_BYTES * rows


@dataclass(frozen=True, slots=True)
class Memory:
    """The shares of the memory limit of a worker that runs ``threads`` tasks at a time."""

    limit_bytes: int
    threads: int = 1
    sorts_per_thread: int = 1
    """The sorts that each thread has open at the same time, which divide its batch size."""

    @property
    def engine_bytes(self) -> int:
        """DataFusion's pool, for hash tables and sorts."""
        return self.limit_bytes // 2

    @property
    def buffer_bytes(self) -> int:
        """The memory for shuffled rows; further rows are spilled to disk."""
        return self.limit_bytes // 4

    @property
    def broadcast_bytes(self) -> int:
        """The part of DataFusion's pool for the broadcast joins of a stage."""
        return self.engine_bytes // 2

    @property
    def task_bytes(self) -> int:
        """The input size up to which small partitions are combined into one task."""
        return min(64 * MIB, self.engine_bytes // 8 // self.threads)

    @property
    def sort_task_bytes(self) -> int:
        """The input size that a task can sort without spilling.

        A sort reserves over twice its input, and spills beyond a third of its thread's pool.
        """
        return min(self.task_bytes, self.engine_bytes // 11 // self.threads)

    @property
    def build_bytes(self) -> int:
        """The part of DataFusion's pool for a task's partition of a build side."""
        return self.engine_bytes // 2 // self.threads

    @property
    def key_range_max(self) -> int:
        """The widest range of join keys for which a task can afford four bytes per value."""
        return min(4 << 20, self.engine_bytes // 256 // self.threads)

    @property
    def row_group_bytes(self) -> int:
        """The most that a scan may read of one row group, which DataFusion holds whole."""
        return max(32 * MIB, self.limit_bytes // 8) // self.threads

    @property
    def has_room_for_views(self) -> bool:
        """Whether scans can afford to read text as Arrow string views.

        A batch of string views is charged for every Parquet page that it refers to.
        """
        return self.engine_bytes // self.threads >= 128 * MIB

    @property
    def batch_bytes(self) -> int:
        """The size of the batches that operators pass on."""
        return self.engine_bytes // 64 // self.threads // self.sorts_per_thread

    def batch_rows(self, row_bytes: float) -> int:
        """DataFusion's batch size for rows of ``row_bytes`` each."""
        rows = int(self.batch_bytes / max(1.0, row_bytes))
        return max(128, min(16_384, rows))  # a larger batch leaves the CPU's cache

    def input_batch_bytes(self, merged: int = 1) -> int:
        """The size of the batches of a task that reads ``merged`` inputs at the same time."""
        return min(self.batch_bytes, self.engine_bytes // 8 // merged)


def split_batch(batch: pa.RecordBatch, size_bytes: int) -> Iterator[pa.RecordBatch]:
    """Copy a large batch into batches of about ``size_bytes``.

    Slices would not do: DataFusion charges each slice for the whole batch.
    """
    total_bytes = size_of(batch)
    if total_bytes <= 2 * size_bytes:
        yield batch
        return
    size_bytes = max(size_bytes, LEAF_BYTES_MIN // 2 * leaf_count(batch.schema))
    rows = max(1, len(batch) * size_bytes // total_bytes)
    for start in range(0, len(batch), rows):
        # A copy, because string views of a slice would still refer to all of the text.
        yield pa.concat_batches([batch.slice(start, rows)])  # type: ignore[attr-defined]
