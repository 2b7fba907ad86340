"""The interface between the drivers and a stream network.

A driver knows these protocols and nothing of sockets, so that TCP, TLS and a simulated
network are interchangeable. Failures are :class:`~laminar.errors.StreamError`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias, cast

from laminar.errors import StreamBrokenError
from laminar.net.address import parse_addr

if TYPE_CHECKING:
    from pyarrow import Buffer
else:
    Buffer = object  # pyarrow would double the memory of a process that only gossips

SendBuffer: TypeAlias = bytes | bytearray | memoryview | Buffer
"""Anything with the buffer protocol that is not changed while it is being sent."""

BOUNDARY: Final = memoryview(b"")
"""A hint among the buffers of a send: the peer reads what follows into a buffer of its own."""

ReadObserver: TypeAlias = Callable[[int, bool, int], Awaitable[None]]
"""Gets the size of a read, whether it emptied the socket, and the bytes that must follow it."""


class ByteStream(Protocol):
    """A connected, ordered, reliable stream of bytes.

    One task may send while another receives; two tasks never do the same at once.
    """

    async def send_vectored(self, buffers: Sequence[SendBuffer]) -> None:
        """Send all ``buffers`` in order. If cancelled or failed, part may be sent: close it."""

    async def receive_into(self, buffer: memoryview) -> int:
        """Receive at least one byte into ``buffer``; return how many, 0 at the end."""

    async def send_eof(self) -> None:
        """Half-close the stream: stop sending, but keep receiving."""

    def host_heard(self) -> bool | None:
        """Whether the remote host has sent anything since the last call. Never blocks.

        The remote kernel responds even if its process is too busy to read or write, so this
        distinguishes a busy peer from a dead host. ``None`` if the local system does not report it;
        TCP keepalive then breaks connections to dead hosts.
        """

    def close(self) -> None:
        """Close at once, from any task; pending calls raise. Closing twice is harmless."""


class Listener(Protocol):
    """Accepts streams at one address."""

    @property
    def local_addr(self) -> str:
        """The bound address, ``host:port``, with the port that was really chosen."""

    async def accept(self) -> ByteStream:
        """Wait for the next stream. A failed accept raises; the listener stays usable."""

    def close(self) -> None:
        """Stop listening at once. Closing twice is harmless."""


class Network(Protocol):
    """Makes streams."""

    async def connect(self, addr: str) -> ByteStream:
        """Connect to ``addr`` (``host:port``). The caller limits the time."""

    async def listen(self, addr: str) -> Listener:
        """Listen at ``addr`` (``host:port``; port 0 lets the system choose)."""


def stalled_at(stream: ByteStream) -> int | None:
    """The number of acknowledged bytes, if the network is dropping the bytes that follow them.

    ``None`` while data flows or the remote process is merely not reading, and for a stream without
    the optional method of this name. A closed stream reports its last state.
    """
    method = getattr(stream, "stalled_at", None)
    return None if method is None else cast("int | None", method())


def remote_addr(stream: ByteStream) -> str:
    """The ``host:port`` at the other end; a placeholder without the optional attribute."""
    return str(getattr(stream, "remote_addr", "")) or "unknown:0"


def remote_host(stream: ByteStream) -> str:
    """The host of :func:`remote_addr`; empty if it is unknown."""
    host, port = parse_addr(remote_addr(stream))
    return host if port else ""


def join_buffers(buffers: Sequence[SendBuffer]) -> memoryview:
    """Return the bytes of ``buffers`` as one view. A single buffer is not copied."""
    joined = buffers[0] if len(buffers) == 1 else b"".join(buffers)
    return memoryview(joined).cast("B")


async def receive_exactly(stream: ByteStream, size: int) -> bytes:
    """Receive ``size`` bytes.

    Raises :class:`~laminar.errors.StreamBrokenError` when the stream ends before.
    """
    received = bytearray(size)
    view = memoryview(received)
    while view:
        count = await stream.receive_into(view)
        if count == 0:
            raise StreamBrokenError("the connection ended in the middle of a message")
        view = view[count:]
    return bytes(received)
