"""Prefetching: a dedicated thread reads a source while its batches are processed.

Invariant: a poll never blocks for long, so a slow source cannot delay a recovery. Small queued
batches are concatenated.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Generator, Iterator
from typing import Final, Self

from laminar.flow.connectors.sources import Backlog, Item
from laminar.shuffle.arrow.codec import concat

ROWS_MAX: Final = 131_072
"""Bounds the queue and a concatenated batch. A larger batch is queued alone."""

PATIENCE_S: Final = 0.2
"""The timeout of a poll, and the interval at which an empty source is polled again."""


class ReadAhead:
    """Iterates over ``items`` as they come: None when there are none now."""

    def __init__(self, items: Iterator[Item | None]) -> None:
        self._items = items
        self._waiting: deque[Item] = deque()
        self._rows = 0
        self._ended = self._closed = False
        self._error: BaseException | None = None
        self._changed = threading.Condition()
        threading.Thread(target=self._read, name="source", daemon=True).start()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item | None:
        """The next rows of one split. Raises what the source raises, behind all rows before."""
        with self._changed:
            if not self._waiting and not self._ended:
                self._changed.wait(PATIENCE_S)
            if self._waiting:
                return self._take()
            if self._error is not None:
                raise self._error
            if self._ended:
                raise StopIteration
            return None

    def close(self) -> None:
        """Read no more. What the source is doing right now, it may finish."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _take(self) -> Item:
        """The first batch, with those behind it that are of the same split and schema."""
        split, position, first = last = self._waiting.popleft()
        batches, rows = [first], first.num_rows
        while self._waiting:
            other, at, batch = self._waiting[0]
            rows += batch.num_rows
            if other != split or batch.schema != first.schema or rows > ROWS_MAX:
                break
            last = self._waiting.popleft()
            batches.append(batch)
            position = at
        self._rows -= sum(batch.num_rows for batch in batches)
        self._changed.notify_all()
        item = split, position, first if len(batches) == 1 else concat(batches)
        return Backlog(*item) if isinstance(last, Backlog) else item

    def _read(self) -> None:
        try:
            asked_at = time.monotonic()
            for item in self._items:
                with self._changed:
                    if item is None:
                        # A source that has blocked for that long is polled again at once.
                        rest_s = asked_at + PATIENCE_S - time.monotonic()
                        self._changed.wait_for(lambda: self._closed, rest_s)
                    else:
                        self._waiting.append(item)
                        self._rows += item[2].num_rows
                        self._changed.notify_all()
                        self._changed.wait_for(lambda: self._closed or self._rows < ROWS_MAX)
                    if self._closed:
                        break
                asked_at = time.monotonic()
            if isinstance(self._items, Generator):
                self._items.close()
        except BaseException as error:  # noqa: BLE001 - raised where the rows are taken
            self._error = error
        finally:
            with self._changed:
                self._ended = True
                self._changed.notify_all()
