"""The memory budget of a SQL worker, and the sizes of tasks and batches that follow from it.

Half of the limit is DataFusion's pool, a quarter buffers shuffled rows, and the remainder is for
the tasks' inputs and batches in flight.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.arrow.row_sizes import bounded_slices
from laminar.io.memory_budget import LEAF_BYTES_MIN, MIB
from laminar.io.nested import children, leaf_count, storage
from laminar.io.read.file_facts import fixed_bytes

MERGED_RUNS_MAX: Final = 8
"""The spilled runs that a task merges at a time; each takes four batches. By default DataFusion
takes the whole pool for a merge, and the operators that run beside it fail."""

HASH_TABLE_ROW_BYTES: Final = 32

WIDE_ROW_BYTES: Final = 1024
"""Narrower rows keep the batch size that follows from the query's tables."""

BATCH_EXCESS_MAX: Final = 8
"""Rows that are wider than expected may enlarge a batch by this factor."""


def has_fixed_size(data_type: pa.DataType) -> bool:
    """Whether all values of a type have the same size."""
    stored = storage(data_type)
    if pa.types.is_fixed_size_list(stored) or pa.types.is_struct(stored):
        return all(has_fixed_size(child.type) for child in children(stored).values())
    return fixed_bytes(stored) is not None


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
    def held_bytes(self) -> int:
        """The largest input that a task keeps in memory, instead of writing it to files."""
        return self.engine_bytes // 8 // self.threads

    @property
    def task_bytes(self) -> int:
        """The input size up to which small partitions are combined into one task."""
        return min(64 * MIB, self.held_bytes)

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

    @property
    def merged_row_bytes_max(self) -> int:
        """The widest row with which a task's usual share of the pool can merge two spilled runs."""
        return self.engine_bytes // (4 * self.threads - 1) // (2 * 4)

    @property
    def function_result_bytes(self) -> int:
        """The size of a batch of a Python function's values that is worth restarting a query."""
        return max(32 * MIB // self.threads, BATCH_EXCESS_MAX * self.batch_bytes)

    def batch_rows(self, row_bytes: float) -> int:
        """DataFusion's batch size for a table, of whose ``row_bytes`` a query may read few."""
        rows = int(self.batch_bytes / max(1.0, row_bytes))
        return max(128, min(16_384, rows))  # a larger batch leaves the CPU's cache

    def fit_batch_rows(self, rows: int, row_bytes: float) -> int:
        """Lower a batch size, down to one row, for rows that are known to have ``row_bytes``."""
        if row_bytes < WIDE_ROW_BYTES:
            return rows
        return max(1, min(rows, int(self.batch_bytes / row_bytes)))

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
        for part in bounded_slices(batch.slice(start, rows), 2 * size_bytes):
            # A copy, because string views of a slice would still refer to all of the text.
            yield pa.concat_batches([part])  # type: ignore[attr-defined]
