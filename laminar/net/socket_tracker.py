"""Tracks the sockets of an HTTP client, so that none outlives it."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any

import anyio

from laminar.support.forks import open_private


class SocketTracker:
    """Creates sockets that the event loop then owns and closes."""

    def __init__(self) -> None:
        self._sockets: list[socket.socket] = []

    def create(self, address: tuple[Any, ...]) -> socket.socket:
        """Create a socket for one result of ``getaddrinfo``."""
        new = open_private(lambda: socket.socket(*address[:3]))
        self._sockets = [*self._open(), new]
        return new

    async def disconnect(self) -> None:
        """Shut down all connections, and wait until the event loop has closed their sockets."""
        for sock in self._open():
            with suppress(OSError):  # not connected, or already reset
                sock.shutdown(socket.SHUT_RDWR)
        while self._open():  # noqa: ASYNC110 - a socket has no close event
            await anyio.sleep(0.001)

    def _open(self) -> list[socket.socket]:
        return [sock for sock in self._sockets if sock.fileno() != -1]
