"""Binds one port for both TCP (data) and UDP (gossip)."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Final, TypeVar

from laminar.errors import StreamBrokenError
from laminar.net.address import format_addr, listen_addrs, parse_addr
from laminar.net.stream import Listener, Network
from laminar.net.tcp import no_free_port

T = TypeVar("T")

PORT_ATTEMPTS: Final = 8
"""Maximum attempts to find an ephemeral port that is free for both TCP and UDP."""


async def open_at_one_port(
    listen: str, stack: AsyncExitStack, parts: Callable[[str], Awaitable[T]]
) -> T:
    """Call ``parts`` with an address to bind all listeners into ``stack``, and return its result.

    With port 0 or a range of ports, it is retried until a port is free for all of them. Raises
    :class:`~laminar.errors.StreamBrokenError` if none is.
    """
    addrs = listen_addrs(listen)
    is_range = len(addrs) > 1
    if not parse_addr(addrs[0])[1]:
        addrs *= PORT_ATTEMPTS
    while True:
        try:
            return await parts(addrs.pop(0))
        except StreamBrokenError as error:
            await stack.aclose()
            in_use = getattr(error.__cause__, "errno", errno.EADDRINUSE) == errno.EADDRINUSE
            if is_range and in_use and not addrs:
                raise no_free_port(listen) from error
            if not addrs or (is_range and not in_use):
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
