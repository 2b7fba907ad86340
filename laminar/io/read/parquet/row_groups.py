"""Reads the row groups of Parquet files in batches of bounded size."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.arrow.buffer.table_spill import TableSpill
from laminar.io.memory_budget import PAGES_BYTES_MIN, Budget
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.io.read.parquet.batch_sizes import BatchSizer, BatchSizes, file_batches, is_small
from laminar.io.read.parquet.footer import chunk_ranges, chunks_of, footer_of, parsed, selectable
from laminar.io.read.parquet.pages import pages_of
from laminar.io.read.parquet.parquet_input import ParquetInput
from laminar.io.read.plan import Split
from laminar.io.read.tables.scan import Scanner, stored_names
from laminar.partition.gather import is_view

READ_BUFFER_BYTES_MIN, READ_BUFFER_BYTES_MAX = 16 << 10, 256 << 10
"""Column chunks are read through a buffer instead of whole; all columns share the largest."""

REMOTE_BUFFER_BYTES_MAX: Final = 4 << 20
"""Each read of a remote file is a round trip, so row groups are prefetched whole if the budget
allows, and otherwise read through a larger buffer."""


@dataclass(slots=True)
class RowGroupReader:
    """Reads the columns ``held`` of the schema ``logical``. Keeps the last file open."""

    logical: pa.Schema
    held: pa.Schema
    dictionary_columns: Sequence[str]
    budget: Budget
    folder: Path | None
    _open: tuple[InputFile, ParquetInput, BatchSizer] | None = None

    def batches(self, split: Split, ahead: ReadAhead, row_bytes: float) -> Iterator[pa.RecordBatch]:
        """The rows of a split, in the file's types.

        ``row_bytes`` is the planner's estimate. It stands in for the page headers of a remote row
        group that is too large to prefetch, since each of those would take a request.
        """
        source, file, sizer = self._opened(split, ahead)
        scanner = split.scan and Scanner(split.scan, file.metadata)
        stored = stored_names(split.scan, file.schema_arrow)
        stored = {name: stored[name] for name in stored if name not in split.shadowed}
        fields = [
            field.with_name(stored[field.name]) for field in self.logical if field.name in stored
        ]
        target = pa.schema(fields).with_metadata(self.logical.metadata)
        columns = file.schema_arrow.names
        if selectable(columns):
            wanted = set(self.held.names)
            columns = [stored[name] for name in stored if name in wanted]
        expected_rows = self.budget.batch_rows(row_bytes)
        for group in split.pieces:  # one at a time: dictionaries differ between row groups
            metadata = file.metadata.row_group(group)
            if metadata.total_byte_size > PAGES_BYTES_MIN:
                pa.default_memory_pool().release_unused()  # free the previous group's pages
            scan = True
            if source.remote:
                if group != split.pieces[0]:
                    source.hold([])
                    source.hold(ahead.take(split, group))
                chunks = chunk_ranges(metadata, columns)
                fits = sum(map(len, chunks)) <= self.budget.ahead_bytes - 2 * ahead.size_bytes
                source.remote.prefetch(chunks if fits else ())
                scan = fits
            least = 0 if scan else row_bytes
            sizes = partial(sizer.sizes, group, least_row_bytes=least, scan=scan)
            bundles = self._bundles(source, metadata, columns)
            if len(bundles) > 1:
                batches = self._by_bundle(file, group, bundles, target, sizes)
            else:
                names = bundles[0] if len(bundles[0]) < len(file.schema_arrow) else None
                may_fit = 0 < metadata.num_rows <= expected_rows and not sizer.has_lists
                is_whole = may_fit and is_small(metadata, self.budget.batch_bytes)
                batches = file.batches(group, None if is_whole else sizes(columns), names, target)
            batches = file.indexed(batches, group)
            yield from scanner.rows(group, batches, self.logical) if scanner else batches

    def close(self) -> None:
        """Close the file that is kept open between splits."""
        if self._open is not None:
            self._open[1].close()
            self._open = None

    def _bundles(self, source: InputFile, group: Any, names: list[str]) -> list[list[str]]:
        """Columns that can be read together: their pages are in memory at the same time."""
        limit = self.budget.pages_bytes
        if group.total_byte_size <= limit or not selectable(names):
            return [names]
        sizes = dict.fromkeys(names, 0)
        with source.open() as raw:
            for chunk in chunks_of(group):
                if (column := chunk.path_in_schema.partition(".")[0]) in sizes:
                    sizes[column] += pages_of(raw, chunk).held_bytes
        bundles: list[list[str]] = [[]]
        held = 0
        for column, size in sizes.items():
            if bundles[-1] and held + size > limit:
                bundles.append([])
                held = 0
            bundles[-1].append(column)
            held += size
        return bundles

    def _by_bundle(
        self,
        file: ParquetInput,
        group: int,
        bundles: list[list[str]],
        target: pa.Schema,
        sizes: Callable[[list[str]], BatchSizes],
    ) -> Iterator[pa.RecordBatch]:
        """The rows of a group whose pages do not fit into memory together.

        Each bundle of columns is decoded into a spill file in turn, which is then read by rows.
        """
        spill = TableSpill(self.folder)
        for names in bundles:
            spill.append(file.batches(group, sizes(names), names, target))
        mapped, tables = spill.read()
        spill.close()
        columns: dict[str, Any] = {}
        for table in tables:
            columns.update(zip(table.column_names, table.columns, strict=True))
        whole, batch_sizes = pa.table(columns), sizes(list(columns))
        if batch_sizes.needs_probe and whole.num_rows:
            batch_sizes.measure(whole.to_batches()[0])
        while whole.num_rows:
            for batch in whole.slice(0, batch_sizes.next_rows()).combine_chunks().to_batches():
                batch_sizes.advance(batch)
                whole = whole.slice(len(batch))
                yield batch
            mapped.release()

    def _opened(self, split: Split, ahead: ReadAhead) -> tuple[InputFile, ParquetInput, BatchSizer]:
        """The file, which holds what was read ahead of the first row group."""
        first = ahead.take(split, split.pieces[0]) if split.pieces else []
        if self._open is not None and self._open[0].name == split.source:
            self._open[0].hold(first)
        else:
            self.close()
            source = InputFile.planned(split)
            source.hold(first)
            shared = self.budget.pages_bytes // (4 * len(self.logical))
            most = REMOTE_BUFFER_BYTES_MAX if source.remote else READ_BUFFER_BYTES_MAX
            raw = source.open()
            file = ParquetInput(
                split.source,
                raw,
                metadata=parsed(footer_of(source)),
                read_dictionary=self.dictionary_columns or None,
                buffer_size=max(READ_BUFFER_BYTES_MIN, min(most, shared)),
                pre_buffer=False,
            )
            if not any(map(is_view, self.held.types)):
                file.decode_directly(
                    [field.name for field in self.held if pa.types.is_decimal64(field.type)]
                )
            sizer = BatchSizer(raw, file.metadata, file.schema_arrow, self.budget.batch_bytes)
            self._open = source, file, sizer
        return self._open


def simple_rows(
    data: bytes, wanted: Collection[str] | None, batch_bytes: int
) -> Iterable[pa.RecordBatch]:
    """The rows of a file that ``Split.is_simple``, with at least the ``wanted`` columns."""
    source: Any = pa.BufferReader(data)
    file = pq.ParquetFile(source, page_checksum_verification=True, pre_buffer=False)
    columns = None
    if wanted and selectable(names := file.schema_arrow.names):
        columns = [name for name in names if name in wanted]
    if not is_small(file.metadata.row_group(0), batch_bytes):
        return file_batches(source, file, columns, batch_bytes)
    return file.read(columns, use_threads=False).to_batches()
