"""Zero-copy TCP on raw non-blocking sockets, for every event loop.

Each call tries the system call first and waits for readiness only when it would block;
``sendmsg`` takes the Arrow buffers as they lie in memory, ``recv_into`` fills the frame's own
buffer. The transports of asyncio would copy both ways.
"""

from __future__ import annotations

import errno
import select
import socket
import struct
import sys
import time
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import accumulate

import anyio
from anyio.lowlevel import checkpoint

from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.net.address import format_addr, listen_addrs, parse_addr, shard_of
from laminar.net.happy_eyeballs import Target, connect_first
from laminar.net.link_failure import NameLookupError
from laminar.net.readiness import Readiness
from laminar.net.selector import encode_selector
from laminar.net.stream import SendBuffer
from laminar.net.tasks import closed_on_error
from laminar.support.forks import no_fork, open_private

IOV_MAX = 1024
"""Maximum number of buffers per ``sendmsg`` on Linux and macOS."""

BACKLOG = 1024

PROBE_S = 3
"""Idle time before, and interval between, TCP keepalive probes (SO_KEEPALIVE)."""

PROBES = 4
"""Unanswered probes that break a connection, on systems that do not report received segments."""

PROBES_MAX = 127
"""The probe limit on other systems, where the callers of ``host_heard`` enforce the timeout."""

_SEGMENTS_RECEIVED = struct.Struct("=140xI")
"""The ``tcpi_segs_in`` field of ``struct tcp_info``, in Linux 4.2 and later."""

_RETRANSMISSION = struct.Struct("=2xB117xQ100xI")
"""``tcpi_retransmits``, ``tcpi_bytes_acked`` and ``tcpi_snd_wnd`` of ``struct tcp_info``, in
Linux 5.4 and later."""

_RESET_ON_CLOSE = struct.pack("ii", 1, 0)

_BLOCKING_TIMEOUT = struct.pack("ll", 0, 20_000)
"""20 ms as a ``struct timeval``: the longest system call, between checks of the deadline."""

_DONT_WAIT, _WAIT_ALL = int(socket.MSG_DONTWAIT), int(socket.MSG_WAITALL)

CALLS_BEFORE_YIELD = 16
"""Consecutive system calls without blocking after which the task yields to the event loop."""


class DeadlineError(Exception):
    """A call would wait beyond :attr:`TcpStream.thread_deadline`."""


