"""The endpoints of a simulated connection, and the listener that accepts them."""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Sequence
from math import inf
from random import Random
from typing import Protocol

import anyio
from anyio.lowlevel import checkpoint

from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.net.stream import SendBuffer
from laminar.support.watching import Wakeup
from laminar.testing.faults import Fault, Faults
from laminar.testing.pipe import Pipe
from laminar.testing.trace import TraceValue

_TLS_HANDSHAKE = 22
"""The first byte that each side of a TLS connection sends (RFC 8446, 5.1)."""


class _Network(Protocol):
    """What a connection needs of :class:`~laminar.testing.network.SimulatedNetwork`."""

    rng: Random
    faults: Faults

    def note(self, fault: Fault) -> None: ...
    def trace(self, *what: TraceValue) -> None: ...
    def unbind(self, addr: str) -> None: ...
    def forget(self, stream: SimulatedStream) -> None: ...


class _Host(Protocol):
    """What a connection needs of :class:`~laminar.testing.network.SimulatedHost`."""

    name: str
    paused: bool

    @property
    def network(self) -> _Network: ...
    def standing_still(self, *, busy: bool) -> bool: ...


class SimulatedStream:
    """One end of a connection: a :class:`~laminar.net.stream.ByteStream`.

    Returned by :meth:`SimulatedHost.connect <laminar.testing.network.SimulatedHost.connect>` and
    :meth:`SimulatedListener.accept`.
    """

    def __init__(self, name: str, host: _Host, outgoing: Pipe, incoming: Pipe) -> None:
        self.name = name
        """The connection number and this end's host, for the trace."""
        self.host = host
        self.outgoing = outgoing
        self.incoming = incoming
        self.peer: SimulatedStream = self
        self.reset_after: float = inf
        """The connection is reset after this many bytes, counting both directions."""
        self.closed = False
        self._finished = False
        self._is_encrypted = False
        """Ciphertext differs in every run, so the trace has only its sizes."""
        self._receiving = Wakeup()
        self._sending = Wakeup()

    # -- ByteStream interface ------------------------------------------------------------

    async def send_vectored(self, buffers: Sequence[SendBuffer]) -> None:
        rest = memoryview(b"".join(buffers))
        await self._maybe_yield()
        self._check_can_send()
        while rest:
            still = self.host.standing_still(busy=True)
            if still or not self.outgoing.room:
                if not still:
                    self.host.network.note("full_buffer")
                await _wait(self._sending, self.incoming.next_reset())
            else:
                rest = rest[self._send_some(rest, anyio.current_time()) :]
            if rest:
                self._check_can_send()

    async def receive_into(self, buffer: memoryview) -> int:
        await self._maybe_yield()
        while True:
            now = anyio.current_time()
            self._check_open()
            if not self.host.standing_still(busy=self.incoming.next_event() < inf):
                count = self.incoming.pull(buffer, now)
                if count is not None:
                    self.host.network.trace("receive", self.name, count)
                    self.peer.wake()
                    return count
                if self.incoming.broken(now):
                    raise StreamBrokenError(f"connection {self.name} was reset by the peer")
            await self._wait_to_receive(now)

    async def send_eof(self) -> None:
        self._check_open()
        if not self._finished:
            self._finished = True
            self.outgoing.finish(anyio.current_time())
            self.peer.wake()

    def host_heard(self) -> bool:
        return not self.incoming.silent

    def stalled_at(self) -> int | None:
        return self.outgoing.stalled_at

    def close(self) -> None:
        """Close this end. The peer sees EOF, or a reset if this end had unread data."""
        if self.closed:
            return
        self.closed = True
        self.host.network.trace("close", self.name)
        self.host.network.forget(self)
        now = anyio.current_time()
        if self.incoming.unread or self.outgoing.stalled_at is not None:
            self.outgoing.reset(now + self.host.network.faults.delay_s)
        elif not self._finished:
            self.outgoing.finish(now)
        self.incoming.abandon()
        self.wake()
        self.peer.wake()

    # -- fault injection -----------------------------------------------------------------

    def reset(self) -> None:
        """Reset both ends, as a middlebox would. Bytes in flight are lost."""
        at = anyio.current_time()
        for end in (self, self.peer):
            end.incoming.reset(at)
            end.wake()

    def wake(self) -> None:
        """Wake blocked calls so that they recheck their condition."""
        self._receiving.notify()
        self._sending.notify()

    # -- internals -----------------------------------------------------------------------

    def _check_open(self) -> None:
        if self.closed:
            raise StreamClosedError(f"connection {self.name} was closed on this side")

    def _check_can_send(self) -> None:
        self._check_open()
        if self.incoming.broken(anyio.current_time()):
            raise StreamBrokenError(f"connection {self.name} was reset by the peer")
        if self._finished:
            raise StreamBrokenError(f"connection {self.name} was half-closed on this side")

    async def _maybe_yield(self) -> None:
        network = self.host.network
        if network.rng.random() < network.faults.yields:
            await checkpoint()

    def _send_some(self, data: memoryview, now: float) -> int:
        network = self.host.network
        if self.peer.closed:
            # Sending to a closed end causes a reset after one round trip.
            self.incoming.reset(now + 2 * network.faults.delay_s)
        left = self.reset_after - self.outgoing.sent - self.incoming.sent
        if not self.outgoing.sent:
            self._is_encrypted = data[0] == _TLS_HANDSHAKE
        size = self.outgoing.push(data[: max(1, int(min(left, len(data))))], now)
        network.trace("send", self.name, size, 0 if self._is_encrypted else zlib.crc32(data[:size]))
        self.peer.wake()
        if size >= left:
            self._break(now)
        return size

    def _break(self, now: float) -> None:
        network = self.host.network
        self.reset_after = self.peer.reset_after = inf
        if network.rng.random() < network.faults.one_sided:
            network.note("one_sided_reset")
            self.incoming.reset(now)
            self.wake()
        else:
            network.note("reset")
            self.reset()

    async def _wait_to_receive(self, now: float) -> None:
        deadline = inf if self.host.paused else self.incoming.next_event()
        if now < deadline < inf:
            self.host.network.note("delay")
        await _wait(self._receiving, deadline)


