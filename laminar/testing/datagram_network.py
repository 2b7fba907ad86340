"""A simulated network for datagram drivers.

It implements :class:`~laminar.net.datagram.DatagramNetwork` and starts no task: a datagram is
queued in the receiver's socket until its arrival time, so under trio's mock clock delivery takes
only virtual time.
"""

from __future__ import annotations

import heapq
from itertools import count

import anyio
from anyio.lowlevel import checkpoint

from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.net.address import format_addr, parse_addr
from laminar.support.watching import Wakeup
from laminar.testing.datagrams import DatagramWeather
from laminar.testing.network import USER_KEY

RECEIVE_BUFFER_DATAGRAMS = 1024
"""Capacity of a socket's receive buffer; further datagrams are dropped, as in the kernel."""


class SimulatedDatagramSocket:
    """A :class:`~laminar.net.datagram.DatagramSocket` in a simulated network."""

    def __init__(self, network: SimulatedDatagrams, addr: str) -> None:
        self._network = network
        self._addr = addr
        self._closed = False
        self._arriving: list[tuple[float, int, str, bytes]] = []
        self._wake = Wakeup()

    @property
    def local_addr(self) -> str:
        """The bound address."""
        return self._addr

    async def send_to(self, addr: str, datagram: bytes) -> None:
        """Send ``datagram``. The :class:`DatagramWeather` decides whether and when it arrives."""
        self._check_open()
        await checkpoint()
        self._network.carry(self._addr, addr, datagram)

    async def receive(self) -> tuple[str, bytes]:
        """Wait for the next datagram."""
        await checkpoint()
        while True:
            self._check_open()
            if self._arriving and self._arriving[0][0] <= anyio.current_time():
                _, _, source, datagram = heapq.heappop(self._arriving)
                return source, datagram
            deadline = self._arriving[0][0] if self._arriving else float("inf")
            with anyio.CancelScope(deadline=deadline):
                await self._wake.wait()

    def close(self) -> None:
        """Close immediately."""
        self._closed = True
        self._network.unbind(self)
        self._wake.notify()

    def deliver(self, when: float, order: int, source: str, datagram: bytes) -> None:
        """Schedule a datagram to arrive at the given time."""
        if len(self._arriving) < RECEIVE_BUFFER_DATAGRAMS:
            heapq.heappush(self._arriving, (when, order, source, datagram))
            self._wake.notify()

    def _check_open(self) -> None:
        if self._closed:
            raise StreamClosedError(f"the socket at {self._addr} was closed")


class SimulatedDatagrams:
    """A :class:`~laminar.net.datagram.DatagramNetwork` with fault injection."""

    user_key = USER_KEY

    def __init__(self, weather: DatagramWeather) -> None:
        self.weather = weather
        self.names: dict[str, list[str]] = {}
        """The addresses that each ``name:port`` resolves to."""
        self._sockets: dict[str, SimulatedDatagramSocket] = {}
        self._order = count()
        self._ports = count(40000)

    async def bind(self, addr: str) -> SimulatedDatagramSocket:
        """Bind a socket; port 0 selects the next free port.

        Raises :class:`~laminar.errors.StreamBrokenError` if the address is in use.
        """
        await checkpoint()
        host, port = parse_addr(addr)
        addr = format_addr(host, port or next(self._ports))
        if addr in self._sockets:
            raise StreamBrokenError(f"cannot bind to {addr}: address already in use")
        sock = self._sockets[addr] = SimulatedDatagramSocket(self, addr)
        return sock

    async def resolve(self, addr: str) -> list[str]:
        """Resolve a name. A name that is not in :attr:`names` is treated as an address."""
        await checkpoint()
        found = self.names.get(addr, [addr])
        if not found:
            raise StreamBrokenError(f"cannot resolve {addr}: no such name")
        return list(found)

    def carry(self, source: str, target: str, datagram: bytes) -> None:
        """Apply faults to a datagram, and deliver the resulting copies to the target."""
        for when, arrived in self.weather.carry(source, target, datagram, anyio.current_time()):
            sock = self._sockets.get(target)
            if sock is not None:
                sock.deliver(when, next(self._order), source, arrived)

    def unbind(self, sock: SimulatedDatagramSocket) -> None:
        """Release the socket's address."""
        if self._sockets.get(sock.local_addr) is sock:
            del self._sockets[sock.local_addr]
