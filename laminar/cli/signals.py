"""Graceful shutdown on signals."""

from __future__ import annotations

import os
import signal
from collections.abc import Awaitable, Callable
from typing import Final

import anyio

from laminar.support.termination import REPEAT_S

EXIT_SIGNAL: Final = 128
"""A command stopped by a signal exits with this plus the signal number."""

STOPPING: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)


async def until_signal(
    work: Callable[[], Awaitable[None]], stop: Callable[[], None] | None = None
) -> int | None:
    """Run ``work`` until it is done; the first signal stops it, the second ends the process.

    ``stop`` is called instead of cancelling, for work whose graceful shutdown has to await.
    Returns the number of the signal, or None when there was none.
    """
    stopped_by: int | None = None
    stopped_at = 0.0
    # Signals that were ignored at startup, as by nohup or a shell, stay ignored.
    handled = [signum for signum in STOPPING if signal.getsignal(signum) != signal.SIG_IGN]

    async def watch(scope: anyio.CancelScope) -> None:
        nonlocal stopped_by, stopped_at
        with anyio.open_signal_receiver(*handled) as signals:
            async for number in signals:
                now = anyio.current_time()
                if stopped_by is None:
                    stopped_by, stopped_at = number, now
                    (stop or scope.cancel)()
                elif now > stopped_at + REPEAT_S:  # second signal: skip cleanup
                    os._exit(EXIT_SIGNAL + number)

    failure: Exception | None = None
    async with anyio.create_task_group() as tasks:
        with anyio.CancelScope() as scope:
            tasks.start_soon(watch, scope)
            try:
                await work()
            except Exception as error:  # noqa: BLE001 - raised below, outside the group
                failure = error
        if stopped_by is not None:  # an unhandled duplicate signal would kill the process
            await anyio.sleep_until(stopped_at + REPEAT_S)
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure
    return stopped_by