async def _wait(wakeup: Wakeup, deadline: float) -> None:
    """Wait for ``wakeup``, until ``deadline`` at the latest."""
    if deadline == inf:
        await wakeup.wait()
    else:
        with anyio.CancelScope(deadline=deadline):
            await wakeup.wait()


class SimulatedListener:
    """Accepts the connections of one address: a :class:`~laminar.net.stream.Listener`."""

    def __init__(self, host: _Host, addr: str) -> None:
        self._host = host
        self._addr = addr
        self._backlog: deque[SimulatedStream] = deque()
        self._closed = False
        self._accepting = Wakeup()

    @property
    def local_addr(self) -> str:
        """The host's name and the port."""
        return self._addr

    async def accept(self) -> SimulatedStream:
        await checkpoint()
        while True:
            if self._closed:
                raise StreamClosedError(f"the listener at {self._addr} was closed")
            if self._backlog and not self._host.standing_still(busy=True):
                return self._backlog.popleft()
            await self._accepting.wait()

    def close(self) -> None:
        """Stop listening, and reset the connections that were not accepted."""
        if not self._closed:
            self._closed = True
            self._host.network.unbind(self._addr)
            while self._backlog:
                stream = self._backlog.popleft()
                stream.reset()
                stream.close()
            self.wake()

    def offer(self, stream: SimulatedStream) -> None:
        """Queue an established connection for :meth:`accept`."""
        self._backlog.append(stream)
        self.wake()

    def wake(self) -> None:
        """Wake blocked calls so that they recheck their condition."""
        self._accepting.notify()
