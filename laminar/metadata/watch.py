"""``Watch``: the iterator of :meth:`~laminar.metadata.store.MetadataStore.watch`.

It fetches updates on demand, so nothing is buffered for a slow consumer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Generic, TypeAlias, TypeVar

import anyio
from anyio.abc import TaskGroup

from laminar.errors import LaminarError
from laminar.metadata.store import Update
from laminar.support.watching import Watcher

P = TypeVar("P")
"""A position from which a store can resume a watch."""

Pull: TypeAlias = Callable[[P | None], Awaitable[tuple[P | None, list[Update]]]]
"""Waits for the updates after a position, and returns the next position with them.

``None`` is the initial position.
"""


class Watch(Watcher[Update], Generic[P]):
    """Iterates over updates. ``pull`` runs in ``tasks``, so cancelling a read loses none."""

    def __init__(self, pull: Pull[P], tasks: TaskGroup) -> None:
        super().__init__(self._next)
        self._pull, self._tasks = pull, tasks
        self._position: P | None = None
        self._pending: deque[Update] = deque()
        self._error: LaminarError | None = None
        self._pulling: anyio.CancelScope | None = None

    def close(self) -> None:
        super().close()
        if self._pulling is not None:
            self._pulling.cancel()

    def _next(self) -> Update | None:
        if self._pending:
            return self._pending.popleft()
        error, self._error = self._error, None
        if error is not None:
            raise error
        if self._pulling is None:
            self._pulling = anyio.CancelScope()
            self._tasks.start_soon(self._run, self._pulling)
        return None

    async def _run(self, scope: anyio.CancelScope) -> None:
        with scope:
            try:
                self._position, updates = await self._pull(self._position)
                self._pending += updates
            except LaminarError as error:
                self._error = error
        self._pulling = None
        self.wake()


class Watches(Generic[P]):
    """The open watches of one handle on a store."""

    def __init__(self) -> None:
        self._open: set[Watch[P]] = set()

    @contextmanager
    def open(self, pull: Pull[P], tasks: TaskGroup) -> Iterator[Watch[P]]:
        """Open a watch that is closed when the block exits."""
        watch = Watch(pull, tasks)
        self._open.add(watch)
        try:
            yield watch
        finally:
            self._open.remove(watch)
            watch.close()

    def close(self) -> None:
        """Close all watches when the store closes."""
        for watch in self._open:
            watch.close()
