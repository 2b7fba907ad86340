"""How a receiver handles peers that reconnect, restart or are lost."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012

import socket
import time
from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pytest

from laminar.errors import HandshakeRefusedError, PeerLostError, PeerRestartedError
from laminar.net.address import parse_addr
from laminar.shuffle.peer_events import PeerState
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.frames import Kind, encode_frame, encode_preface
from laminar.wire.messages import Data, End, Watermark
from tests.wiring import (
    KIB,
    QUICK,
    Proxy,
    Raw,
    dial_and_reset,
    eventually,
    hello,
    limited,
    numbered,
    opening,
    rows_of,
)

SHORT_RECONNECT = replace(QUICK, reconnect_timeout_s=0.1)


def received(receiver, peer, channel="default"):
    """How many frames of a peer's channel have arrived."""
    known = receiver.statistics().peers.get(peer)
    return known.channels[channel].frames if known and channel in known.channels else 0


@limited
async def test_newer_connection_supersedes_the_older_without_duplicates():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        old = await Raw.connect(receiver.local_addr, "a", round=1)
        await old.send_batch(numbered(0, 1))
        assert rows_of((await receiver.recv())[1].batch) == [0]
        new = await Raw.connect(receiver.local_addr, "a", round=2, channel=None)
        # The new connection resends the unacknowledged frame, and one more.
        again = new.data(numbered(0, 1))
        await new.send(opening("default"), again, new.data(numbered(1, 1)))
        await old.wait_closed()
        assert rows_of((await receiver.recv())[1].batch) == [1]
        late = await Raw.dial(receiver.local_addr)
        await late.introduce("a", round=2)
        await late.wait_closed()
        await new.send_batch(numbered(2, 1))
        assert rows_of((await receiver.recv())[1].batch) == [2]
        statistics = receiver.statistics()
        assert statistics.drops == {"round": 1}
        peer = statistics.peers["a"]
        assert (peer.alive, peer.connections, peer.duplicates) == (True, 2, 1)
        new.stream.close()


@limited
async def test_restart_is_reported_once_after_the_old_incarnations_messages():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        old = await Raw.connect(receiver.local_addr, "a", incarnation=1)
        await old.send_batch(numbered(0, 1))
        await eventually(lambda: received(receiver, "a") == 1)
        new = await Raw.connect(receiver.local_addr, "a", incarnation=2)
        await new.send_batch(numbered(1, 1))
        await old.wait_closed()
        assert rows_of((await receiver.recv())[1].batch) == [0]
        with pytest.raises(PeerRestartedError) as caught:
            await receiver.recv()
        assert caught.value.peer == "a"
        assert rows_of((await receiver.recv())[1].batch) == [1]
        stale = await Raw.dial(receiver.local_addr)
        await stale.introduce("a", incarnation=1, round=9)
        await stale.wait_closed()
        assert receiver.statistics().drops == {"incarnation": 1}
        assert receiver.drain_available() == []
        new.stream.close()


@limited
async def test_new_session_after_a_timeout_is_a_loss_and_not_a_restart():
    config = replace(QUICK, reconnect_timeout_s=0.1)
    async with (
        ShuffleReceiver.bind("b", config=QUICK) as receiver,
        Proxy(receiver.local_addr).running() as wire,
        ShuffleSender("a", config=config) as sender,
    ):
        sender.register_peer("b", wire.addr)
        await sender.send_to("b", Data(numbered(0, 1)))
        await receiver.recv()
        wire.open = False
        wire.cut()
        with pytest.raises(PeerLostError):
            await sender.send_to("b", Data(numbered(1, 1)))
            await sender.flush()
        wire.open = True
        await sender.send_to("b", Data(numbered(2, 1)))
        with pytest.raises(PeerLostError, match="a was unreachable"):
            await receiver.recv()
        assert rows_of((await receiver.recv())[1].batch) == [2]


@limited
async def test_sender_with_a_regressed_incarnation_is_accepted_once_it_is_raised():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        last = await Raw.connect(receiver.local_addr, "a", incarnation=2_000)
        async with ShuffleSender("a", config=QUICK, incarnation=1_000) as sender:
            sender.register_peer("b", receiver.local_addr)
            with pytest.raises(HandshakeRefusedError, match="a newer incarnation of a"):
                await sender.send_to("b", Data(numbered(0, 1)))
                await sender.flush()
            sender.incarnation = 2_001
            await sender.send_to("b", Data(numbered(1, 1)))
            with pytest.raises(PeerRestartedError):
                await receiver.recv()
            assert rows_of((await receiver.recv())[1].batch) == [1]
        last.stream.close()