class TcpStream:
    """A :class:`~laminar.net.stream.ByteStream` over a connected TCP socket.

    Only a stream that is not ``accepted`` may :meth:`block`, and be closed in another thread.
    """

    def __init__(self, sock: socket.socket, *, accepted: bool = False) -> None:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.remote_addr = ""
        with suppress(OSError):  # already reset: the first call reports that
            self.remote_addr = format_addr(*sock.getpeername()[:2])
        self._stalled_at: int | None = None
        self._socket = sock
        self._readiness = Readiness(sock)
        self._until_readable = self._readiness.wait if accepted else anyio.wait_readable
        self._closed = False
        self._calls = 0
        self.thread_deadline: float | None = None
        """Set while a thread uses the stream without an event loop."""
        self._fills = self._blocks = False
        self._poll: select.poll | None = None
        self._segments = _segments_received(sock)
        _keep_alive(sock, PROBES if self._segments is None else PROBES_MAX)

    async def send_vectored(self, buffers: Sequence[SendBuffer]) -> None:
        pending: Sequence[SendBuffer] = buffers
        while pending:
            batch = pending[:IOV_MAX]
            try:
                sent = self._socket.sendmsg(batch, (), _DONT_WAIT)
            except BlockingIOError:
                await self._wait(anyio.wait_writable)
                continue
            except OSError as error:
                raise self._translate(error) from error
            rest = _unsent(batch, sent) if sent < sum(map(len, batch)) else []
            if len(pending) > IOV_MAX:
                rest.extend(pending[IOV_MAX:])
            pending = rest
            self._calls += 1
            if self._calls >= CALLS_BEFORE_YIELD:
                await self._yield_periodically()

    async def receive_into(self, buffer: memoryview) -> int:
        self._calls += 1
        if self._calls >= CALLS_BEFORE_YIELD:
            # Yield first, so that cancellation cannot lose received data.
            await self._yield_periodically()
        while True:
            try:
                if self._fills:
                    return self._fill(buffer)
                return self._socket.recv_into(buffer, 0, _DONT_WAIT)
            except BlockingIOError:
                await self._wait(self._until_readable)
            except OSError as error:
                raise self._translate(error) from error

    def _fill(self, buffer: memoryview) -> int:
        """Receive with one system call, which ends early at a signal or after 20 ms."""
        if not self._blocks:
            for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
                self._socket.setsockopt(socket.SOL_SOCKET, option, _BLOCKING_TIMEOUT)
            self._socket.setblocking(True)
            self._blocks = True
        self._wait_in_thread()  # without a first byte, each signal would restart the 20 ms
        return self._socket.recv_into(buffer, 0, _WAIT_ALL)

    def _wait_in_thread(self) -> None:
        if self._poll is None:
            (poll := select.poll()).register(self._socket, select.POLLIN)
            self._poll = poll
        left_s = (self.thread_deadline or 0.0) - time.monotonic()
        if left_s <= 0 or not self._poll.poll(1000 * left_s):
            raise DeadlineError

    async def first_byte(self) -> bytes:
        """Peek at the first byte without consuming it; empty at end of stream."""
        while True:
            try:
                return self._socket.recv(1, socket.MSG_PEEK)
            except BlockingIOError:
                await self._wait(self._until_readable)
            except OSError as error:
                raise self._translate(error) from error

    def hand_over(self, channel: socket.socket) -> None:
        """Pass the connection to the process at the other end of a Unix socket. Never blocks.

        Raises :class:`BlockingIOError` when the channel's buffer is full, and another
        :class:`OSError` when the process is gone. The local socket is always closed.
        """
        try:
            socket.send_fds(channel, [b"\0"], [self._socket.fileno()])
        finally:
            self.close()

    async def send_eof(self) -> None:
        try:
            self._socket.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise self._translate(error) from error

    def host_heard(self) -> bool | None:
        # TCP_USER_TIMEOUT would also break connections to a live peer that is not reading.
        if self._segments is None or self._closed:
            return None
        before, self._segments = self._segments, _segments_received(self._socket)
        return self._segments != before

    def stalled_at(self) -> int | None:
        """See :func:`~laminar.net.stream.stalled_at`."""
        if not self._closed:
            self._stalled_at = _stalled_at(self._socket)
        return self._stalled_at

    def close(self) -> None:
        if not self._closed:
            if self.stalled_at() is not None:  # a FIN would wait behind the dropped data
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            self._closed = True
            self._readiness.close()
            close_socket(self._socket, on_loop=self.thread_deadline is None)

    async def _wait(self, until_ready: Callable[[socket.socket], Awaitable[None]]) -> None:
        self._calls = 0
        if self.thread_deadline is not None:
            if until_ready is anyio.wait_writable:
                raise DeadlineError
            self._wait_in_thread()
            return
        self._blocks = False  # uvloop makes the socket non-blocking again
        try:
            await until_ready(self._socket)
        except (OSError, ValueError, anyio.ClosedResourceError) as error:
            raise self._translate(error) from error

    async def _yield_periodically(self) -> None:
        """Yield to the event loop, so that a socket that never blocks does not starve tasks."""
        self._calls = 0
        if self.thread_deadline is None:
            await checkpoint()
        elif time.monotonic() >= self.thread_deadline:
            raise DeadlineError

    def block(self, deadline: float | None, *, fills: bool = False) -> None:
        """Let a receive wait in the calling thread until about ``deadline``; ``None`` undoes that.

        If it ``fills`` its buffer, it rarely returns less. A send does not wait.
        """
        self.thread_deadline, self._fills, self._calls = deadline, fills, 0

    def _translate(self, error: Exception) -> StreamBrokenError | StreamClosedError:
        if self._closed:
            return StreamClosedError("the connection was closed on this side")
        return StreamBrokenError(f"the connection broke: {error}")


def close_socket(sock: socket.socket, *, on_loop: bool = True) -> None:
    """Close ``sock``, and on an event loop wake the tasks that wait for it."""
    if on_loop:
        anyio.notify_closing(sock)
    with no_fork():
        sock.close()


def _keep_alive(sock: socket.socket, probes: int) -> None:
    """Enable TCP keepalive, which the remote kernel answers even if its process is not reading."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sys.platform == "darwin":
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE, PROBE_S)
    else:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, PROBE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes)


def _tcp_info(sock: socket.socket, layout: struct.Struct) -> tuple[int, ...]:
    """Fields of Linux's ``struct tcp_info``; empty if this system does not have them."""
    if sys.platform != "linux":
        return ()
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, layout.size)
    return layout.unpack(info) if len(info) == layout.size else ()


def _segments_received(sock: socket.socket) -> int | None:
    """How many segments have come from the other host, acknowledgements included."""
    (count,) = _tcp_info(sock, _SEGMENTS_RECEIVED) or (0,)
    return count or None  # 0 after a handshake means that the system does not count segments


def _stalled_at(sock: socket.socket) -> int | None:
    """The acknowledged bytes, if the next ones time out repeatedly although the peer has room."""
    timeouts, acknowledged, window = _tcp_info(sock, _RETRANSMISSION) or (0, 0, 0)
    return acknowledged if timeouts > 1 and window else None


