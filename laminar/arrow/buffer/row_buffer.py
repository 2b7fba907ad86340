"""Buffers a worker's rows until they fill a row group, and selects the partitions to flush.

Invariant: the buffered rows, including the memory they keep alive, take at most the limit plus one
batch, and every flush frees at least half of that. No I/O.

Batches are kept as they arrive, sorted by partition, and indexed by row ranges (runs) instead of
slices: a slice has a per-column overhead, which for a wide table exceeds the size of the rows.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import accumulate
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.arrow.row_sizes import bounded_spans
from laminar.arrow.unifying import concat
from laminar.partition.gather import is_view
from laminar.support.schema_cache import once_per_schema

COLUMN_OVERHEAD_BYTES: Final = 512
"""Arrow's memory overhead per column of a batch."""

RUN_OVERHEAD_BYTES: Final = 256
"""Memory overhead per run."""

MERGED_BYTES_MAX: Final = 256 << 20
"""Maximum size of concatenated rows; string offsets are limited to 2 GiB."""

_TEXT_DICTIONARY: Final = pa.dictionary(pa.int32(), pa.string())


class Run(NamedTuple):
    """Neighbouring rows of one partition in a batch."""

    partition: int
    batch: pa.RecordBatch
    start: int
    stop: int
    size_bytes: int

    @property
    def rows(self) -> pa.RecordBatch:
        """The rows, as a zero-copy slice of their batch."""
        return self.batch.slice(self.start, self.stop - self.start)


class Holding:
    """Buffered rows by partition; a flush is due when they reach ``limit_bytes``."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._runs: dict[int, list[Run]] = {}
        self._bytes: dict[int, int] = {}
        self.size_bytes = 0
        """The size of all buffered rows, including overhead."""

    @property
    def largest_bytes(self) -> int:
        return max(self._bytes.values(), default=0)

    def add(self, batch: pa.RecordBatch, stretches: Iterable[tuple[int, int, int]]) -> None:
        """Add ``batch``, which must own its memory; ``stretches`` are (partition, start, stop)."""
        size = size_of(batch) + COLUMN_OVERHEAD_BYTES * batch.num_columns
        row_bytes = size / max(1, batch.num_rows)
        for partition, start, stop in stretches:
            size = RUN_OVERHEAD_BYTES + round(row_bytes * (stop - start))
            run = Run(partition, batch, start, stop, size)
            self._runs.setdefault(partition, []).append(run)
            self._bytes[partition] = self._bytes.get(partition, 0) + size
            self.size_bytes += size

    def due(self) -> dict[int, list[Run]]:
        """Remove and return the runs to write now; empty below the limit.

        At the limit, all partitions are flushed except those under half the mean size, which would
        make undersized row groups.
        """
        if self.size_bytes < self.limit_bytes:
            return {}
        fair_share = self.size_bytes / (2 * len(self._runs))
        chosen = [partition for partition, size in self._bytes.items() if size >= fair_share]
        taken = {partition: self._runs.pop(partition) for partition in chosen}
        self._keep([run for runs in self.rest().values() for run in runs])
        return taken

    def rest(self) -> dict[int, list[Run]]:
        """Remove and return all runs."""
        taken, self._runs = self._runs, {}
        self._bytes, self.size_bytes = {}, 0
        return taken

    def _keep(self, runs: list[Run]) -> None:
        """Copy ``runs`` and buffer them again, releasing the batches they shared with others."""
        for piece in _pieces(runs):
            ends = list(accumulate((run.stop - run.start for run in piece), initial=0))
            partitions = [run.partition for run in piece]
            self.add(_copied(piece), zip(partitions, ends, ends[1:], strict=False))


def merged(runs: list[Run]) -> list[pa.RecordBatch]:
    """Copy the rows of all runs into one batch, or several above ``MERGED_BYTES_MAX``."""
    return [_copied(piece) for piece in _pieces(runs)]


@once_per_schema
def is_flat(schema: pa.Schema) -> bool:
    """Whether all columns can be sliced and concatenated cheaply, and without side effects."""
    return all(
        kind == _TEXT_DICTIONARY
        if isinstance(kind, pa.DictionaryType)
        else not (kind.num_fields or isinstance(kind, pa.BaseExtensionType) or is_view(kind))
        for kind in schema.types
    )


def _pieces(runs: list[Run]) -> list[list[Run]]:
    """Group consecutive runs up to ``MERGED_BYTES_MAX``; a larger run is a group by itself."""
    sizes = np.array([run.size_bytes for run in runs], np.int64)
    return [runs[span] for span in bounded_spans(sizes, MERGED_BYTES_MAX)]


def _copied(runs: list[Run]) -> pa.RecordBatch:
    batches = [run.rows for run in runs]
    if len(batches) == 1:
        only = batches[0]
        half = only.num_rows // 2
        batches = [only.slice(0, half), only.slice(half)]  # one batch alone would not be copied
    return concat(batches)


def sample(groups: Iterable[list[Run]], rows: int) -> pa.Table:
    """About ``rows`` rows in total from the start of each group, without copying."""
    taken: list[pa.RecordBatch] = []
    groups = list(groups)
    share = -(-rows // max(1, len(groups)))
    for runs in groups:
        left = share
        for run in runs:
            taken.append(run.rows.slice(0, left))
            left -= taken[-1].num_rows
            if not left:
                break
    return pa.Table.from_batches(taken)
