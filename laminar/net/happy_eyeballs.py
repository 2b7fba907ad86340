"""Happy Eyeballs (RFC 8305): connects to the first of a name's addresses that answers.

An address that drops packets, as IPv6 does on many networks, costs a quarter of a second instead of
the whole timeout.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Iterable
from itertools import chain, zip_longest
from typing import Final, NamedTuple

import anyio

from laminar.net.tasks import closed_on_error
from laminar.support.forks import open_private

ATTEMPT_DELAY_S: Final = 0.25
"""Delay before the next attempt starts, as recommended by RFC 8305."""


class Target(NamedTuple):
    """One result of ``getaddrinfo``."""

    family: socket.AddressFamily
    address: tuple[str, int]


def interleaved(targets: Iterable[Target]) -> list[Target]:
    """Alternate the address families, keeping the order of preference within each."""
    by_family: dict[socket.AddressFamily, list[Target]] = {}
    for target in targets:
        by_family.setdefault(target.family, []).append(target)
    turns = chain.from_iterable(zip_longest(*by_family.values()))
    return [target for target in turns if target is not None]


async def connect_first(targets: Iterable[Target]) -> socket.socket:
    """A TCP socket that is connected to the first target to answer.

    Attempts are staggered; the next one starts immediately if the previous one fails. Raises the
    last ``OSError`` when all fail.
    """
    connected: list[socket.socket] = []
    failures: list[OSError] = []

    async def attempt(target: Target, over: anyio.Event) -> None:
        try:
            sock = await _connect(target)
        except OSError as error:
            failures.append(error)
        else:
            connected.append(sock)
            tasks.cancel_scope.cancel()
        over.set()

    try:
        async with anyio.create_task_group() as tasks:
            for target in interleaved(targets):
                over = anyio.Event()
                tasks.start_soon(attempt, target, over)
                with anyio.move_on_after(ATTEMPT_DELAY_S):
                    await over.wait()
    except BaseException:
        for sock in connected:
            sock.close()
        raise
    if not connected:
        raise failures[-1]
    for late in connected[1:]:  # two may answer in the same moment
        late.close()
    return connected[0]


async def _connect(target: Target) -> socket.socket:
    sock = open_private(lambda: socket.socket(target.family, socket.SOCK_STREAM))
    with closed_on_error(sock):
        sock.setblocking(False)
        code = sock.connect_ex(target.address)
        if code in (errno.EINPROGRESS, errno.EWOULDBLOCK):
            await anyio.wait_writable(sock)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code != 0:
            raise OSError(code, os.strerror(code))
    return sock
