"""Keeps several requests in flight, because each mostly waits."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from typing import Any, Final, TypeVar

from laminar.storage.cloud.retries import no_retries_once

T = TypeVar("T")
R = TypeVar("R")

REQUESTS_AT_ONCE: Final = 8
SMALL_REQUESTS_AT_ONCE: Final = 32


class RequestThreads:
    """A thread pool that can be closed during an outage: its calls then stop retrying."""

    def __init__(self, threads: int) -> None:
        self._pool, self._is_closed = ThreadPoolExecutor(threads, "request"), False

    def submit(self, call: Callable[..., R], *arguments: Any) -> Future[R]:
        """Queue a call."""

        def run() -> R:
            with no_retries_once(lambda: self._is_closed):
                return call(*arguments)

        return self._pool.submit(copy_context().run, run)

    def close(self, *, wait: bool = True) -> None:
        """Drop the calls that have not started."""
        self._is_closed = True
        self._pool.shutdown(wait, cancel_futures=True)


def side_by_side(call: Callable[[T], R], items: Iterable[T]) -> Generator[R, None, None]:
    """``map``, with at most :data:`REQUESTS_AT_ONCE` results that are not consumed yet."""
    with closing(RequestThreads(REQUESTS_AT_ONCE)) as threads:
        started: deque[Future[R]] = deque()
        for item in items:
            if len(started) == REQUESTS_AT_ONCE:
                yield started.popleft().result()
            started.append(threads.submit(call, item))
        while started:
            yield started.popleft().result()


def all_results(
    call: Callable[[T], R], items: Iterable[T], width: int = SMALL_REQUESTS_AT_ONCE
) -> list[R]:
    """``map`` in ``width`` threads. A slow call delays no other."""
    with closing(RequestThreads(width)) as threads:
        started = [threads.submit(call, item) for item in items]
        return [future.result() for future in started]
