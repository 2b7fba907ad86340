"""A port that several processes share: who gets what, and what nobody gets."""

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
    """Wait until the other side has hung up."""
    assert await stream.receive_into(memoryview(bytearray(1))) == 0
    stream.close()


@limited
async def test_each_gets_the_connections_meant_for_it():
    async with opened() as (dispatcher, networks, _):
        for shard, network in enumerate(networks):
            listener = await network.listen("whatever:0")
            caller = await TcpNetwork().connect(shard_addr(shard, dispatcher.local_addr))
            await caller.send_vectored([b"hello"])
            accepted = await listener.accept()
            assert await receive_exactly(accepted, 5) == b"hello"
            await accepted.send_vectored([b"yes"])
            assert await receive_exactly(caller, 3) == b"yes"
            accepted.close()
            await closed(caller)
            dispatcher.inlets[shard].close()
            with pytest.raises(StreamClosedError):
                await listener.accept()
        assert not dispatcher.drops


@limited
async def test_datagrams_go_both_ways_between_shards_and_others():
    async with opened() as (dispatcher, networks, at):
        first, second = [await network.bind("whatever:0") for network in networks]
        stranger = await UdpNetwork().bind("127.0.0.1:0")
        for sender, to, receiver, source in (
            (stranger, shard_addr(1, at), second, stranger.local_addr),
            (second, stranger.local_addr, stranger, shard_addr(1, at)),
            (second, at, first, shard_addr(1, at)),
            (first, shard_addr(1, at), second, at),
            (first, stranger.local_addr, stranger, at),
        ):
            await sender.send_to(to, b"hello")
            assert await receiver.receive() == (source, b"hello")
        # What is for another process is not taken for one's own, as it would once shards are gone.
        await second.send_to(shard_addr(5, stranger.local_addr), b"hello")
        assert await stranger.receive() == (at, encode_selector(5, 1) + b"hello")
        await stranger.send_to(shard_addr(5, at), b"hello")
        await eventually(lambda: dispatcher.drops == {("datagram", "shard"): 1})
        stranger.close()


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
async def test_a_connection_that_nobody_gets_is_counted(first, reason):
    async with opened() as (dispatcher, _, _):
        caller = await TcpNetwork().connect(dispatcher.local_addr)
        if first:
            await caller.send_vectored([first])
        await closed(caller)
        assert dispatcher.drops == {("connection", reason): 1}


@limited
async def test_who_does_not_say_whom_he_means_takes_no_more_than_his_place():
    async with opened(undecided_max=1, timeout_s=60) as (dispatcher, _, _):
        silent = await TcpNetwork().connect(dispatcher.local_addr)
        await closed(await TcpNetwork().connect(dispatcher.local_addr))
        assert dispatcher.drops == {("connection", "handshakes"): 1}
        silent.close()


@limited
async def test_a_process_that_takes_nothing_holds_up_no_other():
    """The system's buffers are really full: no other way shows that nobody waits."""
    async with opened() as (dispatcher, networks, at):
        stranger = await UdpNetwork().bind("127.0.0.1:0")
        while not dispatcher.drops["datagram", "busy"]:
            await stranger.send_to(shard_addr(1, at), bytes(1000))
            await anyio.lowlevel.checkpoint()
        callers = []
        while not dispatcher.drops["connection", "busy"]:
            callers.append(await TcpNetwork().connect(shard_addr(1, dispatcher.local_addr)))
            await anyio.lowlevel.checkpoint()
        first, listener = await networks[0].bind("-"), await networks[0].listen("-")
        await stranger.send_to(at, b"hello")
        assert await first.receive() == (stranger.local_addr, b"hello")
        callers.append(await TcpNetwork().connect(dispatcher.local_addr))
        await callers[-1].send_vectored([b"hello"])
        (await listener.accept()).close()
        for stream in (stranger, *callers):
            stream.close()


@limited
async def test_a_descriptor_that_got_lost_ends_one_connection_only():
    """What a process with too many open files is sent comes without its descriptor."""
    async with opened() as (dispatcher, networks, _):
        listener = await networks[0].listen("-")
        dispatcher.inlets[0]._connections.send(b"\0")
        with pytest.raises(StreamBrokenError, match="too many open files"):
            await listener.accept()
        caller = await TcpNetwork().connect(dispatcher.local_addr)
        await caller.send_vectored([b"hello"])
        (await listener.accept()).close()
        caller.close()
