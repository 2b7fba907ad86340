"""Lost, restarted and unreachable nodes fail an exchange instead of hanging it."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012, SIM117

from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pytest

from laminar.cluster.memory import InMemoryKv
from laminar.errors import (
    PeerLostError,
    PeerRestartedError,
    PeerUnreachableError,
    ProtocolError,
    RemoteError,
    UnknownPeerError,
)
from laminar.shuffle.peer_events import PeerState
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire import control
from laminar.wire.frames import Kind
from laminar.wire.messages import Barrier, Data, End, Watermark
from tests.shuffle.endpoints import BARRIER, SHORT_RECONNECT, Node, cluster, summarize
from tests.wiring import KIB, QUICK, Raw, eventually, free_addr, limited, numbered, opening, rows_of


@limited
async def test_lost_node_is_an_error_to_its_receivers():
    async with ShuffleReceiver.bind("b", config=SHORT_RECONNECT) as receiver:
        async with ShuffleSender("b", config=SHORT_RECONNECT) as sender:
            exchange = Node(sender, receiver, None).exchange(("a", "b"))
            peer = await Raw.connect(receiver.local_addr, "a", channel="orders")
            await peer.send_batch(numbered(0, 5))
            assert rows_of((await anext(exchange))[1].batch) == list(range(5))
            peer.stream.close()
            with pytest.raises(PeerLostError, match="peer a has been unreachable"):
                await anext(exchange)


@limited
async def test_a_node_that_leaves_before_its_end_is_an_error():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        own = await stack.enter_async_context(ShuffleSender("b", config=QUICK))
        exchange = Node(own, receiver, None).exchange(("a", "b"))
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.open_channel("b", "orders")
        with pytest.raises(PeerLostError, match="peer a left before the end of 'orders'") as caught:
            await anext(exchange)
        assert caught.value.peer == "a"


async def connect_two_inputs(receiver):
    """Two raw peers; a has sent a barrier and a row behind it."""
    a = await Raw.connect(receiver.local_addr, "a", channel="orders")
    b = await Raw.connect(receiver.local_addr, "b", channel="orders")
    await a.send_batch(numbered(0, 1))
    await a.send(a.barrier(BARRIER), a.data(numbered(1, 1)))
    return a, b


@pytest.mark.slow
@pytest.mark.parametrize("how", ["lost", "restarted"])
@limited
async def test_lost_input_is_reported_once_after_all_its_messages(how):
    """Held messages come first; its next incarnation is not emitted without readmission."""
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(
            ShuffleReceiver.bind("c", config=SHORT_RECONNECT)
        )
        own = await stack.enter_async_context(ShuffleSender("c", config=SHORT_RECONNECT))
        into = Node(own, receiver, None).exchange(("c",), inputs=["a", "b"])
        a, b = await connect_two_inputs(receiver)
        assert summarize(await anext(into)) == ("a", [0])
        got = []

        async def consume():
            try:
                async for event in into:
                    got.append(summarize(event))
            except RemoteError as error:
                got.append(type(error))
                async for event in into:
                    got.append(summarize(event))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(consume)
            await eventually(lambda: into.statistics().held_messages == 1)
            a.stream.close()
            if how == "restarted":
                again = await Raw.connect(receiver.local_addr, "a", channel="orders", incarnation=2)
                await again.send_batch(numbered(2, 1))
                await eventually(lambda: into.statistics().returned == {"a"})
            await eventually(lambda: into.statistics().held_messages == 2)
            await b.send_batch(numbered(9, 1))
            await eventually(lambda: got == [("b", [9])])
            await b.send(b.barrier(BARRIER), b.frame(Kind.END))
        error = PeerRestartedError if how == "restarted" else PeerLostError
        assert got[1] == (None, Barrier(BARRIER, "orders"))
        assert got.index(("a", [1])) == got.index(error) - 1
        assert sorted(map(str, got[2:])) == sorted(
            map(str, [("a", [1]), error, ("b", End("orders"))])
        )


@pytest.mark.slow
@limited
async def test_loss_of_an_awaited_input_is_reported_before_the_barrier():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(
            ShuffleReceiver.bind("c", config=SHORT_RECONNECT)
        )
        own = await stack.enter_async_context(ShuffleSender("c", config=SHORT_RECONNECT))
        into = Node(own, receiver, None).exchange(("c",), inputs=["a", "b"])
        a, b = await connect_two_inputs(receiver)
        assert summarize(await anext(into)) == ("a", [0])
        b.stream.close()
        with pytest.raises(PeerLostError, match="peer b has been unreachable"):
            await anext(into)
        await a.send(a.frame(Kind.END))
        assert [summarize(event) async for event in into] == [
            (None, Barrier(BARRIER, "orders")),
            ("a", [1]),
            ("a", End("orders")),
        ]


@pytest.mark.slow
@limited
async def test_barrier_after_a_gap_is_never_emitted():
    """A barrier names its preceding frame; after a mismatch its input is dropped."""
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(
            ShuffleReceiver.bind("c", config=SHORT_RECONNECT)
        )
        own = await stack.enter_async_context(ShuffleSender("c", config=SHORT_RECONNECT))
        into = Node(own, receiver, None).exchange(("c",), inputs=["a"])
        a = await Raw.connect(receiver.local_addr, "a", channel="orders")
        body = control.encode_barrier(BARRIER, 5)
        await a.send(a.data(numbered(0, 1)), a.frame(Kind.BARRIER, body), a.frame(Kind.END))
        assert summarize(await anext(into)) == ("a", [0])
        with pytest.raises(ProtocolError, match=r"gap: .* barrier 2 claims to follow frame 5"):
            await anext(into)
        with pytest.raises(StopAsyncIteration):
            await anext(into)
        assert receiver.statistics().drops == {"gap": 1}


@pytest.mark.parametrize("leaves", ["with a Close", "without"])
@limited
async def test_a_node_that_leaves_before_it_opened_the_channel_is_an_error(leaves):
    """It had connected for another stage; this exchange would wait for it for ever."""
    config = replace(SHORT_RECONNECT, input_timeout_s=600)  # by default both would expire together
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=config))
        own = await stack.enter_async_context(ShuffleSender("b", config=QUICK))
        exchange = Node(own, receiver, None).exchange(("a", "b"))
        if leaves == "without":
            peer = await Raw.connect(receiver.local_addr, "a", channel="earlier")
            peer.stream.close()
        else:
            async with ShuffleSender("a", config=QUICK) as sender:
                sender.register_peer("b", receiver.local_addr)
                await sender.send_to("b", Watermark(1, "earlier"))
        with pytest.raises(PeerLostError):
            await anext(exchange)


@pytest.mark.slow
@pytest.mark.parametrize("noticed", ["broken connection", "death notice"])
@pytest.mark.parametrize("returns", [True, False], ids=["restarted", "lost"])
@limited
async def test_exchange_opened_after_a_crash_does_not_report_it(returns, noticed):
    """One crash causes one recovery: the new exchange waits for the next incarnation."""
    config = QUICK if returns else SHORT_RECONNECT
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=config))
        own = await stack.enter_async_context(ShuffleSender("b", config=config))
        node = Node(own, receiver, None)
        before, idle = (node.exchange(("a", "b"), name, inputs=["a"]) for name in ("one", "idle"))
        a = await Raw.connect(receiver.local_addr, "a", channel="one")
        async with receiver.watch_peers() as events:
            if noticed == "death notice":
                receiver.peer_died("a", 1)
            else:
                a.stream.close()
                while (await anext(events)).state is not PeerState.DISCONNECTED:
                    pass
            after = node.exchange(("a", "b"), "two", inputs=["a"])
            if not returns:
                await receiver.wait_dead("a")
            again = await Raw.connect(receiver.local_addr, "a", channel="two", incarnation=2)
            await again.send(again.data(numbered(0, 1)), again.frame(Kind.END))
        assert [summarize(event) async for event in after] == [("a", [0]), ("a", End("two"))]
        for exchange in (before, idle):
            with pytest.raises(PeerRestartedError if returns else PeerLostError):
                await anext(exchange)


@pytest.mark.slow
@limited
async def test_late_death_notice_of_an_earlier_incarnation_is_ignored():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        own = await stack.enter_async_context(ShuffleSender("b", config=QUICK))
        a = await Raw.connect(receiver.local_addr, "a", channel=None, incarnation=2)
        exchange = Node(own, receiver, None).exchange(("a", "b"), inputs=["a"])
        receiver.peer_died("a", 1)
        await a.send(opening("orders"), a.data(numbered(0, 1)), a.frame(Kind.END))
        assert [summarize(event) async for event in exchange] == [("a", [0]), ("a", End("orders"))]


@limited
async def test_restarted_node_does_not_report_its_peers_as_restarted():
    """Peers try to resume their old session, detect the restart, and start a new one."""
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        own = await stack.enter_async_context(ShuffleSender("b", config=QUICK))
        exchange = Node(own, receiver, None).exchange(("a", "b"))
        async with receiver.watch_peers() as events:
            before = await Raw.connect(receiver.local_addr, "a", round=7, channel=None)
            before.stream.close()
            while (await anext(events)).state is not PeerState.DISCONNECTED:
                pass
            again = await Raw.connect(receiver.local_addr, "a", incarnation=2, channel="orders")
            await again.send_batch(numbered(0, 5))
            assert rows_of((await anext(exchange))[1].batch) == list(range(5))
            event = await anext(events)
            assert (event.state, event.deaths) == (PeerState.CONNECTED, 0)


@limited
async def test_unreachable_node_is_an_error_to_its_senders():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(
            ShuffleReceiver.bind("a", config=SHORT_RECONNECT)
        )
        with pytest.raises(PeerUnreachableError, match="peer b is unreachable"):
            async with ShuffleSender("a", config=SHORT_RECONNECT) as sender:
                sender.register_peer("b", free_addr())
                exchange = Node(sender, receiver, None).exchange(("a", "b"))
                while True:
                    await exchange.send(numbered(0, 1000, KIB))


@pytest.mark.parametrize("what", ["barrier", "end"])
@limited
async def test_failed_node_does_not_block_barriers_or_ends_to_others(what):
    """The first node in the list is the dead one; the others must not wait for ever."""
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"), SHORT_RECONNECT)
        sender = nodes["a"].sender
        sender.register_peer("dead", free_addr())
        exchange = nodes["a"].exchange(("dead", "a", "b"))
        await exchange.watermark(0)
        # The failure is known, but not yet reported.
        await sender.wait_dead("dead")
        expected = Barrier(BARRIER, "orders") if what == "barrier" else End("orders")
        with pytest.raises(PeerUnreachableError):
            await (exchange.barrier(BARRIER) if what == "barrier" else exchange.end())
        for node in ("a", "b"):
            inbox = nodes[node].receiver.channel("orders")
            assert await inbox.recv() == ("a", Watermark(0, "orders"))
            assert await inbox.recv() == ("a", expected)


@limited
async def test_unknown_node_is_the_callers_error():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a",))
        exchange = nodes["a"].exchange(("a", "z"))
        for _ in range(2):
            with pytest.raises(UnknownPeerError):
                await exchange.send(numbered(0, 100))


@limited
async def test_node_restarted_at_a_new_address_is_rediscovered_through_the_kv():
    kvs = InMemoryKv.cluster(["a", "b"])
    async with AsyncExitStack() as stack:
        own = await stack.enter_async_context(ShuffleReceiver.bind("a", config=QUICK))
        sender = await stack.enter_async_context(ShuffleSender("a", kv=kvs["a"], config=QUICK))
        exchange = Node(sender, own, None).exchange(("b",), inputs=[])
        async with ShuffleReceiver.bind("b", kv=kvs["b"], config=QUICK) as receiver:
            await exchange.send(numbered(0, 10))
            await sender.flush()
        async with ShuffleReceiver.bind("b", kv=kvs["b"], config=QUICK) as receiver:
            # It closed cleanly, but with unconsumed rows.
            with pytest.raises(PeerLostError, match="the receiver is done"):
                while True:
                    await exchange.send(numbered(10, 10))
                    await sender.flush()
            orders = receiver.channel("orders")
            orders.drain_available()
            await exchange.send(numbered(20, 10))
            await exchange.end()
            await sender.flush()
            rows = [m for _, m in orders.drain_available() if isinstance(m, Data)]
            assert [row for m in rows for row in sorted(rows_of(m.batch))] == list(range(20, 30))
