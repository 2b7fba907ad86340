"""Dispatcher: passes on what reaches one port to the processes that share it.

A connection or datagram that nobody gets is counted, by what it is and why.
"""

from __future__ import annotations

import logging
from collections import Counter

import anyio
from anyio.abc import TaskGroup

from laminar.errors import ProtocolError, StreamBrokenError, StreamError
from laminar.net.handover import Inlet
from laminar.net.selector import MAGIC, SELECTOR, decode_selector, split_datagram
from laminar.net.stream import receive_exactly
from laminar.net.tcp import TcpListener, TcpStream
from laminar.net.udp import UdpSocket

PAUSE_S = 0.1
"""After an error of the system: one that stays must not spin."""

_log = logging.getLogger(__name__)


class Dispatcher:
    """Reads the selector of whatever comes. It never waits for whom it is for."""

    def __init__(
        self, listener: TcpListener, sock: UdpSocket, undecided_max: int, timeout_s: float
    ) -> None:
        """At most ``undecided_max`` connections have ``timeout_s`` to say whom they mean."""
        self.inlets: list[Inlet] = []
        """Those of the processes, by number."""
        self.drops: Counter[tuple[str, str]] = Counter()
        """What nobody got: a ``connection`` or ``datagram``, and the reason."""
        self.local_addr = listener.local_addr
        self._listener = listener
        self._socket = sock
        self._undecided = 0
        self._undecided_max = undecided_max
        self._timeout_s = timeout_s
        sock.shard = None

    def open_inlet(self) -> Inlet:
        """For the next of the processes; raises :class:`OSError` when files are short."""
        inlet = Inlet(len(self.inlets), self.local_addr, self._socket)
        self.inlets.append(inlet)
        return inlet

    async def pass_datagrams(self) -> None:
        """Never returns."""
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
        """Never returns. Those that came before have waited."""
        async with anyio.create_task_group() as tasks:
            while True:
                await self._accept(tasks)

    async def _accept(self, tasks: TaskGroup) -> None:
        try:
            stream = await self._listener.accept()
        except StreamBrokenError:
            self._count("connection", "accept")
            await anyio.sleep(PAUSE_S)
            return
        if self._undecided >= self._undecided_max:
            self._count("connection", "handshakes")
            stream.close()
            return
        self._undecided += 1
        tasks.start_soon(self._pass_on, stream)

    async def _pass_on(self, stream: TcpStream) -> None:
        reason: str | None = "timeout"
        try:
            with anyio.move_on_after(self._timeout_s):
                shard = await _shard_meant(stream)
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
        """Also say so: the first time, the second, the fourth and so on."""
        if reason is None:
            return
        self.drops[what, reason] += 1
        count = self.drops[what, reason]
        if count & (count - 1) == 0 and reason != "gone":  # what has ended is told otherwise
            _log.warning("%ss not delivered to any shard (%s): %d so far", what, reason, count)


async def _shard_meant(stream: TcpStream) -> int:
    if await stream.first_byte() != MAGIC:
        return 0
    return decode_selector(await receive_exactly(stream, SELECTOR.size))[0]
