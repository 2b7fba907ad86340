"""Dispatch of connections and datagrams on a port that several processes share."""

from contextlib import asynccontextmanager

import anyio
import anyio.lowlevel
import pytest

from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.net.address import shard_addr
from laminar.net.dispatcher import Dispatcher
from laminar.net.selector import MAGIC, encode_selector
from laminar.net.stream import receive_exactly
from laminar.net.tcp import TcpNetwork
from laminar.net.udp import UdpNetwork
from tests.wiring import eventually, limited

pytestmark = pytest.mark.every_loop

SHARDS = 2


@asynccontextmanager
async def opened(undecided_max=100, timeout_s=0.2):
    """A port, and the networks of the processes that share it."""
    listener = await TcpNetwork().listen("127.0.0.1:0")
    sock = await UdpNetwork().bind("127.0.0.1:0")
    dispatcher = Dispatcher(listener, sock, undecided_max, timeout_s)
    networks = [dispatcher.open_inlet().network for _ in range(SHARDS)]
    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(dispatcher.pass_datagrams)
            tasks.start_soon(dispatcher.pass_connections)
            yield dispatcher, networks, sock.local_addr
            tasks.cancel_scope.cancel()
    finally:
        for inlet in dispatcher.inlets:
            inlet.close()
            inlet.network.close()
        listener.close()
        sock.close()


async def closed(stream):
    """Wait until the peer has closed the stream."""
    assert await stream.receive_into(memoryview(bytearray(1))) == 0
    stream.close()


@limited
async def test_connections_are_routed_to_their_shard():
    async with opened() as (dispatcher, networks, _):
        for shard, network in enumerate(networks):
            listener = await network.listen("whatever:0")
            client = await TcpNetwork().connect(shard_addr(shard, dispatcher.local_addr))
            await client.send_vectored([b"hello"])
            accepted = await listener.accept()
            assert await receive_exactly(accepted, 5) == b"hello"
            await accepted.send_vectored([b"yes"])
            assert await receive_exactly(client, 3) == b"yes"
            accepted.close()
            await closed(client)
            dispatcher.inlets[shard].close()
            with pytest.raises(StreamClosedError):
                await listener.accept()
        assert not dispatcher.drops


@limited
async def test_datagrams_go_both_ways_between_shards_and_others():
    async with opened() as (dispatcher, networks, at):
        first, second = [await network.bind("whatever:0") for network in networks]
        remote = await UdpNetwork().bind("127.0.0.1:0")
        for sender, to, receiver, source in (
            (remote, shard_addr(1, at), second, remote.local_addr),
            (second, remote.local_addr, remote, shard_addr(1, at)),
            (second, at, first, shard_addr(1, at)),
            (first, shard_addr(1, at), second, at),
            (first, remote.local_addr, remote, at),
        ):
            await sender.send_to(to, b"hello")
            assert await receiver.receive() == (source, b"hello")
        # A datagram for another process is not handled locally, as it would be without shards.
        await second.send_to(shard_addr(5, remote.local_addr), b"hello")
        assert await remote.receive() == (at, encode_selector(5, 1) + b"hello")
        await remote.send_to(shard_addr(5, at), b"hello")
        await eventually(lambda: dispatcher.drops == {("datagram", "shard"): 1})
        remote.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "reason"),
    [
        (encode_selector(SHARDS), "shard"),
        (MAGIC + b"\x09\x00\x00\x00\x00", "version"),
        (MAGIC + b"\x01", "timeout"),
        (b"", "timeout"),
    ],
)
@limited
async def test_undeliverable_connection_is_counted(first, reason):
    async with opened() as (dispatcher, _, _):
        client = await TcpNetwork().connect(dispatcher.local_addr)
        if first:
            await client.send_vectored([first])
        await closed(client)
        assert dispatcher.drops == {("connection", reason): 1}


@limited
async def test_connections_without_a_selector_are_limited():
    async with opened(undecided_max=1, timeout_s=60) as (dispatcher, _, _):
        silent = await TcpNetwork().connect(dispatcher.local_addr)
        await closed(await TcpNetwork().connect(dispatcher.local_addr))
        assert dispatcher.drops == {("connection", "handshakes"): 1}
        silent.close()


@pytest.mark.slow
@limited
async def test_stalled_shard_does_not_block_the_others():
    """The kernel's buffers are really filled: nothing else shows that no call blocks."""
    async with opened() as (dispatcher, networks, at):
        remote = await UdpNetwork().bind("127.0.0.1:0")
        while not dispatcher.drops["datagram", "busy"]:
            await remote.send_to(shard_addr(1, at), bytes(1000))
            await anyio.lowlevel.checkpoint()
        clients = []
        while not dispatcher.drops["connection", "busy"]:
            clients.append(await TcpNetwork().connect(shard_addr(1, dispatcher.local_addr)))
            await anyio.lowlevel.checkpoint()
        first, listener = await networks[0].bind("-"), await networks[0].listen("-")
        await remote.send_to(at, b"hello")
        assert await first.receive() == (remote.local_addr, b"hello")
        clients.append(await TcpNetwork().connect(dispatcher.local_addr))
        await clients[-1].send_vectored([b"hello"])
        (await listener.accept()).close()
        for stream in (remote, *clients):
            stream.close()


@limited
async def test_a_descriptor_that_got_lost_ends_one_connection_only():
    """A process with too many open files receives the message without its descriptor."""
    async with opened() as (dispatcher, networks, _):
        listener = await networks[0].listen("-")
        dispatcher.inlets[0]._connections.send(b"\0")
        with pytest.raises(StreamBrokenError, match="too many open files"):
            await listener.accept()
        client = await TcpNetwork().connect(dispatcher.local_addr)
        await client.send_vectored([b"hello"])
        (await listener.accept()).close()
        client.close()
