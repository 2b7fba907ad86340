"""Dispatcher: routes the connections and datagrams of one port to the processes that share it.

Undelivered connections and datagrams are counted by kind and reason.
"""

from __future__ import annotations

import logging
from collections import Counter

import anyio

from laminar.errors import ProtocolError, StreamBrokenError, StreamError
from laminar.net.handover import Inlet
from laminar.net.selector import MAGIC, SELECTOR, decode_selector, split_datagram
from laminar.net.stream import receive_exactly
from laminar.net.tcp import TcpListener, TcpStream
from laminar.net.udp import UdpSocket

PAUSE_S = 0.1
"""Pause after a socket error, to avoid spinning on a persistent one."""

_log = logging.getLogger(__name__)


class Dispatcher:
    """Routes by selector, and never blocks on the destination process."""

    def __init__(
        self, listener: TcpListener, sock: UdpSocket, undecided_max: int, timeout_s: float
    ) -> None:
        """At most ``undecided_max`` connections may await a selector, each for ``timeout_s``."""
        self.inlets: list[Inlet] = []
        """The inlets, indexed by shard number."""
        self.drops: Counter[tuple[str, str]] = Counter()
        """Drop counts by kind (``connection`` or ``datagram``) and reason."""
        self.local_addr = listener.local_addr
        self._listener = listener
        self._socket = sock
        self._undecided = 0
        self._undecided_max = undecided_max
        self._timeout_s = timeout_s
        sock.shard = None

    def open_inlet(self) -> Inlet:
        """Create the next shard's inlet; raises :class:`OSError` when out of file descriptors."""
        inlet = Inlet(len(self.inlets), self.local_addr, self._socket)
        self.inlets.append(inlet)
        return inlet

    async def pass_datagrams(self) -> None:
        """Route datagrams until cancelled."""
        while True:
            try:
                source, datagram = await self._socket.receive()
            except StreamBrokenError:
                self._count("datagram", "receive")
                await anyio.sleep(PAUSE_S)
                continue
            shard, _, _ = split_datagram(datagram)
            if shard >= len(self.inlets):
                self._count("datagram", "shard")
            else:
                self._count("datagram", self.inlets[shard].pass_datagram(source, datagram))

    async def pass_connections(self) -> None:
        """Route connections until cancelled, including those queued in the listen backlog."""
        async with anyio.create_task_group() as tasks:
            while True:
                try:
                    stream = await self._listener.accept()
                except StreamBrokenError:
                    self._count("connection", "accept")
                    await anyio.sleep(PAUSE_S)
                    continue
                if self._undecided >= self._undecided_max:
                    self._count("connection", "handshakes")
                    stream.close()
                    continue
                self._undecided += 1
                tasks.start_soon(self._pass_on, stream)

    async def _pass_on(self, stream: TcpStream) -> None:
        reason: str | None = "timeout"
        try:
            with anyio.move_on_after(self._timeout_s):
                shard = await _target_shard(stream)
                known = shard < len(self.inlets)
                reason = self.inlets[shard].pass_connection(stream) if known else "shard"
        except ProtocolError as error:
            reason = error.reason
        except StreamError:
            reason = "handshake"
        finally:
            self._undecided -= 1
            stream.close()
        self._count("connection", reason)

    def _count(self, what: str, reason: str | None) -> None:
        """Count a drop, and log it when the count is a power of two."""
        if reason is None:
            return
        self.drops[what, reason] += 1
        count = self.drops[what, reason]
        if count & (count - 1) == 0 and reason != "gone":  # an exit is reported elsewhere
            _log.warning("%ss not delivered to any shard (%s): %d so far", what, reason, count)


async def _target_shard(stream: TcpStream) -> int:
    if await stream.first_byte() != MAGIC:
        return 0
    return decode_selector(await receive_exactly(stream, SELECTOR.size))[0]
