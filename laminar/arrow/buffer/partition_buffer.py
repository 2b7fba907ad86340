"""Rows by partition: in memory while they fit, spilled as blocks beyond that.

Invariant: between calls, the buffers of a pool together hold at most its memory limit, and a
partition has its rows in order of arrival. A spill that fails loses no rows: only the buffer that
needed the room fails.

Rows arrive as segments, which are merged and encoded into runs of blocks when they are spilled or
sealed. Spill files have no directory entry, so the kernel frees them however the process ends. All
methods are thread-safe and may block on the disk: call them in a worker thread.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from pathlib import Path
from threading import RLock
from typing import Final, Self, TypeAlias, cast

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer import blocks
from laminar.arrow.buffer.blocks import Block, BlockSlice, Run, select
from laminar.arrow.buffer.decoding import BlockDecoder, with_schema
from laminar.arrow.buffer.row_buffer import COLUMN_OVERHEAD_BYTES
from laminar.arrow.buffer.segments import (
    UNCOPIED_GRAINS,
    Numbers,
    PartitionIndex,
    Segment,
    joined,
    merge_blocks,
    merged,
    segment_of,
    sized,
    slices,
    totals,
)
from laminar.arrow.buffer.sorted_run import SortedRun, sorted_runs
from laminar.arrow.buffer.spill_area import SpillArea, SpilledBlocks
from laminar.arrow.buffer.usage import Usage
from laminar.arrow.codec import Piece, size_of
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.fixed_schema import FixedSchema
from laminar.arrow.ipc_limits import check_carried
from laminar.arrow.pruning import DistinctDictionaries
from laminar.arrow.readers import reader_of
from laminar.config.arguments import checks_arguments
from laminar.config.places import spill_folders
from laminar.config.sizes import size_bytes
from laminar.errors import ClosedError, ConfigError, ProtocolError, SpillError
from laminar.partition.gather import gather_rows, ranges
from laminar.support.forks import is_free, refuse_after_fork

Folder: TypeAlias = str | os.PathLike[str]
SpillFolders: TypeAlias = Folder | Sequence[Folder] | None

BATCH_BYTES: Final = 2 << 20
"""The rows of a partition are concatenated up to this size when they are read."""

MERGE_BYTES: Final = 32 << 20
MERGED_SEGMENTS_MIN: Final = 4
"""The fewest new segments that are merged into one, if each has few rows per partition."""

SEGMENT_OVERHEAD_BYTES: Final = 1024

SHARED_BYTES_MAX: Final = 240 << 10
SHARED_BLOCKS: Final = 128
"""In retained output, the small partitions of a run share about this many blocks, up to that size.
Smaller blocks would cost more calls than their rows are worth, in writing and in merging. With its
metadata, a block still fits the smallest read of a merge."""

SHARED_BLOCKS_PER_READ: Final = 3
"""Readers of many neighbouring partitions allow larger blocks; each wastes about one."""


def folders_of(spill_dir: SpillFolders) -> tuple[Path, ...]:
    """The folders that ``spill_dir`` names."""
    folders = spill_folders(tempfile.gettempdir() if spill_dir is None else spill_dir)
    return tuple(map(Path, folders))


def check_no_spill_dir(spill_dir: SpillFolders) -> None:
    """Raise ``ConfigError`` for a ``spill_dir`` beside a pool, which has folders of its own."""
    if spill_dir is not None:
        raise ConfigError("memory_limit is a BufferPool: pass spill_dir to the pool instead")


@checks_arguments()
class BufferPool:
    """A memory budget and spill folders, shared by any number of partition buffers.

    Above the limit, the buffer that holds the most is spilled. ``spill_dir`` is one folder or a
    list of them, by default the system's temporary directory. They take turns, and a full or
    failing one is skipped. :class:`~laminar.errors.SpillError` is raised at once if no file can be
    created in any. Leaving the ``with`` block closes all buffers.
    """

    _has_disk = True

    def __init__(self, memory_limit_bytes: int | str, spill_dir: SpillFolders = None) -> None:
        memory_limit_bytes = size_bytes(memory_limit_bytes, "memory_limit_bytes")
        if memory_limit_bytes < 0:
            raise ConfigError(f"the memory limit must not be negative, got {memory_limit_bytes}")
        self.memory_limit_bytes = memory_limit_bytes
        self.spilled_bytes = 0
        """Bytes that its buffers have written to spill files, including those that are closed."""
        folders = folders_of(spill_dir) if self._has_disk else ()
        self._area = SpillArea(folders)
        self.spill_dir = folders[0] if folders else Path(os.devnull)
        """The first spill folder."""
        self._lock = RLock()
        """Serialises the use of the disks. It is acquired before the lock of a buffer."""
        self._usage: Usage[PartitionBuffer] = Usage()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def buffer(self, schema: pa.Schema) -> PartitionBuffer:
        """Create an empty buffer; raises ``SchemaError`` if Arrow IPC cannot store ``schema``."""
        return PartitionBuffer(self, schema)

    @property
    def memory_bytes(self) -> int:
        """Bytes that all buffers hold in memory."""
        return self._usage.memory_bytes

    def shrink(self, memory_bytes: int) -> None:
        """Spill until at most ``memory_bytes`` remain in memory.

        Raises ``SpillError`` if the disks are full; all buffers then still have their rows.
        """
        while self.memory_bytes > max(0, memory_bytes):
            with self._lock:
                largest = self._usage.largest()
                if largest is not None and self.memory_bytes > memory_bytes:
                    largest._spill_run()

    def close(self) -> None:
        """Close all buffers."""
        for buffer in self._usage.buffers():
            buffer.close()


class MemoryPool(BufferPool):
    """A pool without a disk. Its writers keep the limit, by exporting their rows."""

    _has_disk = False

    def shrink(self, memory_bytes: int) -> None:
        """Do nothing."""


class PartitionBuffer:
    """The rows of one input, by partition. Created by :meth:`BufferPool.buffer`.

    If there is no room for added rows, the buffer frees all its rows and every later call raises.
    """

    def __init__(
        self, pool: BufferPool, schema: pa.Schema, _retained: Usage[PartitionBuffer] | None = None
    ) -> None:
        check_carried(schema)
        self.schema = schema
        self.memory_bytes = 0
        """Bytes held in memory."""
        self.spilled_bytes = 0
        """Bytes written to spill files."""
        self._pool = pool
        self._fixed = FixedSchema(schema)
        self._is_retained = _retained is not None
        self._usages = [pool._usage] if _retained is None else [pool._usage, _retained]
        self._concatenator = Concatenator(schema)
        may_prune = self._is_retained and self._concatenator.encoded_columns
        self._distinct = DistinctDictionaries() if may_prune else None
        """Kept while a retained output with dictionaries is written."""
        self._shared_bytes = self._concatenator.grain_bytes
        """The size of the blocks that small partitions share."""
        self._block_bytes = blocks.BLOCK_BYTES
        self._read_share = 0.0
        """The share of the partitions that a reader takes at once, if that is known."""
        self._lock = RLock()
        self._runs: list[Run] = []
        """The older rows. A run may move to the disk at any time."""
        self._spilled_runs = 0
        self._on_disk = SpilledBlocks()
        self._segments: list[Segment] = []
        self._segment_bytes = 0
        self._settled = self._settled_bytes = 0
        """The segments that are no longer considered for a merge."""
        self._dictionaries: set[int] = set()
        self._totals: list[Sequence[Numbers]] = []
        """Partitions, with their rows and bytes, yet to be summed."""
        self._counters: list[Counter[int]] | None = None
        self._error: ClosedError | SpillError | None = None
        self._add_memory(0)
        if not self._is_retained:  # an output is read through its node, which a child cannot use
            refuse_after_fork(self, "partition buffer", unless=lambda buffer: is_free(buffer._lock))

    def _add_memory(self, size_bytes: int) -> None:
        self.memory_bytes += size_bytes
        for usage in self._usages:
            usage.record(self, self.memory_bytes, self.spilled_bytes)

    @property
    def rows(self) -> Counter[int]:
        """Rows added, by partition."""
        return self._counted()[0]

    @property
    def size_bytes(self) -> Counter[int]:
        """Estimated Arrow size by partition, spilled or not."""
        return self._counted()[1]

    def _counted(self) -> list[Counter[int]]:
        with self._lock:
            if self._counters is None and self._totals:
                partitions, *sums = (array.tolist() for array in self._sum())
                self._counters = [
                    Counter(dict(zip(partitions, amounts, strict=True))) for amounts in sums
                ]
            return self._counters or [Counter(), Counter()]

    def _sum(self) -> Sequence[Numbers]:
        self._totals = [totals(*zip(*self._totals, strict=True))]
        return self._totals[0]

    # -- adding ----------------------------------------------------------------------------

    def add(self, batch: pa.RecordBatch, runs: Iterable[tuple[int, int, int]]) -> None:
        """Add ``batch``, whose rows are covered by ``runs`` of ``(partition, start, stop)``.

        The batch may be kept, so it should not be a small slice of a large one. Raises
        ``SchemaError`` for another schema and ``SpillError`` if the disks are full.
        """
        self._fixed.check(batch.schema)
        self._check_open()
        if not (filled := [run for run in runs if run[2] > run[1]]):
            return
        partitions, starts, stops = np.array(filled, np.int64).T
        if starts[0] or stops[-1] != batch.num_rows or (starts[1:] != stops[:-1]).any():
            batch = gather_rows(batch, ranges(starts, stops - starts))
        if (partitions[1:] > partitions[:-1]).all():
            self._add(Segment(batch, PartitionIndex(partitions, stops - starts), size_of(batch)))
        else:
            self._add(segment_of(batch, np.repeat(partitions, stops - starts)))

    def _add_rows(self, batch: pa.RecordBatch, numbers: Numbers, *, borrowed: bool) -> int:
        """Add rows by partition ``numbers``, copying ``borrowed`` ones. Return their size."""
        self._fixed.check(batch.schema)
        if not batch.num_rows:
            return 0
        if self._is_retained:  # its rows are read only from blocks
            batch = self._concatenator.for_sorting(batch)
        segment = segment_of(batch, numbers)
        if borrowed and segment.batch is batch:
            own = self._concatenator.copy(batch)
            segment = Segment(own, segment.by_partition, size_of(own))
        self._add(segment)
        return segment.size_bytes

    def _add(self, segment: Segment) -> None:
        with self._lock:
            self._check_open()
            self._hold(segment)
            if self._distinct is not None:
                self._watch_dictionaries(self._distinct, segment.batch)
            if not self._is_retained:  # an output's handle has its sizes
                index = segment.by_partition
                self._totals.append((index.partitions, index.rows, segment.partition_bytes))
            self._counters = None
            if len(self._totals) > 16:
                self._sum()
            fresh_bytes = self._segment_bytes - self._settled_bytes
            if fresh_bytes >= min(MERGE_BYTES, self._pool.memory_limit_bytes // 4):
                self._settle()
        self._make_room()

    def _watch_dictionaries(self, distinct: DistinctDictionaries, batch: pa.RecordBatch) -> None:
        pruned = self._concatenator.pruned_columns
        distinct.add(batch, set(self._concatenator.encoded_columns).difference(pruned))
        self._concatenator.pruned_columns = [*pruned, *distinct.pop_columns_to_prune()]

    def _hold(self, segment: Segment) -> None:
        size = segment.size_bytes + segment.by_partition.size_bytes + SEGMENT_OVERHEAD_BYTES
        size += COLUMN_OVERHEAD_BYTES * len(self.schema)
        # A dictionary is charged once, however many batches share it.
        found = self._concatenator.dictionary_buffers(segment.batch)
        size += sum(
            buffer_bytes
            for address, buffer_bytes in found.items()
            if address not in self._dictionaries
        )
        self._dictionaries.update(found)
        self._segments.append(segment)
        self._segment_bytes += size
        self._add_memory(size)

    def _settle(self) -> None:
        """Merge the new segments if reading them by partition would cost more than that."""
        fresh = self._segments[self._settled :]
        pieces = sum(len(segment.by_partition.partitions) + 4 for segment in fresh)
        small = (
            sum(fresh_segment.size_bytes for fresh_segment in fresh)
            < pieces * self._concatenator.grain_bytes
        )
        worthwhile = small and len(fresh) >= MERGED_SEGMENTS_MIN
        if worthwhile and (
            combined := merged(fresh, -sys.maxsize, sys.maxsize, self._concatenator)
        ):
            kept = self._segments[: self._settled]
            self._drop_segments()
            for segment in (*kept, combined):
                self._hold(segment)
        self._settled, self._settled_bytes = len(self._segments), self._segment_bytes

    def _drop_segments(self) -> None:
        self._add_memory(-self._segment_bytes)
        self._segments, self._dictionaries = [], set()
        self._segment_bytes = self._settled = self._settled_bytes = 0

    def _make_room(self) -> None:
        try:
            try:
                self._pool.shrink(self._pool.memory_limit_bytes)
            except SpillError:
                if self._pool._usage.largest() in (self, None):
                    raise
                self.spill()  # the disks may have room for this smaller buffer
        except SpillError as error:
            self._close(SpillError(str(error)))
            raise

    # -- encoding --------------------------------------------------------------------------

    def spill(self) -> None:
        """Move all resident rows to disk. Raises ``SpillError``, which loses none of them."""
        with self._pool._lock, self._lock:
            self._check_open()
            while self.memory_bytes:
                self._spill_run()

    def _spill_run(self) -> None:
        """Write the oldest resident run, or else the segments."""
        write = self._pool._area.write
        with self._lock:
            spilled_before, extents_before = self.spilled_bytes, len(self._on_disk.extents)
            if self._spilled_runs < len(self._runs):
                resident = self._runs[self._spilled_runs]
                encoded: tuple[PartitionIndex, Iterable[Block]] = resident.index, resident
                if isinstance(resident, SortedRun) and resident.segment is not None:
                    encoded = self._encoded([resident.segment], resident.size_bytes)
                run = write(*encoded, self.schema, self._on_disk)
                self.spilled_bytes = self._on_disk.size_bytes
                self._add_memory(-resident.memory_bytes)
                resident.move_to(run)
            elif self._segments:
                encoded = self._encoded(self._segments, self._segment_bytes)
                self._runs.append(write(*encoded, self.schema, self._on_disk))
                self.spilled_bytes = self._on_disk.size_bytes
                self._drop_segments()
            else:
                return
            if not self._is_retained:
                for extent in self._on_disk.extents[extents_before:]:
                    extent.file.share()
            self._spilled_runs += 1
            self._pool.spilled_bytes += self.spilled_bytes - spilled_before

    def _seal(self, bytes_min: int = 1) -> None:
        """For retained output: make runs of the segments in memory, if they have ``bytes_min``."""
        with self._lock:
            if not self._has_run(bytes_min):
                return
            runs: Sequence[Run] = sorted_runs(self._segments, self._concatenator, self._block_bytes)
            runs = runs or [Run(*self._encoded(self._segments, self._segment_bytes))]
            self._runs += runs
            self._drop_segments()
            self._add_memory(sum(run.memory_bytes for run in runs))
        self._make_room()

    def _export(
        self, write: Callable[[PartitionIndex, Iterator[Block]], None], bytes_min: int = 1
    ) -> None:
        """For stored output: pass the segments to ``write`` as a run, unless older rows remain."""
        with self._lock:
            if self._has_run(bytes_min) and not self._runs:
                write(*self._encoded(self._segments, self._segment_bytes))
                self._drop_segments()

    def _has_run(self, bytes_min: int) -> bool:
        self._check_open()
        if not self._segments:
            return False
        # Every run has a header, so the first dictionaries are no reason to end this one.
        dictionaries = self._concatenator.dictionary_buffers(self._segments[0].batch)
        return self._segment_bytes - sum(dictionaries.values()) >= bytes_min

    def _encoded(
        self, segments: list[Segment], size_bytes: int
    ) -> tuple[PartitionIndex, Iterator[Block]]:
        if self._is_retained:
            wanted = min(SHARED_BYTES_MAX, size_bytes // SHARED_BLOCKS)
            per_read = int(size_bytes * self._read_share)
            for_readers = min(blocks.BLOCK_BYTES // 2, per_read // SHARED_BLOCKS_PER_READ)
            self._shared_bytes = max(self._shared_bytes, wanted, for_readers)
        index, batches = merge_blocks(
            segments, self._concatenator, self._block_bytes, self._shared_bytes
        )
        return index, blocks.encode(
            batches, self._concatenator, self._block_bytes, self._dictionaries
        )

    # -- reading ---------------------------------------------------------------------------

    def reader(self, partition: int) -> pa.RecordBatchReader:
        """Stream the rows added to ``partition`` so far; valid until the buffer is closed.

        A partition can be read any number of times. An empty one has one batch without rows.
        Threads that share one reader get each batch once between them.
        """
        number = int(partition)
        with self._lock:
            self._check_open()
            self._settle()
            resident = list(slices(self._segments, number, number + 1))
            rows = self._rows(self._runs.copy(), resident, number)
        return reader_of(self.schema, rows)

    def _rows(
        self, runs: list[Run], resident: list[Piece], partition: int
    ) -> Iterator[pa.RecordBatch]:
        spilled = joined(
            sized(self._spilled(runs, partition)), self._concatenator, BATCH_BYTES // 8
        )
        alone_bytes = UNCOPIED_GRAINS * self._concatenator.grain_bytes
        for batches in (spilled, joined(resident, self._concatenator, BATCH_BYTES, alone_bytes)):
            for batch in batches:
                self._check_open()  # misuse must fail on small inputs too
                yield with_schema(batch, self.schema)

    def _spilled(self, runs: list[Run], partition: int) -> Iterator[pa.RecordBatch]:
        decoder = BlockDecoder(self.schema)
        for found in cast("Iterator[BlockSlice]", select(runs, [(partition, partition + 1)])):
            self._check_open()
            try:
                yield decoder.decode(found)
            except SpillError:
                self._check_open()  # the disk is not at fault if another thread has freed the block
                raise
            except ProtocolError as error:
                self._check_open()
                raise SpillError(
                    f"{found.block.place} is corrupt: {error.detail}; check that disk, and run "
                    "the shuffle again"
                ) from error

    def close(self) -> None:
        """Free the memory and the disk space. Idempotent."""
        self._close(ClosedError("the partition buffer is closed; read before closing it"))

    def _close(self, error: ClosedError | SpillError) -> None:
        with self._pool._lock, self._lock:
            if self._error is None:
                self._error = error
                self._drop_segments()
                for usage in self._usages:
                    usage.remove(self)
                self._runs, self.memory_bytes, self._distinct = [], 0, None
                self._pool._area.release(self._on_disk.extents)

    def _check_open(self) -> None:
        if self._error is not None:
            raise copy(self._error)  # or it would collect the frames of all callers
