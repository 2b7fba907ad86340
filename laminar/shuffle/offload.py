"""Runs compression, partitioning and disk access off the event loop."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from math import inf
from threading import Lock
from typing import Final, TypeVar

import anyio
import anyio.from_thread
from anyio.lowlevel import RunVar, checkpoint

Result = TypeVar("Result")

THREAD_BYTES_MIN: Final = 64 << 10
"""Less data is processed on the event loop, in about the time that a thread switch takes."""

ADVANCE_S: Final = 0.05
"""How long a thread reads a stream before its caller can be cancelled."""

_limiter: RunVar[anyio.CapacityLimiter] = RunVar("laminar_compression_limiter")


async def in_thread(
    work: Callable[[], Result], limiter: anyio.CapacityLimiter | None, *, abandons: bool = False
) -> Result:
    """Run ``work``, which may block, in a worker thread; in a simulation, on the event loop.

    With ``abandons``, a cancelled caller does not wait for the thread.
    """
    if _time_is_virtual():
        await checkpoint()
        return work()
    return await anyio.to_thread.run_sync(work, limiter=limiter, abandon_on_cancel=abandons)


def check_cancelled() -> None:
    """In the work of :func:`in_thread`: raise if the caller was cancelled. Else do nothing."""
    with suppress(anyio.NoEventLoopError):
        anyio.from_thread.check_cancelled()


async def clean_up(work: Callable[[], object], limiter: anyio.CapacityLimiter) -> None:
    """Run ``work`` in a thread, however often the caller is cancelled.

    It must be idempotent and thread-safe: asyncio's ``Task.cancel`` ignores shields, and then it is
    unknown whether the thread has started. In that rare case, it runs on the event loop as well.
    """
    try:
        with anyio.CancelScope(shield=True):
            await in_thread(work, limiter)
    except asyncio.CancelledError:
        work()
        raise


class StoppableSteps(Iterator[bool]):
    """Steps for :func:`advance`. Its thread continues if asyncio cancels the task that waits."""

    def __init__(self, steps: Iterator[bool]) -> None:
        self._steps = steps
        self._lock = Lock()

    def __next__(self) -> bool:
        with self._lock:
            return next(self._steps)

    def stop(self) -> None:
        """Wait for the running step, and skip the others."""
        with self._lock:
            self._steps = iter(())


async def advance(steps: Iterator[bool]) -> bool:
    """Run ``steps`` in a thread until one is true, or for a short time; ``False`` at their end."""
    deadline = inf if _time_is_virtual() else time.monotonic() + ADVANCE_S
    return await in_thread(lambda: any(due or time.monotonic() > deadline for due in steps), None)


async def offload(work: Callable[[], Result], size: int) -> Result:
    """Run ``work`` on ``size`` bytes, in a worker thread if it is large."""
    if size < THREAD_BYTES_MIN or _time_is_virtual():
        return work()
    # Not the default limiter: the application's threads may hold all of it while they wait to send.
    limiter = _limiter.get(None)
    if limiter is None:
        limiter = anyio.CapacityLimiter(os.cpu_count() or 1)
        _limiter.set(limiter)
    return await anyio.to_thread.run_sync(work, limiter=limiter)


def _time_is_virtual() -> bool:
    """Whether this is a simulation, whose clock would jump ahead while a thread works."""
    testing = sys.modules.get("trio.testing")
    if testing is None:
        return False
    try:
        return isinstance(sys.modules["trio"].lowlevel.current_clock(), testing.MockClock)
    except RuntimeError:  # another event loop is running
        return False
