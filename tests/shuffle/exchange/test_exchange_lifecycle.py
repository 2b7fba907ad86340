"""Exchanges are opened and closed epoch after epoch, even when nodes fail."""

import gc
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

import anyio
import pyarrow as pa
import pytest

from laminar.errors import (
    ChannelClosedError,
    ClosedError,
    ConfigError,
    PeerUnreachableError,
    RemoteError,
)
from laminar.partition.keyless_partitioners import BroadcastPartitioner, SinglePartitioner
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data, End, Watermark
from tests.shuffle.endpoints import SHORT_RECONNECT, SMALL, Node, by_row, cluster
from tests.wiring import KIB, eventually, free_addr, limited, numbered, rows_of, silent_listener

PAIR = ("a", "b")


def retained(node: Node) -> dict:
    """The exchange state that a node still holds."""
    inboxes = node.receiver._inboxes
    return {
        "sending": {
            (peer, name): link.window_used_bytes
            for peer, of in node.sender.statistics().peers.items()
            for name, link in of.channels.items()
        },
        "receiving": {
            (peer, name): channel.window_used_bytes
            for peer, of in node.receiver.statistics().peers.items()
            for name, channel in of.channels.items()
        },
        "inboxes": list(inboxes._claimed),
        "unclaimed": len(inboxes.unclaimed._queue),
    }


NOTHING = {"sending": {}, "receiving": {}, "inboxes": [], "unclaimed": 0}


async def rows(exchange):
    return [row async for _, m in exchange if isinstance(m, Data) for row in rows_of(m.batch)]


async def repeat_forever(action, *arguments):
    """Repeat until it raises; slowly, since the loopback is not consumed."""
    while True:
        await action(*arguments)
        await anyio.sleep(0.001)


def broadcast_exchange(node, **how):
    how.setdefault("partitioner", BroadcastPartitioner(PAIR))
    return node.exchange(PAIR, **how)


@limited
async def test_ended_stream_is_delivered_after_its_exchange_closes():
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR)).values()
        async with broadcast_exchange(a, inputs=[]) as out:
            await out.send(numbered(0, 100))
            await out.end()
        async with broadcast_exchange(b, inputs=["a"]) as into:
            assert await rows(into) == list(range(100))
        await eventually(lambda: (retained(a), retained(b)) == (NOTHING, NOTHING))


@pytest.mark.parametrize("epoch", [0, 7])
@limited
async def test_closing_mid_stream_fails_the_peers_and_leaks_nothing(epoch):
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()
        async with broadcast_exchange(b, epoch=epoch) as theirs:
            async with broadcast_exchange(a, epoch=epoch) as ours:
                await ours.send(numbered(0, 30, KIB))
                await theirs.send(numbered(0, 30, KIB))
                await eventually(lambda: retained(b)["receiving"].get(("a", ours.channel)))
            with pytest.raises(ChannelClosedError, match=r"peer a closed 'orders.* before its end"):
                await rows(theirs)
            with pytest.raises(ChannelClosedError, match=f"epoch {epoch} of exchange"):
                await repeat_forever(theirs.watermark, 1)
        await eventually(lambda: (retained(a), retained(b)) == (NOTHING, NOTHING))


