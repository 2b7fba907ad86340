"""A reader's connections to its holders.

Invariant: a connection has one call at a time, so no response waits for another. Each holder may
have one connection. More, for calls at the same time, are limited for each holder and in all.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Container
from dataclasses import dataclass, field
from typing import Final

import anyio

from laminar.shuffle.fetch.call import Holder
from laminar.shuffle.fetch.connection import Connection

CONNECTIONS_PER_HOLDER_MAX: Final = 16
EXTRA_CONNECTIONS_MAX: Final = 256
"""The connections beyond the first one of each holder."""

IDLE_S: Final = 60.0
EXTRA_IDLE_S: Final = 10.0
"""How long the last connection to a holder, and any other, stays open without a call."""


@dataclass(slots=True, eq=False)
class Pool:
    """The connections to one holder. Any thread may call :meth:`take` and :meth:`release`."""

    connections: dict[Connection, None] = field(default_factory=dict)
    idle: deque[Connection] = field(default_factory=deque)
    count: int = 0
    """The connections that are open or being opened."""
    waiting: deque[anyio.Event] = field(default_factory=deque)
    responses: int = 0
    addr: str = ""
    """The address of the latest connection."""

    def take(self) -> Connection | None:
        """Claim an idle connection, if there is one."""
        try:
            connection = self.idle.pop()
        except IndexError:
            return None
        connection.idle_s = 0.0
        return connection

    def release(self, connection: Connection) -> None:
        """Return the connection of an answered call. :meth:`wake` must follow."""
        self.responses += 1
        self.idle.append(connection)

    def wake(self) -> None:
        """Let the next call that waits for a connection try again."""
        if self.waiting:
            self.waiting.popleft().set()


class Pools:
    """The pool of each holder. The methods run on the event loop."""

    def __init__(self) -> None:
        self.by_holder: dict[Holder, Pool] = {}
        self._extra_count = 0

    async def connection(
        self, pool: Pool, dial: Callable[[], Awaitable[Connection]], *, is_urgent: bool
    ) -> Connection:
        """Claim an idle connection, or ``dial`` if the limits allow it, or else wait for either.

        A second connection is dialled only for a call that ``is_urgent``.
        """
        while True:
            pool.waiting.append(event := anyio.Event())  # first: any thread may release one
            try:
                if (connection := pool.take()) is not None:
                    return connection
                has_room = is_urgent and self._extra_count < EXTRA_CONNECTIONS_MAX
                if not pool.count or (has_room and pool.count < CONNECTIONS_PER_HOLDER_MAX):
                    break
                await event.wait()
            finally:
                if not event.is_set():
                    pool.waiting.remove(event)
        self._count(pool, 1)
        try:
            connection = await dial()
        except BaseException:
            self._count(pool, -1)
            raise
        pool.connections[connection] = None
        return connection

    def _count(self, pool: Pool, change: int) -> None:
        self._extra_count += max(0, pool.count + change - 1) - max(0, pool.count - 1)
        pool.count += change
        if change < 0:
            pool.wake()

    def discard(self, pool: Pool, connection: Connection | None) -> None:
        """Close a connection that is not idle. Idempotent."""
        if connection is not None and connection in pool.connections:
            del pool.connections[connection]
            connection.stream.close()
            self._count(pool, -1)

    def close_idle(self, pool: Pool) -> None:
        while (connection := pool.take()) is not None:
            self.discard(pool, connection)

    def expire(self, elapsed_s: float, busy: Container[object]) -> None:
        """Close and forget what has long been unused; tasks use ``busy`` pools and connections."""
        for holder, pool in list(self.by_holder.items()):
            for connection in [each for each in pool.connections if each not in busy]:
                connection.idle_s += elapsed_s
                limit_s = EXTRA_IDLE_S if pool.count > 1 else IDLE_S
                try:
                    if connection.idle_s >= limit_s:
                        pool.idle.remove(connection)
                        self.discard(pool, connection)
                except ValueError:  # a thread has just taken it, or has lost it in an interrupt
                    if connection.idle_s >= 2 * limit_s:
                        self.discard(pool, connection)
            pool.wake()  # the limit for all holders may have room again
            if not pool.count and pool not in busy:
                del self.by_holder[holder]