@limited
async def test_lost_peer_is_reported_once_to_unfinished_channels():
    async with ShuffleReceiver.bind("b", config=SHORT_RECONNECT) as receiver:
        orders, parts = receiver.channel("orders"), receiver.channel("parts")
        peer = await Raw.connect(receiver.local_addr, "a", channel="orders")
        await peer.send_batch(numbered(0, 1))
        await peer.send(opening("parts", 1))
        await peer.send(encode_frame(Kind.END, channel=1, sequence=1))
        await eventually(lambda: received(receiver, "a", "parts") == 1)
        peer.stream.close()
        assert rows_of((await orders.recv())[1].batch) == [0]
        with pytest.raises(PeerLostError, match="peer a has been unreachable"):
            await orders.recv()
        assert orders.drain_available() == []
        assert parts.drain_available() == [("a", End("parts"))]
        assert receiver.drain_available() == []
        assert receiver.statistics().peers == {}


@limited
async def test_session_resumes_after_a_partial_frame():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        first = await Raw.connect(receiver.local_addr, "a", round=1)
        await first.send_batch(numbered(0, 1))
        frame = first.data(numbered(1, 1000, KIB))
        await first.send(frame[: len(frame) // 2])
        first.stream.close()
        second = await Raw.connect(receiver.local_addr, "a", round=2)
        second.sequence, second.encoder = 1, first.encoder
        await second.send(encode_frame(Kind.DATA, frame[16:], flags=frame[5], sequence=2))
        assert rows_of((await receiver.recv())[1].batch) == [0]
        assert rows_of((await receiver.recv())[1].batch) == list(range(1, 1001))
        assert receiver.statistics().drops == {}
        second.stream.close()


@limited
async def test_peer_lost_while_reconnecting_is_reported():
    """The second connection dies before it is welcomed; the first was superseded by then."""
    async with ShuffleReceiver.bind("b", config=SHORT_RECONNECT) as receiver:
        first = await Raw.connect(receiver.local_addr, "a", round=1)
        await first.send_batch(numbered(0, 1))
        assert rows_of((await receiver.recv())[1].batch) == [0]
        dial_and_reset(receiver.local_addr, encode_preface(), hello("a", round=2))
        first.stream.close()
        with pytest.raises(PeerLostError):
            await receiver.recv()
        await eventually(lambda: not receiver.statistics().peers)


@limited
async def test_client_lost_during_the_handshake_leaks_nothing():
    config = replace(SHORT_RECONNECT, peers_max=2, allow_unauthenticated=True)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        for number in range(4):
            dial_and_reset(receiver.local_addr, encode_preface(), hello(f"passer-by-{number}"))
        await eventually(lambda: receiver.statistics().drops == {"peers": 2})
        await eventually(lambda: not receiver.statistics().peers)
        async with ShuffleSender("a", config=replace(QUICK, allow_unauthenticated=True)) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", End())


@limited
async def test_peer_that_reconnects_in_time_is_not_reported():
    async with AsyncExitStack() as stack:
        config = replace(QUICK, reconnect_timeout_s=0.2)
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=config))
        proxy = await stack.enter_async_context(Proxy(receiver.local_addr).running())
        sender = await stack.enter_async_context(ShuffleSender("a", config=QUICK))
        sender.register_peer("b", proxy.addr)
        for number in range(5):
            await sender.send_to("b", Watermark(number))
            await sender.flush()
            proxy.cut()
        # Longer than the reconnect timeout of the first connection.
        until = anyio.current_time() + 0.3
        await eventually(lambda: anyio.current_time() > until)
        await sender.send_to("b", End())
        await sender.flush()
        assert receiver.drain_available() == [
            *(("a", Watermark(number)) for number in range(5)),
            ("a", End()),
        ]


@limited
async def test_peer_that_reconnects_as_its_timeout_expires_is_not_lost():
    """The event loop is blocked meanwhile, and sees both events in one iteration."""
    config = replace(SHORT_RECONNECT, allow_unauthenticated=True)  # a handshake of one message
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        first = await Raw.connect(receiver.local_addr, "a", round=1, keys=())
        with socket.create_connection(parse_addr(receiver.local_addr)) as second:
            async with receiver.watch_peers() as events:
                assert (await anext(events)).state is PeerState.CONNECTED
                first.stream.close()
                assert (await anext(events)).state is PeerState.DISCONNECTED
                second.sendall(encode_preface() + hello("a", round=2))
                time.sleep(SHORT_RECONNECT.reconnect_timeout_s)  # noqa: ASYNC251 - this is the point
                while (await anext(events)).state is not PeerState.CONNECTED:
                    pass
                await anyio.wait_all_tasks_blocked()
                assert receiver.is_alive("a")
