"""Waiting for an event loop in another thread, in a way that Ctrl-C interrupts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from inspect import isawaitable
from typing import Final, TypeVar

import anyio
from anyio.from_thread import BlockingPortal, start_blocking_portal

_T = TypeVar("_T")

WAIT_S: Final = 0.2


def result_of(task: Future[_T], on_wait: Callable[[], None] | None = None) -> _T:
    """The result of a portal's task. An exception in this thread, such as Ctrl-C, cancels it."""
    try:
        # polars installs a SIGINT handler with SA_RESTART, which resumes an untimed wait.
        while not task.done():
            try:
                task.exception(WAIT_S)
            except TimeoutError:
                if on_wait is not None:
                    on_wait()
        return task.result()
    except BaseException:
        task.cancel()
        raise


def call_in(
    portal: BlockingPortal,
    function: Callable[[], object],
    on_wait: Callable[[], None] | None = None,
) -> object:
    """Run ``function`` in the portal's thread. An exception in this thread cancels it.

    ``on_wait`` is called in this thread, several times a second.
    """
    scopes: list[anyio.CancelScope] = []

    async def run() -> object:
        with anyio.CancelScope() as scope:
            scopes.append(scope)
            result = function()
            return await result if isawaitable(result) else result
        return None

    def cancel() -> None:
        for scope in scopes:
            scope.cancel()

    try:
        task = portal.start_task_soon(run)
    except BaseException:
        # Starting waits for the loop too. If that is interrupted, the task runs without a future
        # to cancel it with. Tasks start in order, so this one finds its scope.
        with suppress(RuntimeError):  # the portal has stopped
            portal.start_task_soon(cancel)
        raise
    return result_of(task, on_wait)


def run_in_thread(work: Callable[[], Awaitable[_T]]) -> _T:
    """Run ``work`` on a new event loop. This thread may already have one, as in a notebook."""
    with start_blocking_portal() as portal:
        return result_of(portal.start_task_soon(work))
