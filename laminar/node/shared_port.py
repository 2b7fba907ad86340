"""Binds one port for both TCP (data) and UDP (gossip)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Final, TypeVar

from laminar.errors import StreamBrokenError
from laminar.net.address import format_addr, parse_addr
from laminar.net.stream import Listener, Network

T = TypeVar("T")

PORT_ATTEMPTS: Final = 8
"""Maximum attempts to find an ephemeral port that is free for both TCP and UDP."""


async def open_at_one_port(
    listen: str, stack: AsyncExitStack, parts: Callable[[int], Awaitable[T]]
) -> T:
    """Call ``parts`` to bind all listeners at ``listen`` into ``stack``, and return its result.

    With port 0 it is retried, with the attempt number from 0, until a port is free for all of them.
    Raises :class:`~laminar.errors.StreamBrokenError` if none is.
    """
    _, port = parse_addr(listen)
    attempt = 0
    while True:
        try:
            return await parts(attempt)
        except StreamBrokenError:
            await stack.aclose()
            attempt += 1
            if port or attempt == PORT_ATTEMPTS:
                raise


class Listening:
    """Wraps a network with a listener that is already bound."""

    def __init__(self, network: Network, listener: Listener) -> None:
        self._listener = listener
        self.connect = network.connect

    async def listen(self, addr: str) -> Listener:
        """Return the bound listener, ignoring ``addr``."""
        return self._listener


def at_port_of(listen: str, bound: str) -> str:
    """The host of ``listen`` with the port of ``bound``."""
    return format_addr(parse_addr(listen)[0], parse_addr(bound)[1])
