"""One input of a function on one worker: shuffled, broadcast or already partitioned."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from typing import Final

import pyarrow as pa

from laminar.errors import FunctionError, InputError, LaminarError, PartitioningError
from laminar.io.memory_budget import MIB
from laminar.io.naming import partition_of
from laminar.io.read.plan import Split
from laminar.io.read.text.long_records import PROCESS_LOCK
from laminar.io.schema import conform, physical_schema, unpack_schema
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.repartition.planner.compute_plan import with_select
from laminar.repartition.planner.split_reader import SplitReader
from laminar.repartition.protocol import InputPlan
from laminar.repartition.spec import JobSpec
from laminar.repartition.worker.heavy_hitters import HeavyHitters
from laminar.shuffle.arrow.codec import size_of
from laminar.shuffle.arrow.readers import RepeatableReader
from laminar.shuffle.buffer.partition_buffer import BufferPool

SAMPLED_ROWS: Final = 50_000
"""Approximate sample size when an oversized partition is searched for a hot key."""

DECODED_ROWS: Final = 2048
"""Rows decoded at a time to measure their size."""


class FunctionInput:
    """Serves the partitions of one input. All methods may block on I/O."""

    def __init__(
        self, name: str, spec: JobSpec, plan: InputPlan, hash_name: HashName, pool: BufferPool
    ) -> None:
        self.name = name
        self.shuffled = plan.shuffled
        self.error: LaminarError | None = None
        """Why a read failed; the function may have wrapped or ignored the exception."""
        self._spec = with_select(spec, plan.select)
        self._plan = plan
        self._hash = hash_name
        self._scratch = pool.spill_dir
        self._schema = unpack_schema(plan.schema)
        self.buffer = pool.buffer(physical_schema(self._schema, plan.layout.dictionary_columns))
        self._broadcast_bytes = 0
        self._in_place = bool(spec.by) and not plan.shuffled
        self._splits: dict[int | None, list[Split]] = defaultdict(list)
        for split in plan.splits if self._in_place else ():
            self._splits[partition_of(split.source)].append(split)

    def split_reader(self) -> Callable[[Split], Iterator[pa.RecordBatch]]:
        """A function for one thread that reads splits, with their keys cast for the shuffle."""
        reader = SplitReader(self._spec, self._plan.layout, None, self._scratch, PROCESS_LOCK)

        def read(split: Split) -> Iterator[pa.RecordBatch]:
            batches = filter(len, reader.batches(split))  # an empty input's key may not cast
            return (conform(batch, self.buffer.schema) for batch in batches)

        return read

    def load_broadcast(self) -> None:
        """Read the whole input if it is broadcast."""
        if self._spec.by:
            return
        limit, read = self._spec.memory_limit_bytes, self.split_reader()
        for split in self._plan.splits:
            for batch in read(split):
                self.buffer.add(batch, [(0, 0, batch.num_rows)])
                self._broadcast_bytes += self._decoded_bytes(batch)
                if max(self._broadcast_bytes, self.buffer.size_bytes[0]) > limit:
                    raise InputError(
                        f"broadcast input {self.name!r} exceeds the memory limit of "
                        f"{limit // MIB:,} MiB: partition it by a key, or raise the limit"
                    )

    def check(self, partition: int) -> tuple[int, str | None]:
        """Verify a partition; returns its size in bytes, and a warning if it has a hot key."""
        if not self._spec.by:
            return max(self._broadcast_bytes, self.buffer.size_bytes[0]), None
        rows, size = self.buffer.rows[partition], self.buffer.size_bytes[partition]
        if self._in_place:
            rows = self._verified_rows(partition)
            size = round(rows * self._plan.layout.row_bytes)
        elif rows * self._plan.layout.row_bytes > self._spec.memory_limit_bytes:
            size = max(size, sum(map(self._decoded_bytes, self._rows(partition))))
        oversized = size > self._spec.memory_limit_bytes
        return size, self._hot_key(partition, rows, size) if oversized else None

    def reader(self, partition: int) -> pa.RecordBatchReader:
        """The function's argument."""

        def batches() -> Iterator[pa.RecordBatch]:
            try:
                for batch in filter(len, self._rows(partition)):
                    yield conform(batch, self._schema)
            except LaminarError as error:
                self.error = error
                raise

        return RepeatableReader(
            self._schema, batches, lambda why: FunctionError(f"input {self.name!r} {why}")
        )

    def _decoded_bytes(self, batch: pa.RecordBatch) -> int:
        """The size that the function sees; the buffer keeps repeated text dictionary-encoded."""
        size = size_of(batch)
        for column, field in zip(batch.columns, self._schema, strict=True):
            if column.type != field.type:
                starts = range(0, len(column), DECODED_ROWS)
                size += sum(column.slice(at, DECODED_ROWS).cast(field.type).nbytes for at in starts)
        return size

    def _rows(self, partition: int) -> Iterable[pa.RecordBatch]:
        if self._in_place:
            return self._from_files(partition)
        return self.buffer.reader(partition if self.shuffled else 0)

    def _from_files(
        self, partition: int, columns: Sequence[str] | None = None
    ) -> Iterator[pa.RecordBatch]:
        # A reader of its own: an engine may still be reading ahead in the previous partition.
        with closing(SplitReader(self._spec, self._plan.layout, columns, self._scratch)) as reader:
            for split in self._splits[partition]:
                yield from reader.batches(split)

    def _verified_rows(self, partition: int) -> int:
        spec, rows = self._spec, 0
        partitioner = HashPartitioner(spec.by, ["all"], spec.partitions, hash=self._hash)
        for keys in self._from_files(partition, spec.by):
            rows += keys.num_rows
            if (partitioner.vnodes(keys) != partition).any():
                raise PartitioningError(
                    f"input {self.name!r} has keys of other partitions in the files of partition "
                    f"{partition}, so it must be shuffled"
                )
        return rows

    def _hot_key(self, partition: int, rows: int, size: int) -> str | None:
        limit = self._spec.memory_limit_bytes
        sample = HeavyHitters(self._spec.by, every=rows // SAMPLED_ROWS | 1)
        for batch in self._rows(partition):
            sample.add(batch)
        for key, count in sample.top().items():
            share = count / sample.rows
            if size * share > limit:
                return (
                    f"warning: input {self.name!r} has a hot key, {key}, in partition {partition}: "
                    f"about {rows * share:,.0f} rows and {size * share / MIB:,.0f} MiB, above the "
                    f"memory limit of {limit // MIB:,} MiB. Its rows stream from disk; if the job "
                    "is slow or runs out of memory, filter the key out, or add a column to the key"
                )
        return None
