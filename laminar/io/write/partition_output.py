"""Writes one partition's files, optionally sorted and split by folder and size.

Without :class:`OutputOptions`, rows are appended to the partition's file as they arrive. With them,
rows are spilled in runs sorted by folder and key until all have arrived. Files are then written one
at a time, however many there are.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.table_spill import TableSpill
from laminar.arrow.row_sizes import cut_points
from laminar.errors import OutputError
from laminar.io.hive import folders
from laminar.io.naming import numbered
from laminar.io.output_options import OutputOptions
from laminar.io.sort_key import SortKey
from laminar.io.write.external_sort import in_order, merged
from laminar.io.write.part_files import PartFiles
from laminar.io.write.writers import (
    Encoding,
    PartitionFile,
    WriterBudget,
    open_partition,
    write_errors,
)
from laminar.support.option_names import spell

FILES_MAX: Final = 100_000
"""The limit per partition. More indicate a mistake, such as partitioning by a unique column."""


class Written(NamedTuple):
    """A finished file."""

    name: str
    """The file's path in the output."""
    rows: int
    size_bytes: int


class PartitionOutput:
    """One worker's output for a partition, until its files are finished.

    Not thread-safe, but may be used from one thread after another. All methods raise
    :class:`~laminar.errors.OutputError`.
    """

    def __init__(
        self,
        files: PartFiles,
        name: str,
        encoding: Encoding,
        budget: WriterBudget,
        options: OutputOptions,
    ) -> None:
        """``name`` is the base name of the files, which may be numbered or in folders."""
        self._files = files
        self._name = name
        self._display_name = f"{files}/{name}"
        self._encoding = encoding
        self._budget = budget
        self._options = options
        self._keys = (*map(SortKey, options.partition_by), *encoding.order)
        self._spill: TableSpill | None = None
        self._written: list[Written] = []
        self._file: PartitionFile | None = None
        self._place = ""
        """The path of the open file in the output."""
        self._rows = 0
        """The number of rows in the open file."""
        self._within = ""
        """The current partition folder."""
        self._group: list[pa.RecordBatch] = []
        """The row group that is being collected."""
        self._group_rows = self._group_bytes = 0
        self._group_bytes_max = int(
            min(budget.row_group_bytes // 2, options.file_bytes or math.inf)
        )

    def write(self, rows: pa.Table, *, last: bool = False) -> None:
        """Append ``rows``; ``last`` means that no more follow."""
        if not self._options.arranges:
            self._append(rows, last=last)
            return
        batches = [batch for batch in rows.to_batches() if batch.num_rows]
        with write_errors(self._display_name):
            if last and self._spill is None and len(batches) == 1:
                self._arrange(self._sorted(batches[0]))
                return
            for batch in batches:
                self._spill = self._spill or TableSpill(self._files.scratch)
                self._spill.append(self._sorted(batch))

    def write_in_order(self, batches: Iterable[pa.RecordBatch]) -> None:
        """Write all rows of the partition, which are already in their order, without a spill."""
        with write_errors(self._display_name):
            self._arrange(batches)

    def prefetch(self) -> None:
        """Start to load the spilled rows that :meth:`close` needs. Thread-safe."""
        if (source := self._spill or self._file) is not None:
            source.prefetch()

    def close(self) -> tuple[Written, ...]:
        """Write the remaining rows and finish the files; later calls only return them."""
        with write_errors(self._display_name):
            if self._spill is not None:
                spill, self._spill = self._spill, None
                self._arrange(self._merged(spill))
            if self._file is None and not self._written and not self._options.partition_by:
                self._open()  # an empty one: each partition has a file
            self._finish()
        return tuple(self._written)

    def _sorted(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        return in_order(batch, self._keys, self._group_bytes_max)

    def _merged(self, spill: TableSpill) -> Iterator[pa.RecordBatch]:
        """Read back all spilled rows, in order."""
        mapped, tables = spill.read()
        spill.close()
        if self._keys:
            memory_bytes = self._budget.row_group_bytes // 2
            yield from merged(tables, self._keys, memory_bytes, mapped.release)
            return
        for table in tables:
            yield from table.to_batches()
            mapped.release()

    def _arrange(self, batches: Iterable[pa.RecordBatch]) -> None:
        """Write all rows of the partition, which must already be sorted."""
        partition_by = self._options.partition_by
        for batch in batches:
            names = batch.schema.names
            kept = [place for place, name in enumerate(names) if name not in partition_by]
            runs = folders(batch, partition_by, for_table=self._encoding.for_table)
            for within, start, stop in runs:
                if within != self._within:
                    self._finish()
                    self._within = within
                self._collect(batch.slice(start, stop - start).select(kept))
        self._write_group()

    def _collect(self, batch: pa.RecordBatch) -> None:
        """Put rows into row groups."""
        edges, offsets = cut_points(batch, self._group_bytes_max)
        rows_max = self._options.row_group_rows
        start, start_offset = 0, int(offsets[0])
        while start < batch.num_rows:
            # A group ends with the rows that fill it.
            full = start_offset + self._group_bytes_max - self._group_bytes
            stop = max(start + 1, int(edges.take(offsets.searchsorted(full), mode="clip")))
            if rows_max:
                stop = min(stop, start + rows_max - self._group_rows)
            stop_offset = int(offsets[edges.searchsorted(stop)])
            self._group.append(batch.slice(start, stop - start))
            self._group_rows += stop - start
            self._group_bytes += stop_offset - start_offset
            start, start_offset = stop, stop_offset
            if self._group_rows == rows_max or self._group_bytes >= self._group_bytes_max:
                self._write_group()

    def _write_group(self) -> None:
        if self._group:
            group = pa.Table.from_batches(self._group)
            self._group, self._group_rows, self._group_bytes = [], 0, 0
            self._append(group, last=True)
            size_max = self._options.file_bytes
            if size_max is not None and self._file and self._file.size_bytes >= size_max:
                self._finish()

    def _append(self, rows: pa.Table, *, last: bool) -> None:
        (self._file or self._open()).write(rows, last=last)
        self._rows += rows.num_rows

    def _open(self) -> PartitionFile:
        name = self._name
        if self._options.file_bytes is not None:
            name = numbered(name, len(self._written))
        if len(self._written) == FILES_MAX:
            raise OutputError(
                f"more than {FILES_MAX:,} files for one partition: use columns with fewer values "
                f"in {spell('--partition-by')}, or a larger {spell('--file-size')}"
            )
        self._place = self._within + name
        file = self._files.create(self._place)
        self._file = open_partition(file, self._encoding, self._budget, self._files.scratch)
        return self._file

    def _finish(self) -> None:
        """Finish the open file; later rows go to a new one."""
        self._write_group()
        if self._file is None:
            return
        size_bytes = self._file.close()
        self._written.append(Written(self._place, self._rows, size_bytes))
        self._file, self._rows = None, 0