def _unsent(buffers: Sequence[SendBuffer], sent: int) -> list[SendBuffer]:
    """What remains of ``buffers`` after their first ``sent`` bytes."""
    ends = list(accumulate(map(len, buffers)))
    index = bisect_right(ends, sent)
    rest = list(buffers[index:])
    if rest:
        rest[0] = memoryview(rest[0]).cast("B")[sent - ends[index] :]
    return rest


class TcpListener:
    """A :class:`~laminar.net.stream.Listener` on a TCP port."""

    def __init__(self, sock: socket.socket, local_addr: str | None = None) -> None:
        sock.setblocking(False)
        self._socket = sock
        self._closed = False
        self.local_addr = local_addr or format_addr(*sock.getsockname()[:2])

    async def accept(self) -> TcpStream:
        while True:
            try:
                sock = open_private(lambda: self._socket.accept()[0])
            except BlockingIOError:
                await self._wait()
                continue
            except OSError as error:
                raise self._translate(error) from error
            try:
                return TcpStream(sock, accepted=True)
            except OSError as error:
                sock.close()
                raise StreamBrokenError(f"an accepted connection broke: {error}") from error

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            close_socket(self._socket)

    async def _wait(self) -> None:
        try:
            await anyio.wait_readable(self._socket)
        except (OSError, ValueError, anyio.ClosedResourceError) as error:
            raise self._translate(error) from error

    def _translate(self, error: Exception) -> StreamBrokenError | StreamClosedError:
        if self._closed:
            return StreamClosedError(f"the listener at {self.local_addr} was closed")
        return StreamBrokenError(f"accepting at {self.local_addr} failed: {error}")


class TcpNetwork:
    """A :class:`~laminar.net.stream.Network` of TCP streams."""

    async def connect(self, addr: str) -> TcpStream:
        """Connect to the first of the addresses of ``addr`` that answers.

        Raises :class:`~laminar.errors.StreamBrokenError` when none does.
        """
        targets = await resolve(addr)
        try:
            stream = TcpStream(await connect_first(targets))
        except OSError as error:
            raise StreamBrokenError(f"cannot connect to {addr}: {error}") from error
        if selector := encode_selector(shard_of(addr)):
            with closed_on_error(stream):
                await stream.send_vectored([selector])
        return stream

    async def listen(self, addr: str) -> TcpListener:
        """Listen as :func:`listening_socket` does.

        Raises :class:`~laminar.errors.StreamBrokenError` when it cannot be bound.
        """
        return TcpListener(await listening_socket(addr))


async def listening_socket(addr: str) -> socket.socket:
    """A socket that listens at ``addr``, or at the first free port of ``host:9000-9100``.

    Of a name's addresses, the first one that this host has is used. Raises
    :class:`~laminar.errors.StreamBrokenError` when it cannot be bound.
    """
    addrs = listen_addrs(addr)
    # Outside Linux, SO_REUSEADDR also lets a wildcard and a specific address share a port.
    reuse = len(addrs) == 1 or sys.platform == "linux"
    failure: OSError | None = None
    for family, (host, *_) in await resolve(addrs[0]):
        for candidate in addrs:
            try:
                return _listen(family, (host, parse_addr(candidate)[1]), reuse=reuse)
            except OSError as error:
                failure = error
                if error.errno != errno.EADDRINUSE:
                    break
        else:
            if addrs != [addr]:  # a range, even of one port
                raise no_free_port(addr) from failure
            break
    raise StreamBrokenError(f"cannot listen at {addr}: {failure}") from failure


def no_free_port(listen: str) -> StreamBrokenError:
    """The error for a range of ports that are all in use."""
    return StreamBrokenError(
        f"cannot listen at {listen}: all ports of the range are in use; widen it to at least one "
        "port per process on this host"
    )


def _listen(family: int, address: tuple[str, int], *, reuse: bool) -> socket.socket:
    sock = open_private(lambda: socket.socket(family, socket.SOCK_STREAM))
    with closed_on_error(sock):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse)
        sock.bind(address)
        sock.listen(BACKLOG)  # two sockets may bind one port, but only one can listen
    return sock


async def resolve(addr: str, kind: socket.SocketKind = socket.SOCK_STREAM) -> list[Target]:
    """Look up ``addr`` for one ``kind`` of socket. Raises ``NameLookupError``."""
    host, port = parse_addr(addr)
    try:
        found = await anyio.getaddrinfo(host, port, type=kind)
    except (OSError, ValueError) as error:  # ValueError: an invalid host name
        raise NameLookupError(f"cannot resolve {addr}: {error}") from error
    return [Target(family, address) for family, _, _, _, address in found]
