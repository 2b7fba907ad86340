"""Watches: an iterator over changes, and the registry of the watchers of one state.

A slow watcher receives the latest state of each changed key, not its history, so the memory per
watcher is bounded by the number of keys.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Hashable, Mapping
from contextlib import asynccontextmanager
from typing import Generic, Self, TypeVar

import anyio

from laminar.errors import ClosedError
from laminar.support.forks import is_inherited, refuse_after_fork
from laminar.support.time_slice import TimeSlice

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")


class Wakeup:
    """Wakes the tasks that wait at this moment. Unlike an event, it does not stay set."""

    def __init__(self) -> None:
        self._event: anyio.Event | None = None

    def notify(self) -> None:
        """Wake the waiting tasks, if there are any."""
        if self._event is not None:
            self._event.set()
            self._event = None

    async def wait(self) -> None:
        """Wait for the next :meth:`notify`."""
        if self._event is None:
            self._event = anyio.Event()
        await self._event.wait()


class Watcher(Generic[T]):
    """The iterator of one watch. All calls come from one event loop."""

    def __init__(self, take: Callable[[], T | None]) -> None:
        """``take`` returns the next event, or ``None`` if none is pending."""
        self._take = take
        self._closed = False
        self._wakeup = Wakeup()
        self._slice = TimeSlice()
        refuse_after_fork(self, "watch")

    def wake(self) -> None:
        """Signal that an event may be pending."""
        self._wakeup.notify()

    def close(self) -> None:
        """Close the iterator: readers get :class:`~laminar.errors.ClosedError`."""
        if not is_inherited(self):
            self._closed = True
            self.wake()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Wait for the next change. Cancellation loses no change."""
        # Yield first: nothing may be awaited between taking a change and returning it.
        if self._slice.over():
            await self._slice.renew()
        while True:
            if self._closed:
                raise ClosedError("this watch is closed: read it inside its `async with` block")
            change = self._take()
            if change is not None:
                return change
            await self._wakeup.wait()


class Watchers(Generic[K, T]):
    """The watchers of the latest state of each key."""

    def __init__(self) -> None:
        self._watchers: dict[Watcher[T], dict[K, T]] = {}
        """The pending changes of each watcher, oldest key first."""

    def changed(self, key: K, state: T) -> None:
        """Notify the watchers that ``key`` now has ``state``."""
        for watcher, pending in self._watchers.items():
            pending[key] = state
            watcher.wake()

    @asynccontextmanager
    async def watch(self, known: Mapping[K, T]) -> AsyncIterator[AsyncIterator[T]]:
        """Yield the ``known`` states, then all changes."""
        pending = dict(known)
        watcher = Watcher(lambda: pending.pop(next(iter(pending))) if pending else None)
        self._watchers[watcher] = pending
        try:
            yield watcher
        finally:
            del self._watchers[watcher]
            watcher.close()
