"""``Session``: numbers a node's transactions, so that retries are deduplicated."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class Session:
    """The client side of the session with the id ``number``."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._last = 0
        self._open: set[int] = set()

    @contextmanager
    def transaction(self) -> Iterator[tuple[int, int]]:
        """Yield the next sequence number, and the number up to which no result is awaited."""
        self._last += 1
        number = self._last
        self._open.add(number)
        try:
            yield number, min(self._open) - 1
        finally:
            self._open.remove(number)
