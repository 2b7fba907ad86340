"""A contract test suite for any implementation of ``Network``.

::

    @asynccontextmanager
    async def my_network():
        yield MyNetwork()

    async def test_contract():
        await check_stream(my_network)
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from dataclasses import dataclass
from typing import TypeAlias

import anyio
import pyarrow as pa

from laminar.errors import StreamBrokenError, StreamClosedError, StreamError
from laminar.net.stream import ByteStream, Network, SendBuffer, receive_exactly
from laminar.testing.contract import expect, hold_to

NetworkFactory: TypeAlias = Callable[[], AbstractAsyncContextManager[Network]]
"""Creates a network that can connect to itself, and tears it down."""

LARGE_BYTES = 24 * 1024 * 1024
"""More than any connection can buffer."""

LISTEN_ADDR = "127.0.0.1:0"


@dataclass(frozen=True, slots=True)
class Ends:
    """Both ends of a fresh connection."""

    near: ByteStream
    """The end that connected."""
    far: ByteStream
    """The end that was accepted."""


StreamCheck: TypeAlias = Callable[[Network], Awaitable[None]]
"""One contract check, run on a fresh network."""


async def check_stream(factory: NetworkFactory, *, timeout_seconds: float = 10.0) -> None:
    """Run every check of :data:`STREAM_CHECKS` on a fresh network.

    Raises ``AssertionError``, naming the check, at the first failure.
    """
    for check in STREAM_CHECKS:
        await run_check(check, factory, timeout_seconds=timeout_seconds)


async def run_check(
    check: StreamCheck, factory: NetworkFactory, *, timeout_seconds: float = 10.0
) -> None:
    """Run one check on a fresh network, for at most ``timeout_seconds``."""
    await hold_to(check, factory(), timeout_seconds)


# -- bytes ------------------------------------------------------------------------------------


async def all_bytes_arrive_in_order(network: Network) -> None:
    """Buffers of every kind and size, and empty ones, arrive as one sequence of bytes."""
    pieces: list[SendBuffer] = [b"", b"one", bytearray(b"two"), memoryview(b"three")]
    pieces += [pa.py_buffer(b"four"), b"", memoryview(bytes(range(16))).cast("q"), b""]
    expected = b"".join(pieces)
    async with _connected(network) as ends:
        await ends.near.send_vectored(pieces)
        await ends.near.send_vectored([])
        await ends.near.send_vectored([b"", b""])
        await ends.near.send_vectored([b"more"])
        expect(await receive_exactly(ends.far, len(expected) + 4), expected + b"more")


async def many_buffers_go_at_once(network: Network) -> None:
    """A send may have more buffers than one system call accepts."""
    pieces = [bytes([number % 251]) * (number % 3) for number in range(5000)]
    async with _connected(network) as ends, anyio.create_task_group() as tasks:
        tasks.start_soon(ends.near.send_vectored, pieces)
        expected = b"".join(pieces)
        expect(await receive_exactly(ends.far, len(expected)), expected)


async def a_large_send_waits_and_arrives(network: Network) -> None:
    """A send that exceeds the buffers blocks, and arrives complete and in order."""
    data = bytes(range(256)) * (LARGE_BYTES // 256)
    sent = False

    async def send(stream: ByteStream) -> None:
        nonlocal sent
        await stream.send_vectored([data[: LARGE_BYTES // 2], data[LARGE_BYTES // 2 :]])
        sent = True

    async with _connected(network) as ends, anyio.create_task_group() as tasks:
        tasks.start_soon(send, ends.near)
        first = await receive_exactly(ends.far, 1)
        expect(sent, False)
        if first + await receive_exactly(ends.far, LARGE_BYTES - 1) != data:
            raise AssertionError("a large send arrived corrupted")


async def a_receive_takes_what_there_is(network: Network) -> None:
    """A receive returns at least one byte and no more than fit, without waiting for more."""
    async with _connected(network) as ends:
        await ends.near.send_vectored([b"abc"])
        buffer = bytearray(b"......")
        got = b""
        while len(got) < 3:
            count = await ends.far.receive_into(memoryview(buffer))
            if not 1 <= count <= 3:
                raise AssertionError(f"a receive returned {count}")
            got += buffer[:count]
        expect(got, b"abc")
        await ends.near.send_vectored([b"defg"])
        expect(await ends.far.receive_into(memoryview(buffer)[:1]), 1)
        expect(bytes(buffer[:1]), b"d")
        expect(await receive_exactly(ends.far, 3), b"efg")


async def both_directions_work_at_once(network: Network) -> None:
    """Both ends send and receive concurrently, more than the buffers hold."""
    there, back = bytes(LARGE_BYTES // 4), b"\xff" * (LARGE_BYTES // 4)
    got: dict[str, bytes] = {}

    async def receive(name: str, stream: ByteStream, size: int) -> None:
        got[name] = await receive_exactly(stream, size)

    async with _connected(network) as ends:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(receive, "far", ends.far, len(there))
            tasks.start_soon(receive, "near", ends.near, len(back))
            tasks.start_soon(ends.near.send_vectored, [there])
            tasks.start_soon(ends.far.send_vectored, [back])
        if got != {"far": there, "near": back}:
            raise AssertionError("the two directions were mixed up")


async def connections_are_apart(network: Network) -> None:
    """Two connections to one listener are independent."""
    with closing(await network.listen(LISTEN_ADDR)) as listener:
        first = Ends(await network.connect(listener.local_addr), await listener.accept())
        second = Ends(await network.connect(listener.local_addr), await listener.accept())
    with closing(first.near), closing(first.far), closing(second.near), closing(second.far):
        await second.near.send_vectored([b"2"])
        await first.near.send_vectored([b"1"])
        expect(await receive_exactly(first.far, 1), b"1")
        first.near.close()
        expect(await receive_exactly(second.far, 1), b"2")
        await second.far.send_vectored([b"3"])
        expect(await receive_exactly(second.near, 1), b"3")


# -- cancellation -----------------------------------------------------------------------------


async def a_cancelled_receive_loses_nothing(network: Network) -> None:
    """Bytes that a cancelled receive did not return are returned by the next one."""
    expected = bytes(range(200))
    got = bytearray()
    async with _connected(network) as ends:
        await ends.near.send_vectored([expected])
        buffer = bytearray(1)
        while len(got) < len(expected):
            count = 0
            with anyio.CancelScope() as scope:
                scope.cancel()
                count = await ends.far.receive_into(memoryview(buffer))
            if not count:
                count = await ends.far.receive_into(memoryview(buffer))
            got += buffer[:count]
        expect(bytes(got), expected)


async def a_cancelled_wait_can_be_repeated(network: Network) -> None:
    """An accept or a receive that was cancelled while blocked can be retried."""
    with closing(await network.listen(LISTEN_ADDR)) as listener:
        await _start_and_cancel(listener.accept)
        near = await network.connect(listener.local_addr)
        far = await listener.accept()
    with closing(near), closing(far):
        buffer = memoryview(bytearray(1))
        await _start_and_cancel(lambda: far.receive_into(buffer))
        await near.send_vectored([b"x"])
        expect(await receive_exactly(far, 1), b"x")


# -- EOF and closing --------------------------------------------------------------------------


async def the_end_of_one_direction_leaves_the_other(network: Network) -> None:
    """``send_eof`` ends one direction after the data sent; the other stays open."""
    async with _connected(network) as ends:
        await ends.near.send_vectored([b"last words"])
        await ends.near.send_eof()
        expect(await receive_exactly(ends.far, 10), b"last words")
        for _ in range(2):  # EOF is returned repeatedly
            expect(await _receive_byte(ends.far), 0)
        await ends.far.send_vectored([b"heard"])
        expect(await receive_exactly(ends.near, 5), b"heard")
        await _raises(StreamError, lambda: ends.near.send_vectored([b"after the end"]))


async def what_was_sent_before_a_close_arrives(network: Network) -> None:
    """After a close without unread data, the peer receives all data sent, then EOF."""
    async with _connected(network) as ends:
        await ends.near.send_vectored([bytes(1000)])
        ends.near.close()
        ends.near.close()  # idempotent
        expect(await receive_exactly(ends.far, 1000), bytes(1000))
        expect(await _receive_byte(ends.far), 0)


async def a_closed_stream_says_so(network: Network) -> None:
    """Every call on an end that was closed raises :class:`StreamClosedError`."""
    async with _connected(network) as ends:
        ends.near.close()
        await _raises(StreamClosedError, lambda: ends.near.send_vectored([b"x"]))
        await _raises(StreamClosedError, lambda: _receive_byte(ends.near))


async def closing_wakes_who_waits(network: Network) -> None:
    """Closing an end makes its blocked receive and send raise as well."""
    async with _connected(network) as ends, anyio.create_task_group() as tasks:
        large = [bytes(LARGE_BYTES)]
        tasks.start_soon(_raises, StreamClosedError, lambda: _receive_byte(ends.near))
        tasks.start_soon(_raises, StreamClosedError, lambda: ends.near.send_vectored(large))
        await receive_exactly(ends.far, 1024)
        await anyio.wait_all_tasks_blocked()
        ends.near.close()


async def a_reset_is_a_broken_stream(network: Network) -> None:
    """A peer that closes with unread data breaks the stream in both directions."""
    async with _connected(network) as ends:
        await ends.near.send_vectored([b"nobody reads this"])
        await _receive_byte(ends.far)  # the rest has arrived too
        ends.far.close()
        await _raises(StreamBrokenError, lambda: _receive_byte(ends.near))
        await _raises(StreamBrokenError, lambda: ends.near.send_vectored([b"x"]))


async def talking_to_a_closed_end_fails(network: Network) -> None:
    """Sending to a closed peer eventually fails, possibly only after a lot of data."""

    async def send_for_ever(stream: ByteStream) -> None:
        while True:
            await stream.send_vectored([bytes(65536)])

    async with _connected(network) as ends:
        ends.far.close()
        await _raises(StreamBrokenError, lambda: send_for_ever(ends.near))


async def a_message_that_ends_early_is_an_error(network: Network) -> None:
    """:func:`receive_exactly` does not return less than it was asked for."""
    async with _connected(network) as ends:
        await ends.near.send_vectored([b"half"])
        ends.near.close()
        await _raises(StreamBrokenError, lambda: receive_exactly(ends.far, 8))


# -- listening and connecting -----------------------------------------------------------------


async def nobody_listens_is_a_broken_stream(network: Network) -> None:
    """Connecting to an address whose listener was closed fails."""
    listener = await network.listen(LISTEN_ADDR)
    listener.close()
    await _raises(StreamBrokenError, lambda: network.connect(listener.local_addr))


async def a_taken_address_is_a_broken_stream(network: Network) -> None:
    """An address has one listener at a time, and can be reused after that one is closed."""
    with closing(await network.listen(LISTEN_ADDR)) as listener:
        await _raises(StreamBrokenError, lambda: network.listen(listener.local_addr))
    again = await network.listen(listener.local_addr)
    again.close()


async def closing_a_listener_ends_an_accept(network: Network) -> None:
    """Closing a listener fails a blocked accept and all later ones."""
    listener = await network.listen(LISTEN_ADDR)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_raises, StreamClosedError, listener.accept)
        await anyio.wait_all_tasks_blocked()
        listener.close()
        listener.close()  # idempotent
    await _raises(StreamClosedError, listener.accept)


STREAM_CHECKS: tuple[StreamCheck, ...] = (
    all_bytes_arrive_in_order,
    many_buffers_go_at_once,
    a_large_send_waits_and_arrives,
    a_receive_takes_what_there_is,
    both_directions_work_at_once,
    connections_are_apart,
    a_cancelled_receive_loses_nothing,
    a_cancelled_wait_can_be_repeated,
    the_end_of_one_direction_leaves_the_other,
    what_was_sent_before_a_close_arrives,
    a_closed_stream_says_so,
    closing_wakes_who_waits,
    a_reset_is_a_broken_stream,
    talking_to_a_closed_end_fails,
    a_message_that_ends_early_is_an_error,
    nobody_listens_is_a_broken_stream,
    a_taken_address_is_a_broken_stream,
    closing_a_listener_ends_an_accept,
)


@asynccontextmanager
async def _connected(network: Network) -> AsyncIterator[Ends]:
    with closing(await network.listen(LISTEN_ADDR)) as listener:
        near = await network.connect(listener.local_addr)
        far = await listener.accept()
    with closing(near), closing(far):
        yield Ends(near, far)


async def _start_and_cancel(call: Callable[[], Awaitable[object]]) -> None:
    """Start ``call``, and cancel it once it blocks."""

    async def begin() -> None:
        await call()
        raise AssertionError("a call returned although it should have blocked")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(begin)
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()


async def _receive_byte(stream: ByteStream) -> int:
    return await stream.receive_into(memoryview(bytearray(1)))


async def _raises(kind: type[StreamError], call: Callable[[], Awaitable[object]]) -> None:
    try:
        result = await call()
    except kind:
        return
    raise AssertionError(f"expected {kind.__name__}, but it returned {result!r}")
