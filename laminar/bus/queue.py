"""Bounded FIFO queue of the bus, for one connection or one subscriber.

Pure. Each item is charged its size plus a fixed overhead, so the limit bounds both many small items
and few large ones. An empty queue accepts an item of any size.
"""

from __future__ import annotations

from collections import deque
from typing import Generic, TypeVar

T = TypeVar("T")

ITEM_BYTES = 64
"""Fixed overhead charged per item."""


class BoundedQueue(Generic[T]):
    """A FIFO queue limited to ``bytes_max`` bytes."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes = 0
        self._bytes_max = bytes_max
        self._items: deque[tuple[T, int]] = deque()

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: T, size: int) -> bool:
        """Append ``item`` of ``size`` bytes; return ``False`` if the queue is full."""
        size += ITEM_BYTES
        if self._items and self.bytes + size > self._bytes_max:
            return False
        self._items.append((item, size))
        self.bytes += size
        return True

    def pop(self) -> T | None:
        """The oldest item, or ``None``."""
        if not self._items:
            return None
        item, size = self._items.popleft()
        self.bytes -= size
        return item

    def pop_all(self) -> list[T]:
        """Remove and return all items, oldest first."""
        items = [item for item, _ in self._items]
        self._items.clear()
        self.bytes = 0
        return items
