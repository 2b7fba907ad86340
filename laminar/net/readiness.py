"""Waits for a socket to become readable, without registering it with the event loop each time.

``anyio.wait_readable`` registers and unregisters for each wait, which takes eleven system calls on
uvloop: more than answering a small request does.
"""

from __future__ import annotations

import asyncio
import socket

import anyio
from anyio.lowlevel import current_token


class Readiness:
    """For a socket that only one event loop uses. Call :meth:`close` before the socket's own."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._loop: asyncio.AbstractEventLoop | None = None
        """The loop with which the socket is registered."""
        self._waiter: asyncio.Future[None] | None = None

    async def wait(self, sock: socket.socket) -> None:
        """Like ``anyio.wait_readable``, but it may return early, and does so when it is closed."""
        if self._waiter is not None:
            raise anyio.BusyResourceError("reading from")
        if (loop := self._loop) is None:
            if not isinstance(current_token().native_token, asyncio.AbstractEventLoop):
                return await anyio.wait_readable(sock)
            loop = asyncio.get_running_loop()
            loop.add_reader(self._socket.fileno(), self._on_readable)
            self._loop = loop
        self._waiter = loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    def _on_readable(self) -> None:
        if self._waiter is None:  # the loop would spin until somebody reads
            self.close()
        elif not self._waiter.done():
            self._waiter.set_result(None)

    def close(self) -> None:
        """Unregister the socket, and end a wait."""
        if self._loop is not None:
            self._loop.remove_reader(self._socket.fileno())
            self._loop = None
        if self._waiter is not None:
            self._on_readable()
