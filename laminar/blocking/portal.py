"""Calls and iterators that cross from any thread into that of the event loop.

Invariant: no received message is lost. A thread switch costs a hundred times as much as taking a
message, so iteration prefetches the available messages in one switch. Prefetched messages stay in
the iterator until iteration resumes.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import wraps
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

import anyio

from laminar.errors import ConfigError
from laminar.support.forks import inherited_error, is_inherited
from laminar.support.loop_thread import Block, LoopThread

_T = TypeVar("_T")
_P = ParamSpec("_P")

AHEAD_MAX = 1024
"""Maximum messages that an iterator prefetches."""


def checked_timeout(timeout_s: object, default_s: float = math.inf) -> float:
    """Return a caller's ``timeout_s`` as a number. Raises :class:`~laminar.errors.ConfigError`."""
    if timeout_s is None:
        return default_s
    if not (isinstance(timeout_s, int | float) and timeout_s > 0):
        raise ConfigError(f"timeout_s must be more than 0 seconds, got {timeout_s!r}")
    return timeout_s


async def within(
    timeout_s: float,
    awaited: str,
    function: Callable[_P, Awaitable[_T]],
    *args: _P.args,
    **kwargs: _P.kwargs,
) -> _T:
    """Await ``function``. After ``timeout_s``, cancel it and name what it has ``awaited``."""
    with anyio.move_on_after(timeout_s):
        return await function(*args, **kwargs)
    raise TimeoutError(
        f"a call has waited timeout_s ({timeout_s:g} s) for {awaited}: check the other nodes, or "
        "raise timeout_s"
    )


@overload
def blocking(
    method: Callable[Concatenate[Any, _P], Awaitable[_T]],
) -> Callable[Concatenate[Any, _P], _T]: ...


@overload
def blocking(method: Callable[Concatenate[Any, _P], _T]) -> Callable[Concatenate[Any, _P], _T]: ...


def blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``method`` of the underlying object so that it runs in the event loop's thread."""

    @wraps(method)
    def call(self: Any, *args: object, **kwargs: object) -> Any:
        return self._thread.call(getattr(self._source, method.__name__), *args, **kwargs)

    return call


class BlockingIterator(Generic[_T]):
    """A synchronous iterator over items that arrive in the event loop's thread.

    It raises :class:`TimeoutError` if it waits ``timeout_s`` for an item, and can then continue.
    Threads that share it get each item once between them.
    """

    def __init__(
        self,
        thread: LoopThread,
        source: AsyncIterator[_T],
        timeout_s: float = math.inf,
        awaited: str = "the next change",
    ) -> None:
        self._thread = thread
        self._source = source
        self._timeout_s, self._awaited = timeout_s, awaited
        self._ahead: deque[_T | Exception] = deque()
        """Prefetched items, followed by the error that ended the prefetch, if any."""
        self._taking = anyio.Lock(fast_acquire=True)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> _T:
        if is_inherited(self._thread):  # the parent gets the prefetched items too
            raise inherited_error("node")
        while True:
            try:
                taken = self._ahead.popleft()
                break
            except IndexError:  # another thread may have taken the item
                pass
            self._thread.call(within, self._timeout_s, self._awaited, self._take)
        if isinstance(taken, Exception):
            raise taken
        return taken

    async def _take(self) -> None:
        """Wait until an item is prefetched."""
        # An interrupted call or another thread may prefetch after the caller found nothing. Waiting
        # for the source then would hold those items back until a further one arrives.
        async with self._taking:
            if not self._ahead:
                await self._prefetch()

    async def _prefetch(self) -> None:
        """Wait for the next item, then prefetch the items that are already available."""
        ahead = self._ahead
        try:
            ahead.append(await anext(self._source))
            await self._take_ready()
        except StopAsyncIteration:
            ahead.append(StopIteration())
        except Exception as error:  # noqa: BLE001 - re-raised after earlier items
            ahead.append(error)

    async def _take_ready(self) -> None:
        with anyio.move_on_after(0):  # stop at the first wait; no item is lost
            while len(self._ahead) < AHEAD_MAX:
                self._ahead.append(await anext(self._source))


@contextmanager
def follow(
    thread: LoopThread,
    watch: AbstractAsyncContextManager[AsyncIterator[_T]],
    timeout_s: float | None,
) -> Iterator[BlockingIterator[_T]]:
    """Iterate over the events of ``watch``."""
    limit_s = checked_timeout(timeout_s)
    with Block(thread, watch) as events:
        yield BlockingIterator(thread, events, limit_s)
