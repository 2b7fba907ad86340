"""Assigns the files of a table to the partitions of its scan, for ``builder``.

How a worker provides the files depends on the table:

- Local plain Parquet: it links the files into its engine's store.
- Remote plain Parquet: it downloads the needed row groups and columns.
- Any other input: it reads the rows with Laminar's readers, and writes an Arrow IPC file.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import NamedTuple

from laminar.batch.scheduling.task_sizes import split_by_size
from laminar.io.read.dataset import split_of
from laminar.query.inputs.tables import Table
from laminar.query.plan import scans
from laminar.query.plan.operators import Operator
from laminar.query.plan.scans import ScannedFile
from laminar.query.worker.downloads import Download
from laminar.query.worker.feeds import Convert, Feed, Link


class BoundScan(NamedTuple):
    """A scan that names the files of each of its partitions."""

    scan: Operator
    feeds: list[tuple[Feed, ...]]
    """For each partition, the feeds that create its files on a worker."""


@dataclass(frozen=True, slots=True)
class TableScan:
    """A scan of ``table`` that is to be divided among tasks."""

    scan: Operator
    table: Table
    task_count: int
    """The wanted number of partitions, unless there are ``fixed_parts``."""
    fixed_parts: Sequence[Table] | None
    """For a table that is read by its stored partitions: the splits of each task."""
    new_file_name: Callable[[str], str]
    """Returns an unused file name with the given extension."""

    def bind_links(self) -> BoundScan:
        """Divide local plain Parquet, by files and byte ranges."""
        if self.fixed_parts is None:
            files = scans.files_of(self.scan)
            ranges = [part for file in files for part in self.table.ranges_to_scan(file)]
            file_groups = scans.divide_files(ranges, self.task_count)
        else:
            by_source = self._files_by_source()
            file_groups = []
            for part in self.fixed_parts:
                sources = dict.fromkeys(split.source for split in part.plan.splits)
                # The scan lacks the files that DataFusion has pruned.
                file_groups.append([by_source[source] for source in sources if source in by_source])

        columns = tuple(scans.scanned_columns(self.scan))
        feeds: list[tuple[Feed, ...]] = []
        for group in file_groups:
            source_of = self.table.source_of
            links = (Link(file.path, source_of(file.path), columns, file.offsets) for file in group)
            feeds.append(tuple(links))
        return BoundScan(scans.with_file_groups(self.scan, file_groups), feeds)

    def bind_downloads(self, memory_bytes: int) -> BoundScan:
        """Divide remote plain Parquet by row groups. ``memory_bytes`` is the share of one task."""
        table = self.table
        if self.fixed_parts is None:
            runs = split_by_size([piece.size_bytes for _, piece in table.pieces], self.task_count)
            pieces_by_task = [table.pieces[run.start : run.stop] for run in runs]
        else:
            # A part lacks the file facts that describe its pieces.
            pieces_by_task = [replace(table, plan=part.plan).pieces for part in self.fixed_parts]

        by_source = self._files_by_source()
        columns = tuple(scans.scanned_columns(self.scan))
        file_groups = []
        feeds: list[tuple[Feed, ...]] = []
        for task_pieces in pieces_by_task:
            named_splits = []
            local_copies = []
            for source, file_pieces in groupby(task_pieces, lambda pair: pair[0].source):
                split = split_of(table.facts[source], [piece for _, piece in file_pieces])
                name = self.new_file_name("parquet")
                named_splits.append((name, split))
                local_copies.append(by_source[split.source].with_path(name))
            file_groups.append(local_copies)
            feeds.append((Download(tuple(named_splits), columns, memory_bytes),))
        return BoundScan(scans.with_file_groups(self.scan, file_groups), feeds)

    def bind_conversions(self, serial_rows_max: int) -> BoundScan:
        """Divide any other input by splits.

        If the scan has a limit of at most ``serial_rows_max``, one task reads just the first rows.
        """
        parts = self.fixed_parts
        row_limit = None
        if parts is None:
            task_count = self.task_count
            scan_limit = scans.limit_of(self.scan)
            if scan_limit is not None and scan_limit <= serial_rows_max:
                # Only a sole task may stop early: a part of a CSV file is confirmed by the part
                # before it.
                task_count = 1
                row_limit = scan_limit
            splits = self.table.plan.splits
            runs = split_by_size([split.size_bytes for split in splits], task_count)
            parts = [self.table.for_task(splits[run.start : run.stop]) for run in runs]

        columns = tuple(scans.scanned_columns(self.scan))
        feeds = [Convert(self.new_file_name("arrow"), part, columns, row_limit) for part in parts]
        scan = scans.with_files(self.scan, [feed.name for feed in feeds])
        return BoundScan(scan, [(feed,) for feed in feeds])

    def _files_by_source(self) -> dict[str, ScannedFile]:
        return {self.table.source_of(file.path): file for file in scans.files_of(self.scan)}
