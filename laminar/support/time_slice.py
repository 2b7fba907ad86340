"""Cooperative scheduling: makes a task that never blocks yield to other tasks.

A task that always finds work ready would otherwise starve the event loop: no timeout would fire,
and no connection would be served.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

import anyio
from anyio.lowlevel import checkpoint

SLICE_S: Final = 0.001
"""Maximum time a task runs without yielding: a hundred times the cost of a yield."""


SLEEP_STEPS: Final = 16
"""An event loop stall counts for at most ``1 / SLEEP_STEPS`` of a :func:`sleep_awake`."""


class TimeSlice:
    """The time until a frequently repeated call must yield to the event loop.

    ::

        if self._slice.over():
            await self._slice.renew()

    A call that returns an item yields first and awaits nothing after taking the item, so
    cancellation loses nothing.
    """

    __slots__ = ("_clock", "_ends", "_seconds")

    def __init__(self, seconds: float = SLICE_S) -> None:
        self._seconds = seconds
        self._clock: Callable[[], float] | None = None
        self._ends = 0.0

    def over(self) -> bool:
        """Whether the caller should call :meth:`renew` before doing more work."""
        if self._clock is None:
            self._clock = _running_clock()
        return self._clock() >= self._ends

    def now(self) -> float:
        """The time in seconds, which also advances while a task runs."""
        if self._clock is None:
            self._clock = _running_clock()
        return self._clock()

    def end(self) -> None:
        """End the slice early, because other tasks have urgent work."""
        self._ends = 0.0

    async def renew(self) -> None:
        """Yield to other tasks. This is a cancellation point."""
        if self._clock is not None:
            # Renew before yielding, so that a caller that is cancelled every time still progresses.
            self._ends = self._clock() + self._seconds
        await checkpoint()


async def sleep_awake(seconds: float) -> None:
    """Sleep, excluding time during which the event loop was stalled.

    Messages that peers sent during a stall are still unprocessed, so the stall must not count
    toward their timeouts.
    """
    for _ in range(SLEEP_STEPS):
        await anyio.sleep(seconds / SLEEP_STEPS)


def thread_clock() -> Callable[[], float]:
    """Return the running event loop's clock, usable from any thread. It must not be virtual."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:  # trio's clock has an arbitrary offset
        ahead = anyio.current_time() - time.monotonic()
        return lambda: time.monotonic() + ahead
    return time.monotonic


def _running_clock() -> Callable[[], float]:
    """Return the running event loop's clock.

    asyncio's loops read the system clock, uvloop only once per iteration. trio's clock may be
    virtual.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return anyio.current_time
    return time.monotonic
