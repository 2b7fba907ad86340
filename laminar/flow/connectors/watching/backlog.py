"""Reads the files that one poll has found, in an order that makes no row late.

Invariant: in a job that uses event time, each item states a time that no unread row of the backlog
precedes. The runtime keeps the watermark behind that time.

A small backlog holds the watermark until its end. A large one would then keep all of its windows
in memory, so its files are indexed first, and read by their earliest timestamp. Files whose order
can affect a result keep it; the index then only bounds the watermark.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import pyarrow as pa

from laminar.flow.connectors.sources import EventTimes, FolderItem, Item
from laminar.flow.connectors.time_index import (
    HELD_BYTES_MAX,
    TimeIndex,
    index_of_statistics,
    logged_earliest,
    suffix_minima,
)
from laminar.flow.connectors.watching.file_opener import FileOpener, OpenFile
from laminar.flow.connectors.watching.lanes import Lane, UnreadFile
from laminar.flow.operators.times import BEGIN_OF_TIME, NO_TIME
from laminar.support.redaction import without_secrets

SCAN_WARNING_BYTES: Final = 256 << 20

NO_ROWS: Final = pa.RecordBatch.from_arrays([], [])

_log = logging.getLogger(__name__)


class BacklogReader:
    """Reads one backlog. ``compact`` is called with the lane of each completed file."""

    def __init__(
        self, opener: FileOpener, times: EventTimes | None, compact: Callable[[Lane], None]
    ) -> None:
        self._opener, self._times, self._compact = opener, times, compact
        self._earliest: dict[str, int] = {}
        """By name, for an indexed backlog."""
        self._indexes: dict[str, TimeIndex] = {}
        self._scanned_bytes = 0

    def items(self, files: Sequence[UnreadFile], *, keeps_order: bool) -> Iterator[Item]:
        """The rows of ``files``. Renamed ones come first, since others may have their names."""
        if self._times is not None and files:
            yield self._item(files[0], NO_ROWS, BEGIN_OF_TIME)
        renamed = self._opener.each([file for file in files if file.renamed_to])
        for continued in filter(None, renamed):
            yield from self._rows(continued, BEGIN_OF_TIME)
        files = [file for file in files if not file.renamed_to]
        if self._times is not None and sum(file.size_bytes for file in files) > HELD_BYTES_MAX:
            yield from self._index(files, self._times)
            if not keeps_order:
                files = sorted(files, key=lambda file: self._earliest[file.name])
        remaining = suffix_minima([self._earliest.get(file.name, BEGIN_OF_TIME) for file in files])
        for opened, after_file in zip(self._opener.each(files), remaining[1:], strict=True):
            if opened is not None:
                yield from self._rows(opened, after_file)

    def _rows(self, opened: OpenFile, after_file: int) -> Iterator[Item]:
        """Each batch waits for the next, so that the last one goes with the completed file."""
        file, lane = opened.file, opened.file.lane
        index, held = self._index_of(opened), NO_ROWS
        for position, batch in opened.batches:
            if held.num_rows:
                in_file = self._earliest.get(file.name, BEGIN_OF_TIME)
                if index is not None:
                    in_file = index.after(lane.begun[file.name])
                yield self._item(file, held, min(in_file, after_file))
            lane.begun[file.name], held = position, batch
        lane.complete(file.name, opened.version)
        self._compact(lane)
        if held.num_rows or opened.is_renamed:  # a new file may take its earlier name
            yield self._item(file, held, after_file)

    def _item(self, file: UnreadFile, batch: pa.RecordBatch, unread_from: int) -> Item:
        item = file.lane.item(batch)
        return item if self._times is None else FolderItem.of(item, unread_from)

    def _index(self, files: Sequence[UnreadFile], times: EventTimes) -> Iterator[Item]:
        """Find the earliest time of each file. The items only let the runtime stop this."""
        unlogged = []
        for file in files:
            logged = logged_earliest(file.in_table, times.columns) if file.in_table else None
            if logged is None:
                unlogged.append(file)
            self._earliest[file.name] = NO_TIME if logged is None else logged
        for opened in filter(None, self._opener.each(unlogged, with_versions=False)):
            file = opened.file
            index = None
            if opened.facts is not None and not isinstance(opened.batches, list):
                index = index_of_statistics(opened.facts, times.columns)
            index = index or self._scanned(opened, times)
            self._indexes[file.name] = index
            self._earliest[file.name] = index.after(file.lane.begun.get(file.name))
            yield self._item(file, NO_ROWS, BEGIN_OF_TIME)

    def _index_of(self, opened: OpenFile) -> TimeIndex | None:
        """A table's log has one bound for a file; the footer has one for each row group."""
        name, facts = opened.file.name, opened.facts
        if name in self._indexes:
            return self._indexes.pop(name)
        if self._times is None or facts is None or name not in self._earliest:
            return None
        return index_of_statistics(facts, self._times.columns) if len(facts.pieces) > 1 else None

    def _scanned(self, opened: OpenFile, times: EventTimes) -> TimeIndex:
        before = self._scanned_bytes
        self._scanned_bytes += opened.file.size_bytes
        if before < SCAN_WARNING_BYTES <= self._scanned_bytes:
            _log.warning(
                "files such as %s are read twice, first to order the backlog by event time. "
                "Parquet statistics spare that, if no map() precedes event_time()",
                without_secrets(opened.file.name),
            )
        return TimeIndex(
            (position["piece"], position["rows"], times.earliest(batch))
            for position, batch in opened.batches
        )
