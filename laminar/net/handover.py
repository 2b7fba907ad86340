"""Handover: what reaches a port travels from the process that listens to the one that is meant.

Nobody waits for a process that does not take what it is given: the system holds a bounded amount
for it, and the rest is refused.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Final

import anyio

from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.net.tcp import TcpNetwork, TcpStream
from laminar.net.udp import DATAGRAM_BYTES_MAX, UdpNetwork, UdpSocket

SOURCE_END: Final = b"\n"
"""Between the address that a datagram came from and the datagram."""

SOURCE_BYTES_MAX: Final = 64


class Inlet:
    """The end of the process that listens."""

    def __init__(self, shard: int, local_addr: str, shared: UdpSocket) -> None:
        self._connections, connections = socket.socketpair()
        self._datagrams, datagrams = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._connections.setblocking(False)
        self._datagrams.setblocking(False)
        self.network = HandedNetwork(shard, local_addr, shared.share(), connections, datagrams)
        """The other end, for the other process: :mod:`multiprocessing` takes it there."""

    def pass_connection(self, stream: TcpStream) -> str | None:
        """Give ``stream`` away, which is closed here in any case; the reason if that failed."""
        try:
            stream.hand_over(self._connections)
        except BlockingIOError:
            return "busy"
        except OSError:
            return "gone"
        return None

    def pass_datagram(self, source: str, datagram: bytes) -> str | None:
        """Give away what came from ``source``; the reason if that failed."""
        try:
            self._datagrams.send(source.encode() + SOURCE_END + datagram)
        except BlockingIOError:
            return "busy"
        except OSError:
            return "gone"
        return None

    def close(self) -> None:
        """Nothing more comes."""
        self._connections.close()
        self._datagrams.close()
        self.network.close()


class HandedNetwork:
    """A network, of streams and of datagrams, where this process is one of several at a port."""

    def __init__(
        self,
        shard: int,
        local_addr: str,
        shared: socket.socket,
        connections: socket.socket,
        datagrams: socket.socket,
    ) -> None:
        self._shard = shard
        self._local_addr = local_addr
        self._shared = shared
        self._connections = connections
        self._datagrams = datagrams

    async def connect(self, addr: str) -> TcpStream:
        """As any process does."""
        return await TcpNetwork().connect(addr)

    async def listen(self, _: str) -> HandedListener:
        """The listener, whatever the address."""
        return HandedListener(self._connections, self._local_addr)

    async def bind(self, _: str) -> HandedSocket:
        """The socket, whatever the address."""
        return HandedSocket(self._shared, self._datagrams, self._shard)

    async def resolve(self, addr: str) -> list[str]:
        """As any process does."""
        return await UdpNetwork().resolve(addr)

    def close(self) -> None:
        """Only the other process is to have this end."""
        for sock in (self._shared, self._connections, self._datagrams):
            sock.close()


class HandedSocket(UdpSocket):
    """Sends from the port that is shared, and receives what was passed on."""

    def __init__(self, shared: socket.socket, inbox: socket.socket, shard: int) -> None:
        super().__init__(shared)
        self.shard = shard
        inbox.setblocking(False)
        self._inbox = inbox

    def _take(self) -> tuple[str, bytes]:
        passed_on = self._inbox.recv(SOURCE_BYTES_MAX + DATAGRAM_BYTES_MAX)
        source, _, datagram = passed_on.partition(SOURCE_END)
        return source.decode(), datagram


class HandedListener:
    """A :class:`~laminar.net.stream.Listener` for connections that were passed on."""

    def __init__(self, channel: socket.socket, local_addr: str) -> None:
        channel.setblocking(False)
        self.local_addr = local_addr
        self._channel = channel
        self._closed = False

    async def accept(self) -> TcpStream:
        while True:
            try:
                # One byte and one connection at a time: what comes at once is never taken apart.
                data, descriptors, _, _ = socket.recv_fds(self._channel, 1, 1)
                break
            except BlockingIOError:
                await self._wait()
            except OSError as error:
                raise self._closed_error() from error
        if not data:
            raise self._closed_error()
        if not descriptors:
            raise StreamBrokenError("a connection was lost: this process has too many open files")
        try:
            return TcpStream(socket.socket(fileno=descriptors[0]))
        except OSError as error:
            with suppress(OSError):
                os.close(descriptors[0])
            raise StreamBrokenError(f"an accepted connection broke: {error}") from error

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            anyio.notify_closing(self._channel)
            self._channel.close()

    async def _wait(self) -> None:
        try:
            await anyio.wait_readable(self._channel)
        except (OSError, ValueError, anyio.ClosedResourceError) as error:
            raise self._closed_error() from error

    def _closed_error(self) -> StreamClosedError:
        return StreamClosedError(f"the listener at {self.local_addr} was closed")
