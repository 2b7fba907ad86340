"""Reconnects lose, duplicate and reorder nothing."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012, SIM117

import random
from contextlib import AsyncExitStack, closing
from dataclasses import replace

import anyio
import pytest
from anyio.lowlevel import checkpoint

from laminar.errors import HandshakeRefusedError, PeerLostError
from laminar.net.stream import receive_exactly
from laminar.net.tcp import TcpNetwork
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.simulation import simulate
from laminar.wire import control
from laminar.wire.frames import PREFACE, Kind, encode_frame, encode_preface
from laminar.wire.messages import Data, End, Watermark, Welcome
from tests.shuffle.endpoints import SHORT_RECONNECT, SMALL, receive_rows
from tests.wiring import KIB, MIB, QUICK, Proxy, eventually, limited, numbered, random_cuts, rows_of


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "compression", "bytes_max"), [(1, None, 60 * KIB), (2, None, 2 * KIB), (3, "lz4", KIB)]
)
@limited
async def test_repeated_disconnects_lose_duplicate_and_reorder_nothing(
    seed, compression, bytes_max
):
    config = replace(SMALL, compression=compression)
    cuts, batches, per_batch = 25, 200, 20
    received = {"one": [], "two": []}

    async def consume(receiver, name):
        inbox, pause = receiver.channel(name), random.Random(seed)
        async for _, message in inbox:
            if isinstance(message, End):
                return
            received[name].append(message)
            for _ in range(pause.randrange(3)):
                await checkpoint()

    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=config))
        proxy = Proxy(receiver.local_addr, random_cuts(seed, cuts, bytes_max))
        await stack.enter_async_context(proxy.running())
        sender = await stack.enter_async_context(ShuffleSender("a", config=config))
        sender.register_peer("b", proxy.addr)
        async with anyio.create_task_group() as tasks:
            for name in received:
                tasks.start_soon(consume, receiver, name)
            for number in range(batches):
                for name in received:
                    batch = numbered(number * per_batch, per_batch, 100)
                    await sender.send_to("b", Data(batch, name))
                    if number % 10 == 9:
                        await sender.send_to("b", Watermark(number, name))
            for name in received:
                await sender.send_to("b", End(name))
            await sender.flush()
        connections = sender.statistics().peers["b"].connections
        assert receiver.statistics().drops.keys() <= {"handshake"}
    for messages in received.values():
        _check_rows_and_watermarks(messages, batches * per_batch, per_batch)
    assert proxy.cuts >= cuts
    assert connections > 10


def _check_rows_and_watermarks(messages, total, per_batch):
    rows = []
    for message in messages:
        if isinstance(message, Watermark):
            assert len(rows) == (message.timestamp + 1) * per_batch
        else:
            rows += rows_of(message.batch)
    assert rows == list(range(total))


@limited
async def test_a_connection_that_carried_frames_is_replaced_at_once():
    """Even without an acknowledgement before it broke: the next Welcome reports progress."""
    config = replace(QUICK, backoff_initial_s=6.0, backoff_max_s=6.0)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        proxy = Proxy(receiver.local_addr)
        async with proxy.running(), ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", proxy.addr)
            for number in range(1, 6):
                await sender.send_to("b", Watermark(number))
                await eventually(lambda: received_frames(receiver) == number)  # noqa: B023
                proxy.cut()
            await sender.send_to("b", Watermark(6))
            assert [(await receiver.recv())[1].timestamp for _ in range(6)] == [1, 2, 3, 4, 5, 6]
            assert proxy.cuts >= 5


def received_frames(receiver):
    peers = receiver.statistics().peers
    return peers["a"].channels["default"].frames if "a" in peers and peers["a"].channels else 0


@limited
async def test_reconnects_back_off_when_the_peer_closes_after_each_welcome():
    config = replace(QUICK, backoff_initial_s=0.4, backoff_max_s=0.4)
    dialled = []
    listener = await TcpNetwork().listen("127.0.0.1:0")
    with closing(listener), anyio.CancelScope() as scope:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", listener.local_addr)
            sender.try_send("b", Watermark(1))
            for _ in range(3):
                await welcome_and_close(await listener.accept())
                dialled.append(anyio.current_time())
            scope.cancel()
            await checkpoint()
    assert dialled[2] - dialled[1] >= 0.2


async def welcome_and_close(stream):
    answer = control.encode(Welcome("b", 1, MIB, 100, 1, {}))
    with closing(stream):
        await receive_exactly(stream, PREFACE.size)
        await stream.send_vectored([encode_preface(), encode_frame(Kind.WELCOME, answer)])


@limited
async def test_peer_that_does_not_reconnect_is_reported_lost():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        proxy = Proxy(receiver.local_addr)
        async with proxy.running(), ShuffleSender("a", config=SHORT_RECONNECT) as sender:
            sender.register_peer("b", proxy.addr)
            await sender.send_to("b", Watermark(1))
            await sender.flush()
            proxy.open = False
            proxy.cut()
            await sender.send_to("b", Watermark(2))
            with pytest.raises(PeerLostError, match=r"peer b is lost after 0\.1 s"):
                await sender.flush()


@limited
async def test_frames_of_an_expired_session_are_not_redelivered():
    """The receiver has reported the loss, so earlier frames must not be repeated."""
    sender_config, receiver_config = QUICK, replace(QUICK, reconnect_timeout_s=0.1)
    async with ShuffleReceiver.bind("b", config=receiver_config) as receiver:
        proxy = Proxy(receiver.local_addr)
        async with proxy.running(), ShuffleSender("a", config=sender_config) as sender:
            sender.register_peer("b", proxy.addr)
            await sender.send_to("b", Data(numbered(0, 5)))
            await sender.flush()  # received, not consumed
            proxy.open = False
            proxy.cut()
            await eventually(lambda: not receiver.statistics().peers)
            proxy.open = True
            with pytest.raises((PeerLostError, HandshakeRefusedError)):
                await sender.send_to("b", Data(numbered(5, 5)))
                await sender.flush()
            assert await receive_rows(receiver, 5) == list(range(5))
            with pytest.raises(PeerLostError):
                await receiver.recv()
            assert receiver.drain_available() == []


def test_peer_restart_resets_the_reconnect_timeout():
    async def scenario(simulation):
        network = simulation.network

        def bind(incarnation):
            host = network.host("b")
            return ShuffleReceiver.bind("b", "b:1", network=host, incarnation=incarnation)

        async with ShuffleSender("a", network=network.host("a")) as sender:
            sender.register_peer("b", "b:1")
            async with bind(1) as receiver:
                await sender.send_to("b", Watermark(1))
                await receiver.recv()
            await sender.wait_dead("b")
            await sender.send_to("b", Watermark(2))
            await anyio.sleep(25)
            sender.peer_restarted("b", 2)
            await anyio.sleep(25)
            async with bind(2) as receiver:
                assert await receiver.recv() == ("a", Watermark(2))

    simulate(1, scenario)


@pytest.mark.parametrize(
    "limit", [{"connection_age_max_s": 0.01}, {"connection_bytes_max": 50_000}]
)
@limited
async def test_connection_is_recycled_at_its_limit_without_loss(limit):
    config = replace(SMALL, **limit)
    rows = []
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", receiver.local_addr)
            while not rows or sender.statistics().peers["b"].connections < 5:
                await sender.send_to("b", Data(numbered(len(rows), 10, KIB)))
                rows += await receive_rows(receiver, 10)
    assert rows == list(range(len(rows)))
