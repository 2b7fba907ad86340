"""Prefetching: a dedicated thread reads a source while its batches are processed.

Invariant: a poll never blocks for long, so a slow source cannot delay a recovery. The small queued
batches of a split are concatenated, so a worker that falls behind processes larger batches.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Generator, Iterator
from contextvars import copy_context
from dataclasses import dataclass, field
from typing import Final, Self

import pyarrow as pa

from laminar.arrow.codec import size_of
from laminar.arrow.unifying import concat
from laminar.flow.connectors.sources import Backlog, FolderItem, Item
from laminar.flow.operators.grouping import BATCH_BYTES_MAX

ROWS_MAX: Final = 131_072
"""With ``BATCH_BYTES_MAX``, bounds the queue and a concatenation. A larger batch stays alone."""

POLL_TIMEOUT_S: Final = 0.2
"""The timeout of a poll, and the interval at which an empty source is polled again."""


@dataclass(slots=True)
class _Group:
    """Queued batches of one split and schema."""

    last: Item
    batches: list[pa.RecordBatch] = field(default_factory=list)
    rows: int = 0
    size_bytes: int = 0

    def fits(self, item: Item, size_bytes: int) -> bool:
        batch = item[2]
        if self.size_bytes + size_bytes > BATCH_BYTES_MAX:
            return False
        return batch.schema == self.last[2].schema and self.rows + batch.num_rows <= ROWS_MAX

    def add(self, item: Item, size_bytes: int) -> None:
        self.last = item
        self.batches.append(item[2])
        self.rows += item[2].num_rows
        self.size_bytes += size_bytes

    def merged(self) -> Item:
        if len(self.batches) == 1:
            return self.last
        last = self.last
        item = last[0], last[1], concat(self.batches)
        if isinstance(last, FolderItem):
            return FolderItem.of(item, last.unread_from, listed_us=last.listed_us)
        return Backlog(*item) if isinstance(last, Backlog) else item


class ReadAhead:
    """Iterates over ``items`` as they arrive, and yields None while there are none.

    Unless the source is ``ordered``, a batch can overtake those of other splits. With
    ``until_idle``, the iteration ends when the source first has nothing to read.
    """

    def __init__(
        self, items: Iterator[Item | None], *, ordered: bool = True, until_idle: bool = False
    ) -> None:
        self._until_idle = until_idle
        self._items = items
        self._ordered = ordered
        self._waiting: deque[_Group] = deque()
        self._open: dict[str, _Group] = {}
        """By split, the queued group that takes its next batch."""
        self._known: set[str] = set()
        self._rows = self._bytes = 0
        self._ended = self._closed = False
        self._error: BaseException | None = None
        self._changed = threading.Condition()
        threading.Thread(
            target=copy_context().run, args=[self._read], name="source", daemon=True
        ).start()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item | None:
        """The next rows of one split. An error of the source follows the rows before it."""
        with self._changed:
            if not self._waiting and not self._ended:
                self._changed.wait(POLL_TIMEOUT_S)
            if self._waiting:
                return self._take()
            if self._error is not None:
                raise self._error
            if self._ended:
                raise StopIteration
            return None

    def close(self) -> None:
        """Stop reading. A call to the source that is in progress may complete."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _put(self, item: Item) -> None:
        split, _, batch = item
        size_bytes = size_of(batch)
        # Order matters between the splits of an ordered source, and before a new split, which
        # holds back the watermark only from its first rows on.
        if split not in (self._open if self._ordered else self._known):
            self._open.clear()
        if not self._ordered:
            self._known.add(split)
        group = self._open.get(split)
        if group is None or not group.fits(item, size_bytes):
            group = self._open[split] = _Group(item)
            self._waiting.append(group)
        group.add(item, size_bytes)
        self._bytes += size_bytes
        self._rows += batch.num_rows

    def _has_room(self) -> bool:
        return self._rows < ROWS_MAX and self._bytes < BATCH_BYTES_MAX

    def _take(self) -> Item:
        group = self._waiting.popleft()
        if self._open.get(split := group.last[0]) is group:
            del self._open[split]
        self._rows -= group.rows
        self._bytes -= group.size_bytes
        self._changed.notify_all()
        return group.merged()

    def _read(self) -> None:
        try:
            polled_at = time.monotonic()
            for item in self._items:
                if item is None and self._until_idle:
                    break
                with self._changed:
                    if item is None:
                        # A source that has blocked for that long is polled again at once.
                        rest_s = polled_at + POLL_TIMEOUT_S - time.monotonic()
                        self._changed.wait_for(lambda: self._closed, rest_s)
                    else:
                        self._put(item)
                        self._changed.notify_all()
                        self._changed.wait_for(lambda: self._closed or self._has_room())
                    if self._closed:
                        break
                polled_at = time.monotonic()
            if isinstance(self._items, Generator):
                self._items.close()
        except BaseException as error:  # noqa: BLE001 - re-raised in the consumer
            self._error = error
        finally:
            with self._changed:
                self._ended = True
                self._changed.notify_all()
