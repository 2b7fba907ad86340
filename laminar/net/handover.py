"""Handover of connections and datagrams from the listening process to the destination shard.

The listener never blocks on a slow shard: the kernel buffers a bounded amount for it, and the rest
is dropped.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.net.tcp import TcpListener, TcpNetwork, TcpStream
from laminar.net.udp import DATAGRAM_BYTES_MAX, UdpNetwork, UdpSocket
from laminar.support.forks import keep_private

SOURCE_END: Final = b"\n"
"""Separates the source address from the datagram."""

SOURCE_BYTES_MAX: Final = 64


class Inlet:
    """The listening process's end of the channels to one shard."""

    def __init__(self, shard: int, local_addr: str, shared: UdpSocket) -> None:
        self._connections, connections = socket.socketpair()
        self._datagrams, datagrams = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        keep_private(self._connections, connections, self._datagrams, datagrams)
        self._connections.setblocking(False)
        self._datagrams.setblocking(False)
        self.network = HandedNetwork(shard, local_addr, shared.share(), connections, datagrams)
        """The shard's end, which :mod:`multiprocessing` transfers to its process."""

    def pass_connection(self, stream: TcpStream) -> str | None:
        """Hand over ``stream`` and always close it locally; return the drop reason on failure."""
        try:
            stream.hand_over(self._connections)
        except OSError as error:
            return "busy" if isinstance(error, BlockingIOError) else "gone"
        return None

    def pass_datagram(self, source: str, datagram: bytes) -> str | None:
        """Forward a datagram from ``source``; return the drop reason on failure."""
        try:
            self._datagrams.send(source.encode() + SOURCE_END + datagram)
        except OSError as error:
            return "busy" if isinstance(error, BlockingIOError) else "gone"
        return None

    def close(self) -> None:
        """Close both ends of the channels."""
        self._connections.close()
        self._datagrams.close()
        self.network.close()


@dataclass(eq=False)
class HandedNetwork:
    """The stream and datagram network of a process that shares its port with others."""

    _shard: int
    _local_addr: str
    _shared: socket.socket
    _connections: socket.socket
    _datagrams: socket.socket

    async def connect(self, addr: str) -> TcpStream:
        return await TcpNetwork().connect(addr)

    async def listen(self, _: str) -> HandedListener:
        """Return the listener for handed-over connections; the address is ignored."""
        return HandedListener(self._connections, self._local_addr)

    async def bind(self, _: str) -> HandedSocket:
        """Return the shared socket; the address is ignored."""
        return HandedSocket(self._shared, self._datagrams, self._shard)

    async def resolve(self, addr: str) -> list[str]:
        return await UdpNetwork().resolve(addr)

    def close(self) -> None:
        """Close this process's copies of the sockets, which only the shard should hold."""
        for sock in (self._shared, self._connections, self._datagrams):
            sock.close()


class HandedSocket(UdpSocket):
    """Sends from the shared port, and receives the datagrams that the dispatcher forwards."""

    def __init__(self, shared: socket.socket, inbox: socket.socket, shard: int) -> None:
        keep_private(shared, inbox)
        super().__init__(shared)
        self.shard = shard
        inbox.setblocking(False)
        self._inbox = inbox

    def _take(self) -> tuple[str, bytes]:
        passed_on = self._inbox.recv(SOURCE_BYTES_MAX + DATAGRAM_BYTES_MAX)
        source, _, datagram = passed_on.partition(SOURCE_END)
        return source.decode(), datagram


class HandedListener(TcpListener):
    """A :class:`~laminar.net.stream.Listener` for handed-over connections."""

    def __init__(self, channel: socket.socket, local_addr: str) -> None:
        keep_private(channel)
        super().__init__(channel, local_addr)

    async def accept(self) -> TcpStream:
        while True:
            try:
                # One byte and one descriptor per read, so that handovers stay separate.
                data, descriptors, _, _ = socket.recv_fds(self._socket, 1, 1)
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
            keep_private(connection := socket.socket(fileno=descriptors[0]))
            return TcpStream(connection, accepted=True)
        except OSError as error:
            with suppress(OSError):
                os.close(descriptors[0])
            raise StreamBrokenError(f"an accepted connection broke: {error}") from error

    def _translate(self, error: Exception) -> StreamClosedError:
        return self._closed_error()  # the channel fails only once it is closed

    def _closed_error(self) -> StreamClosedError:
        return StreamClosedError(f"the listener at {self.local_addr} was closed")