@limited
async def test_a_node_that_is_ahead_waits_within_its_window():
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()
        async with broadcast_exchange(a, epoch=1, inputs=[]) as first:
            await first.send(numbered(0, 10))
            await first.end()
        async with (
            broadcast_exchange(a, epoch=2, inputs=[]) as second,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(second.send, numbered(10, 200, KIB))  # more than the window
            await eventually(lambda: retained(b)["receiving"].get(("a", "orders@2"), 0) > 32 * KIB)
            async with broadcast_exchange(b, epoch=1, inputs=["a"]) as into:
                assert await rows(into) == list(range(10))
            async with broadcast_exchange(b, epoch=2, inputs=["a"]) as into:
                _, message = await anext(into)
                assert rows_of(message.batch)[0] == 10
                tasks.cancel_scope.cancel()


@pytest.mark.parametrize("first", ["newer epoch", "older epoch"])
@limited
async def test_node_in_a_superseded_epoch_fails_instead_of_hanging(first):
    """Like a worker that restarted with an old plan. Detection needs no data to be sent."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR)).values()
        enter = stack.enter_async_context
        if first == "newer epoch":
            await enter(broadcast_exchange(a, epoch=8))
            await eventually(lambda: retained(b)["receiving"])
        late = await enter(broadcast_exchange(b, epoch=6))
        if first == "older epoch":
            await enter(broadcast_exchange(a, epoch=8))
        with pytest.raises(ChannelClosedError, match="peer a is in epoch 8 of exchange 'orders'"):
            await rows(late)
        with pytest.raises(
            ChannelClosedError, match=r"no longer accepts data on .* it is in epoch 8"
        ):
            await repeat_forever(late.watermark, 1)
        await late.aclose()
        await enter(broadcast_exchange(b, epoch=8))


@pytest.mark.parametrize("waits", [True, False], ids=["already blocked", "sends later"])
@limited
async def test_node_in_a_superseded_epoch_does_not_block_on_its_loopback(waits):
    """The send fails, although the loopback is full and not consumed."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()
        late = await stack.enter_async_context(
            broadcast_exchange(b, epoch=6, partitioner=by_row(PAIR))
        )
        tasks = await stack.enter_async_context(anyio.create_task_group())
        to_itself = pa.record_batch({"row": [1] * 1000})
        failed_send = anyio.Event()

        async def send():
            with pytest.raises(ChannelClosedError, match="it is in epoch 8") as refused:  # noqa: PT012
                while True:
                    await late.send(to_itself)
            assert refused.value.unsent == {"b": [to_itself]}
            failed_send.set()

        if waits:
            tasks.start_soon(send)
            await eventually(lambda: late._local._waiting)
        await stack.enter_async_context(broadcast_exchange(a, epoch=8))
        if not waits:
            await eventually(lambda: late._local.refusals)
            tasks.start_soon(send)
        await failed_send.wait()
        with pytest.raises(ChannelClosedError, match="it is in epoch 8"):
            await late.send(numbered(0, 10_000))  # one cause, so not a FanOutError
        late.dismiss("a")
        tasks.start_soon(late.send, to_itself)
        await eventually(lambda: late._local._waiting)  # with a dismissed, it blocks again
        tasks.cancel_scope.cancel()


@limited
async def test_closing_waits_for_no_peer():
    async with AsyncExitStack() as stack:
        (a,) = (await cluster(stack, ("a",), SMALL)).values()
        with silent_listener() as addr, anyio.CancelScope() as scope:
            a.sender.register_peer("dead", addr)

            async def send():
                with pytest.raises(ClosedError):
                    await repeat_forever(exchange.send, numbered(0, 100, KIB))

            async with anyio.create_task_group() as tasks:
                exchange = a.exchange(partitioner=SinglePartitioner("dead"), inputs=["dead"])
                async with exchange:
                    tasks.start_soon(send)
                    await eventually(lambda: exchange.channel in retained(a)["inboxes"])
                    await eventually(lambda: any(retained(a)["sending"].values()))
                    with anyio.fail_after(1):
                        await exchange.aclose()
            assert retained(a) == NOTHING
            with pytest.raises(ClosedError):
                await exchange.send(numbered(0, 1))
            with pytest.raises(ClosedError):
                await anext(exchange)
            scope.cancel()  # do not wait for the sender to close either


@limited
async def test_epochs_are_exclusive_and_never_reused():
    async with AsyncExitStack() as stack:
        (a,) = (await cluster(stack, ("a",))).values()
        async with a.exchange(("a",), epoch=3):
            with pytest.raises(ConfigError, match="is already open on this node, in epoch 3"):
                a.exchange(("a",), epoch=4)
        for epoch in (0, 2, 3):
            with pytest.raises(ConfigError, match="has ended: the next available epoch is 4"):
                a.exchange(("a",), epoch=epoch)
        async with a.exchange(("a",), epoch=4):
            pass
        for wrong in ({"epoch": -1}, {"epoch": 1 << 64}, {"name": "orders@5"}):
            with pytest.raises(ConfigError):
                a.exchange(("a",), **wrong)


@limited
async def test_successive_exchanges_leak_nothing():
    """Every third is abandoned with rows in flight, also by the node that is ahead."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()

        async def participate(node, epoch):
            async with broadcast_exchange(node, epoch=epoch) as exchange:
                with suppress(RemoteError):
                    await exchange.send(numbered(0, 20, KIB))
                    await exchange.watermark(epoch)
                    if epoch % 3 == 0:
                        return
                    await exchange.end()
                    seen = [message async for _, message in exchange]
                    assert Watermark(epoch, exchange.channel) in seen
                    assert seen.count(End(exchange.channel)) == 2

        for epoch in range(60):
            async with anyio.create_task_group() as tasks:
                for node in (a, b):
                    tasks.start_soon(participate, node, epoch)
        await eventually(lambda: (retained(a), retained(b)) == (NOTHING, NOTHING))
        assert not a.sender._links["b"].session.table._closed_names


@limited
async def test_failed_send_reports_the_unsent_rows_and_delivers_the_rest():
    """Thirty batches, with every third row for a dead node: the others get all theirs."""
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"), replace(SHORT_RECONNECT, window_bytes=4 * KIB))
        a, b = nodes.values()
        a.sender.register_peer("dead", free_addr())
        names = ("a", "b", "dead")
        table = pa.Table.from_batches([numbered(start, 30, KIB) for start in range(0, 900, 30)])
        # As an input, the dead node would fail the reader too, in a race with its dismissal.
        sending = a.exchange(names, partitioner=by_row(names), inputs=["a", "b"])
        out = await stack.enter_async_context(sending)
        into = await stack.enter_async_context(b.exchange(names, inputs=["a"]))
        got = {"a": [], "b": []}

        async def take(node, exchange):
            got[node] += await rows(exchange)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(take, "b", into)
            tasks.start_soon(take, "a", out)
            with pytest.raises(PeerUnreachableError) as failed:
                await out.send(table)
            assert failed.value.unsent.keys() == {"dead"}
            left = [row for batch in failed.value.unsent["dead"] for row in rows_of(batch)]
            assert left == list(range(2, 900, 3))
            out.dismiss("dead")
            await out.send(table.slice(0, 3))  # the dismissed node neither blocks nor fails it
            await out.end()
            await eventually(lambda: got["b"])
            tasks.cancel_scope.cancel()
        assert got["b"] == [*range(1, 900, 3), 1]


@limited
async def test_link_to_a_dead_peer_is_removed():
    async with AsyncExitStack() as stack:
        (a,) = (await cluster(stack, ("a",), SHORT_RECONNECT)).values()
        a.sender.register_peer("dead", free_addr())
        async with a.exchange(partitioner=SinglePartitioner("dead")) as exchange:
            await exchange.send(numbered(0, 1))
            await a.sender.wait_dead("dead")
        await eventually(lambda: not a.sender.statistics().peers)
        async with ShuffleReceiver.bind("dead") as alive:
            a.sender.register_peer("dead", alive.local_addr)
            await a.sender.send_to("dead", Watermark(1))
            assert await alive.recv() == ("a", Watermark(1))


@limited
async def test_consumer_fails_when_its_peers_have_closed_the_epoch():
    """Even if it has sent everything, and no node is in a later epoch."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SHORT_RECONNECT)).values()
        async with broadcast_exchange(a, epoch=5):
            pass
        async with broadcast_exchange(b, epoch=5) as late:
            await late.end()
            with pytest.raises(ChannelClosedError, match="epoch 5 of exchange 'orders' has ended"):
                await rows(late)


@pytest.mark.nightly
@pytest.mark.timeout(3600)
async def test_ten_thousand_exchanges_leak_no_memory():
    """In every third one the peer is killed mid-stream, and restarts for the next."""
    objects_after = {}
    async with ShuffleReceiver.bind("a", config=SMALL) as receiver, ShuffleSender("a") as sender:

        async def participate(node, epoch, killed):
            with suppress(RemoteError):
                async with broadcast_exchange(
                    node, name=f"x{epoch % 100}", epoch=epoch
                ) as exchange:
                    await exchange.send(numbered(0, 20, KIB))
                    if killed is not None:
                        killed.cancel()
                        return
                    await exchange.end()
                    await rows(exchange)

        epoch = 0
        while epoch < 10_000:
            with anyio.CancelScope() as node_scope:
                async with (
                    ShuffleReceiver.bind("b", config=SMALL) as theirs,
                    ShuffleSender("b", config=SMALL) as from_b,
                ):
                    sender.register_peer("b", theirs.local_addr)
                    from_b.register_peer("a", receiver.local_addr)
                    for last in (False, False, True):
                        epoch += 1
                        async with anyio.create_task_group() as tasks:
                            ours, peer = Node(sender, receiver, None), Node(from_b, theirs, None)
                            tasks.start_soon(participate, ours, epoch, None)
                            tasks.start_soon(participate, peer, epoch, node_scope if last else None)
            if epoch % 3000 == 0:
                gc.collect()
                objects_after[epoch] = len(gc.get_objects())
    assert objects_after[9000] < 1.02 * objects_after[3000]
