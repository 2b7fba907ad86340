"""Calls and iterators that cross from any thread into that of the event loop.

Invariant: no received message is lost. A thread switch costs a hundred times as much as taking a
message, so iteration prefetches the available messages in one switch. Prefetched messages stay in
the iterator until iteration resumes.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterator,
)
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, contextmanager
from contextvars import copy_context
from functools import partial, wraps
from queue import Empty, SimpleQueue
from threading import get_ident
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

import anyio
from anyio.from_thread import BlockingPortal

from laminar.errors import ClosedError
from laminar.support.threads import WAIT_S, call_in
from laminar.wire.messages import Data

_T = TypeVar("_T")
_P = ParamSpec("_P")

NOT_OPEN = "this node is not open: use it inside its `with` block"

AHEAD_MAX = 1024
AHEAD_BYTES_MAX = 4 * 1024 * 1024
"""Maximum messages, and bytes, that an iterator prefetches."""


class Reply(Generic[_T]):
    """Passes one value or error from the event loop to the thread in :meth:`LoopThread.ask`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._outcome: SimpleQueue[_T | Exception] = SimpleQueue()

    def send(self, value: _T) -> None:
        """Give the reply."""
        self._outcome.put(value)

    def run(self, step: Callable[[Self], object]) -> None:
        """Call ``step``; an error of it becomes the reply."""
        try:
            step(self)
        except Exception as error:  # noqa: BLE001 - raised by wait()
            self._outcome.put(error)

    def run_soon(self, step: Callable[[Self], object]) -> None:
        """Schedule :meth:`run`, from the event loop's thread."""
        self._loop.call_soon(self.run, step)

    def wait(self, timeout_s: float) -> _T:
        """Return or raise the reply. Raises ``queue.Empty`` if there is none in time."""
        outcome = self._outcome.get(timeout=timeout_s)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


class LoopThread:
    """The event loop's thread, and the portal through which other threads call into it."""

    def __init__(self) -> None:
        self.portal: BlockingPortal | None = None

    def attach(self, portal: BlockingPortal) -> None:
        """Open the way to the asyncio loop of ``portal``."""
        self._loop, self._context, self._identity = portal.call(
            lambda: (asyncio.get_running_loop(), copy_context(), get_ident())
        )
        self.portal = portal

    def post(self, callback: Callable[[], object]) -> None:
        """Have the event loop run ``callback``, before any later call of this thread."""
        self.require_portal()
        if get_ident() == self._identity:
            raise RuntimeError("a blocking call cannot be made from the node's event loop")
        try:
            self._loop.call_soon_threadsafe(callback, context=self._context.copy())
        except RuntimeError:  # the loop is closed
            raise ClosedError(NOT_OPEN) from None

    def ask(self, start: Callable[[Reply[_T]], object], timeout_s: float = math.inf) -> _T:
        """Call ``start`` on the event loop, and wait for the reply that it gives then or later.

        Without a task, this costs a fraction of :meth:`call`, but nothing is cancelled if the wait
        ends early. Raises :class:`TimeoutError` after ``timeout_s``.
        """
        reply: Reply[_T] = Reply(self._loop)
        self.post(partial(reply.run, start))
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                return reply.wait(max(0.0, min(WAIT_S, deadline - time.monotonic())))
            except Empty:
                if self.portal is None:
                    raise ClosedError("the node was closed during this call") from None
                if time.monotonic() >= deadline:
                    raise TimeoutError from None

    @overload
    def call(
        self, function: Callable[_P, Awaitable[_T]], *args: _P.args, **kwargs: _P.kwargs
    ) -> _T: ...

    @overload
    def call(self, function: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T: ...

    def call(self, function: Callable[..., object], *args: object, **kwargs: object) -> object:
        """Run ``function`` in the event loop and wait. An interrupt, such as Ctrl-C, cancels it."""
        try:
            return call_in(self.require_portal(), partial(function, *args, **kwargs))
        except CancelledError:
            raise ClosedError("the node was closed during this call") from None

    def require_portal(self) -> BlockingPortal:
        """Return the portal. Raises :class:`~laminar.errors.ClosedError` if it is not open."""
        if self.portal is None:
            raise ClosedError(NOT_OPEN)
        return self.portal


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
    """A synchronous iterator over items that arrive in the event loop's thread."""

    def __init__(self, thread: LoopThread, source: AsyncIterator[_T]) -> None:
        self._thread = thread
        self._source = source
        self._ahead: deque[_T | Exception] = deque()
        """Prefetched items, followed by the error that ended the prefetch, if any."""
        self._taking = anyio.Lock(fast_acquire=True)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> _T:
        while True:
            try:
                taken = self._ahead.popleft()
            except IndexError:  # another thread may have taken the item
                self._thread.call(self._take)
                continue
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
        ahead, size = self._ahead, 0
        try:
            ahead.append(await anext(self._source))
            with anyio.move_on_after(0):  # stop at the first wait; no item is lost
                while len(ahead) < AHEAD_MAX and size < AHEAD_BYTES_MAX:
                    taken = await anext(self._source)
                    ahead.append(taken)
                    size += _size_of(taken)
        except StopAsyncIteration:
            ahead.append(StopIteration())
        except Exception as error:  # noqa: BLE001 - re-raised after earlier items
            ahead.append(error)


def _size_of(taken: object) -> int:
    """The size of a data message in bytes; 0 for any other item."""
    message = taken[1] if isinstance(taken, tuple) else None
    return message.batch.nbytes if isinstance(message, Data) else 0


@contextmanager
def follow(
    thread: LoopThread,
    watch: Callable[_P, AbstractAsyncContextManager[AsyncIterator[_T]]],
    *args: _P.args,
    **kwargs: _P.kwargs,
) -> Iterator[BlockingIterator[_T]]:
    """Iterate over the events of ``watch``."""
    portal = thread.require_portal()
    with portal.wrap_async_context_manager(watch(*args, **kwargs)) as events:
        yield BlockingIterator(thread, events)
