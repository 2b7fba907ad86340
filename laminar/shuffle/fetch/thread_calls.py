"""Lets the thread of a blocking consumer send its requests and receive their responses itself.

That spares a hand-over between threads for each request and response. It covers only the usual
case: a connection is idle, and the response arrives soon after the consumer has reached its rows.
The event loop takes over a call that is slow or cut, or whose consumer has paused.

Invariant: one thread at a time uses a connection. Removing it from ``Pool.idle``, or its call from
the unreceived ones, claims it. An interrupt at any line costs at most that connection.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

import anyio

from laminar.errors import LaminarError
from laminar.net.blocking import close_blocking, run_blocking
from laminar.shuffle.fetch.call import Call, Post
from laminar.shuffle.fetch.connection import Connection
from laminar.shuffle.fetch.pool import Pool, Pools
from laminar.support.interrupts import WAIT_S, passes_interrupts

TAKE_OVER_S: Final = 0.05
"""A response waits for its consumer's thread between one and two times this long."""

_run_blocking: Final = passes_interrupts(run_blocking)


class _Sent(NamedTuple):
    pool: Pool
    connection: Connection
    at: float


class ThreadCalls:
    """``start`` runs a task, such as ``run``, which completes a call on the event loop."""

    def __init__(
        self,
        pools: Pools,
        start: Callable[..., None],
        run: Callable[[Any, Connection | None], Coroutine[Any, Any, None]],
    ) -> None:
        self._pools, self._start, self._run = pools, start, run
        self._unreceived: dict[Call, _Sent] = {}
        self._is_watching = self._closed = False

    def send(self, call: Call, post: Post) -> bool:
        """Send the request on an idle connection, and return whether that was possible."""
        pool, connection = self._pools.by_holder.get(call.holder), None
        if pool is None:
            return False
        try:
            connection = pool.take()
            if connection is None or not _run_blocking(
                connection.stream, partial(connection.send, call), WAIT_S
            ):
                return False
            self._unreceived[call], connection = _Sent(pool, connection, time.monotonic()), None
        except LaminarError:  # the event loop repeats the request, and reports what persists
            return False
        finally:
            if connection is not None:
                self._give_back(connection, partial(self._pools.discard, pool, connection), post)
        if not self._is_watching:
            self._is_watching = True
            post(partial(self._start, self._watch))
        return True

    def receive(self, call: Call, post: Post, timeout_s: float) -> bool:
        """Return whether this call has received the response. Otherwise the event loop does."""
        sent, is_intact = None, False
        try:
            if (sent := self._unreceived.pop(call, None)) is None:
                return False
            pool, connection, _ = sent
            receive = partial(connection.receive, call, time.monotonic)
            wait_s, fills = min(timeout_s, WAIT_S), connection.meter is None
            if not _run_blocking(connection.stream, receive, wait_s, fills=fills):
                is_intact = True
                return False
            sent = None
            pool.release(connection)
        except LaminarError:  # as in send()
            return False
        finally:
            if sent is not None:
                resume = partial(self._resume, call, sent, is_intact=is_intact)
                self._give_back(sent.connection, resume, post)
        if pool.waiting or self._closed:
            self._give_back(connection, pool.wake, post)
        return True

    def _give_back(self, connection: Connection, callback: Callable[[], None], post: Post) -> None:
        if self._closed:
            close_blocking(connection.stream)
        else:
            post(callback)

    # -- on the event loop -----------------------------------------------------------------

    def _resume(self, call: Call, sent: _Sent, *, is_intact: bool) -> None:
        if is_intact and not self._closed:  # even if it is unwanted, which saves the connection
            self._start(self._run, call, sent.connection)
            return
        self._pools.discard(sent.pool, sent.connection)
        if call.is_wanted():
            self._start(self._run, call, None)

    async def _watch(self) -> None:
        while True:
            await anyio.sleep(TAKE_OVER_S)
            self._is_watching = False  # first: a thread that sends from now on starts another task
            self.take_over()
            if self._is_watching or not self._unreceived:
                return
            self._is_watching = True

    def take_over(self) -> None:
        """Receive the responses that have waited too long for their consumers."""
        sent_before = time.monotonic() - TAKE_OVER_S
        for call, sent in self._unreceived.copy().items():
            is_due = self._closed or sent.at <= sent_before
            if is_due and self._unreceived.pop(call, None) is not None:
                self._resume(call, sent, is_intact=True)

    def close(self) -> None:
        """Close the connections of the unreceived responses."""
        self._closed = True
        self.take_over()
