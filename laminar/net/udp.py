"""UDP on raw non-blocking sockets, on every event loop."""

from __future__ import annotations

import ipaddress
import socket
import sys
from contextlib import suppress
from functools import lru_cache

import anyio
from anyio.lowlevel import checkpoint

from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.net.address import format_addr, ip_of, is_unspecified, parse_addr, shard_addr, shard_of
from laminar.net.selector import encode_selector, split_datagram
from laminar.net.tasks import closed_on_error
from laminar.net.tcp import CALLS_BEFORE_YIELD, close_socket, resolve
from laminar.support.forks import open_private

DATAGRAM_BYTES_MAX = 65535

RECEIVE_BUFFER_BYTES = 1 << 20
"""Requested SO_RCVBUF, so that datagrams are not dropped while the process is busy."""

_IP_PKTINFO, _IPV6_PKTINFO = (8, 50) if sys.platform == "linux" else (26, 46)
"""Python does not define these on every version and system."""

_MAPPED = bytes(10) + b"\xff\xff"
"""The prefix of an IPv4 address on an IPv6 socket."""


class UdpSocket:
    """A :class:`~laminar.net.datagram.DatagramSocket` over UDP."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.shard: int | None = 0
        """This process's shard number; ``None`` receives all shards' datagrams unchanged."""
        self._socket = self._inbox = sock
        self._closed = False
        self._calls = 0
        host, port = sock.getsockname()[:2]
        self.local_addr = format_addr(host, port)
        self.dual_stack = host == "::" and not sock.getsockopt(
            socket.IPPROTO_IPV6, socket.IPV6_V6ONLY
        )
        """Whether this IPv6 socket also carries IPv4."""
        self._source: tuple[int, int, bytes] | None = None
        """The control message that selects the source address."""

    def send_from(self, addr: str) -> None:
        """Prefer the IP address of ``addr`` as the source, if this socket has a wildcard address.

        The system would choose the first address of an interface, which peers may not know.
        """
        ip = ip_of(addr)
        if ip is None or not is_unspecified(self.local_addr):
            return
        if self._socket.family == socket.AF_INET6:
            packed = ip.packed if ip.version == 6 else _MAPPED + ip.packed
            self._source = socket.IPPROTO_IPV6, _IPV6_PKTINFO, packed + bytes(4)
        elif ip.version == 4:
            self._source = socket.IPPROTO_IP, _IP_PKTINFO, bytes(4) + ip.packed + bytes(4)

    async def send_to(self, addr: str, datagram: bytes) -> None:
        self.send_nowait(addr, datagram)
        await self._yield_periodically()

    async def receive(self) -> tuple[str, bytes]:
        while (received := self.receive_nowait()) is None:
            self._calls = 0
            try:
                await anyio.wait_readable(self._inbox)
            except (OSError, ValueError, anyio.ClosedResourceError) as error:
                raise self._translate("waiting", error) from error
        await self._yield_periodically()
        return received

    def send_nowait(self, addr: str, datagram: bytes) -> None:
        """Like :meth:`send_to`, but callable from any thread.

        A full send buffer is an error too. Datagrams queued for an unreachable host can fill it for
        seconds, and waiting would block the traffic to all other hosts.
        """
        try:
            target = _numeric(addr, self._socket.family, self.dual_stack)
            selector = encode_selector(shard_of(addr), self.shard or 0)
            if self._source is not None:
                with suppress(OSError):  # not a local address, as behind NAT, or not for this route
                    self._socket.sendmsg([selector, datagram], [self._source], 0, target)
                    return
            self._socket.sendto(selector + datagram, target)
        except (OSError, OverflowError) as error:
            raise self._translate(f"sending to {addr}", error) from error

    def receive_nowait(self) -> tuple[str, bytes] | None:
        """Like :meth:`receive`, but returns ``None`` instead of waiting; for any thread."""
        try:
            addr, datagram = self._take()
        except BlockingIOError:
            return None
        except OSError as error:
            raise self._translate("receiving", error) from error
        to, source, payload = split_datagram(datagram)
        # A datagram for another shard keeps its selector, so the reader rejects and counts it.
        return (shard_addr(source, addr), payload) if to == self.shard else (addr, datagram)

    def share(self) -> socket.socket:
        """Duplicate the socket, for another process to send from."""
        return open_private(self._socket.dup)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            for sock in {self._socket, self._inbox}:
                close_socket(sock)

    def _take(self) -> tuple[str, bytes]:
        """Receive the next raw datagram, with its source address."""
        datagram, source = self._socket.recvfrom(DATAGRAM_BYTES_MAX)
        host = source[0].removeprefix("::ffff:") if "." in source[0] else source[0]
        return format_addr(host, source[1]), datagram

    async def _yield_periodically(self) -> None:
        """Yield to the event loop, so that a socket that never blocks does not starve tasks."""
        self._calls += 1
        if self._calls >= CALLS_BEFORE_YIELD:
            self._calls = 0
            await checkpoint()

    def _translate(self, what: str, error: Exception) -> StreamBrokenError | StreamClosedError:
        if self._closed:
            return StreamClosedError(f"the socket at {self.local_addr} was closed")
        return StreamBrokenError(f"{what} at {self.local_addr} failed: {error}")


class UdpNetwork:
    """A :class:`~laminar.net.datagram.DatagramNetwork` of UDP sockets."""

    async def bind(self, addr: str) -> UdpSocket:
        """Bind to the first address the name resolves to.

        Raises :class:`~laminar.errors.StreamBrokenError` when it cannot be bound.
        """
        family, target = (await resolve(addr, socket.SOCK_DGRAM))[0]
        try:
            sock = open_private(lambda: socket.socket(family, socket.SOCK_DGRAM))
            with closed_on_error(sock):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
                sock.bind(target)
                return UdpSocket(sock)
        except OSError as error:
            raise StreamBrokenError(f"cannot bind to {addr}: {error}") from error

    async def resolve(self, addr: str) -> list[str]:
        found = [format_addr(*target) for _, target in await resolve(addr, socket.SOCK_DGRAM)]
        return [shard_addr(shard_of(addr), resolved) for resolved in found]


async def source_host(addr: str) -> str:
    """The local address that packets to ``addr`` are sent from, and that ``addr`` can reach.

    Raises :class:`~laminar.errors.StreamBrokenError` when there is no route to ``addr``.
    """
    failure: OSError | None = None
    for family, target in await resolve(addr, socket.SOCK_DGRAM):  # may have both IP versions
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as sock:
                sock.connect(target)  # sends nothing
                return str(sock.getsockname()[0])
        except OSError as error:
            failure = error
    raise StreamBrokenError(f"no route to {addr}: {failure}") from failure


@lru_cache(maxsize=4096)
def _numeric(addr: str, family: int, dual_stack: bool) -> tuple[str, int]:
    """Parse a numeric destination. DNS names are rejected, because resolving them would block."""
    try:
        host, port = parse_addr(addr)
        version = ipaddress.ip_address(host).version
    except ValueError as error:
        raise StreamBrokenError(f"{addr!r} is not a numeric address: {error}") from error
    if version == 4 and dual_stack:
        return f"::ffff:{host}", port
    if version != (4 if family == socket.AF_INET else 6):
        raise StreamBrokenError(f"{addr} does not match the IP version of this socket")
    return host, port
