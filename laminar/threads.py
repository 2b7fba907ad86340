"""Waiting for an event loop in another thread, in a way that Ctrl-C interrupts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, TypeVar

from anyio.from_thread import start_blocking_portal

_T = TypeVar("_T")

WAIT_S: Final = 1.0


def result_of(task: Future[_T]) -> _T:
    """The result of a portal's task. An exception in this thread, such as Ctrl-C, cancels it."""
    try:
        # polars installs a SIGINT handler with SA_RESTART, which resumes an untimed wait.
        while not task.done():
            with suppress(TimeoutError):
                task.exception(WAIT_S)
        return task.result()
    except BaseException:
        task.cancel()
        raise


def run_in_thread(work: Callable[[], Awaitable[_T]]) -> _T:
    """Run ``work`` on a new event loop. This thread may already have one, as in a notebook."""
    with start_blocking_portal() as portal:
        return result_of(portal.start_task_soon(work))
