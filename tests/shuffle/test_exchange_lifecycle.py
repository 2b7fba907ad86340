"""Exchanges are opened and closed all day, epoch after epoch, whatever becomes of their nodes."""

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
from tests.shuffle.test_exchange import HASTY, SMALL, Node, by_row, cluster
from tests.wiring import KIB, eventually, free_addr, limited, numbered, rows_of, silent_listener

PAIR = ("a", "b")


def kept(node: Node) -> dict:
    """What a node still has of exchanges."""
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


async def for_ever(action, *arguments):
    """Until it raises: slowly, since nobody takes what a node sends to itself."""
    while True:
        await action(*arguments)
        await anyio.sleep(0.001)


def everywhere(node, **how):
    how.setdefault("partitioner", BroadcastPartitioner(PAIR))
    return node.exchange(PAIR, **how)


@limited
async def test_what_was_ended_gets_there_though_its_exchange_is_closed():
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR)).values()
        async with everywhere(a, inputs=[]) as out:
            await out.send(numbered(0, 100))
            await out.end()
        async with everywhere(b, inputs=["a"]) as into:
            assert await rows(into) == list(range(100))
        await eventually(lambda: (kept(a), kept(b)) == (NOTHING, NOTHING))


@pytest.mark.parametrize("epoch", [0, 7])
@limited
async def test_nodes_that_others_leave_half_way_are_told_and_nothing_is_kept(epoch):
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()
        async with everywhere(b, epoch=epoch) as theirs:
            async with everywhere(a, epoch=epoch) as ours:
                await ours.send(numbered(0, 30, KIB))
                await theirs.send(numbered(0, 30, KIB))
                await eventually(lambda: kept(b)["receiving"].get(("a", ours.channel)))
            with pytest.raises(ChannelClosedError, match=r"peer a closed 'orders.* before its end"):
                await rows(theirs)
            with pytest.raises(ChannelClosedError, match=f"epoch {epoch} of exchange"):
                await for_ever(theirs.watermark, 1)
        await eventually(lambda: (kept(a), kept(b)) == (NOTHING, NOTHING))


@limited
async def test_a_node_that_is_ahead_waits_within_its_window():
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()
        async with everywhere(a, epoch=1, inputs=[]) as first:
            await first.send(numbered(0, 10))
            await first.end()
        async with (
            everywhere(a, epoch=2, inputs=[]) as second,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(second.send, numbered(10, 200, KIB))  # more than the window
            await eventually(lambda: kept(b)["receiving"].get(("a", "orders@2"), 0) > 32 * KIB)
            async with everywhere(b, epoch=1, inputs=["a"]) as into:
                assert await rows(into) == list(range(10))
            async with everywhere(b, epoch=2, inputs=["a"]) as into:
                _, message = await anext(into)
                assert rows_of(message.batch)[0] == 10
                tasks.cancel_scope.cancel()


@pytest.mark.parametrize("first", ["the other is ahead", "the late one is there"])
@limited
async def test_a_node_in_an_epoch_that_is_over_is_told_and_does_not_hang(first):
    """As a worker that restarted with an old plan. Nobody has to send anything for that."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR)).values()
        enter = stack.enter_async_context
        if first == "the other is ahead":
            await enter(everywhere(a, epoch=8))
            await eventually(lambda: kept(b)["receiving"])
        late = await enter(everywhere(b, epoch=6))
        if first == "the late one is there":
            await enter(everywhere(a, epoch=8))
        with pytest.raises(ChannelClosedError, match="peer a is in epoch 8 of exchange 'orders'"):
            await rows(late)
        with pytest.raises(
            ChannelClosedError, match=r"no longer accepts data on .* it is in epoch 8"
        ):
            await for_ever(late.watermark, 1)
        await late.aclose()
        await enter(everywhere(b, epoch=8))


@pytest.mark.parametrize("waits", [True, False], ids=["waits already", "comes later"])
@limited
async def test_a_node_in_an_old_epoch_does_not_wait_for_itself(waits):
    """Whoever sends is told, though nobody takes what it sends to itself."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()
        late = await stack.enter_async_context(everywhere(b, epoch=6, partitioner=by_row(PAIR)))
        tasks = await stack.enter_async_context(anyio.create_task_group())
        to_itself = pa.record_batch({"row": [1] * 1000})
        told = anyio.Event()

        async def send():
            with pytest.raises(ChannelClosedError, match="it is in epoch 8") as refused:  # noqa: PT012
                while True:
                    await late.send(to_itself)
            assert refused.value.unsent == {"b": [to_itself]}
            told.set()

        if waits:
            tasks.start_soon(send)
            await eventually(lambda: late._local._waiting)
        await stack.enter_async_context(everywhere(a, epoch=8))
        if not waits:
            await eventually(lambda: late._local.refusals)
            tasks.start_soon(send)
        await told.wait()
        with pytest.raises(ChannelClosedError, match="it is in epoch 8"):
            await late.send(numbered(0, 10_000))  # not of several nodes: it is one cause
        late.dismiss("a")
        tasks.start_soon(late.send, to_itself)
        await eventually(lambda: late._local._waiting)  # whoever does without it waits again
        tasks.cancel_scope.cancel()


@limited
async def test_closing_waits_for_no_peer():
    async with AsyncExitStack() as stack:
        (a,) = (await cluster(stack, ("a",), SMALL)).values()
        with silent_listener() as addr, anyio.CancelScope() as scope:
            a.sender.register_peer("dead", addr)

            async def send():
                with pytest.raises(ClosedError):
                    await for_ever(exchange.send, numbered(0, 100, KIB))

            async with anyio.create_task_group() as tasks:
                exchange = a.exchange(partitioner=SinglePartitioner("dead"), inputs=["dead"])
                async with exchange:
                    tasks.start_soon(send)
                    await eventually(lambda: exchange.channel in kept(a)["inboxes"])
                    await eventually(lambda: any(kept(a)["sending"].values()))
                    with anyio.fail_after(1):
                        await exchange.aclose()
            assert kept(a) == NOTHING
            with pytest.raises(ClosedError):
                await exchange.send(numbered(0, 1))
            with pytest.raises(ClosedError):
                await anext(exchange)
            scope.cancel()  # nor does anybody wait for the sender's farewell


@limited
async def test_an_epoch_begins_once_and_one_at_a_time():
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
async def test_exchanges_one_after_the_other_leave_nothing():
    """Every third is abandoned with rows on their way, also by a node that goes first."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, SMALL)).values()

        async def take_part(node, epoch):
            async with everywhere(node, epoch=epoch) as exchange:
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
                    tasks.start_soon(take_part, node, epoch)
        await eventually(lambda: (kept(a), kept(b)) == (NOTHING, NOTHING))
        assert not a.sender._links["b"].session._table._over


@limited
async def test_a_send_that_fails_says_what_is_left_and_sending_that_completes_it():
    """Thirty batches, and the node of every third row is dead: the others lack nothing."""
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"), replace(HASTY, window_bytes=4 * KIB))
        a, b = nodes.values()
        a.sender.register_peer("dead", free_addr())
        names = ("a", "b", "dead")
        table = pa.Table.from_batches([numbered(start, 30, KIB) for start in range(0, 900, 30)])
        out = await stack.enter_async_context(a.exchange(names, partitioner=by_row(names)))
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
            await out.send(table.slice(0, 3))  # nobody waits for it, nor is it an error
            await out.end()
            await eventually(lambda: got["b"])
            tasks.cancel_scope.cancel()
        assert got["b"] == [*range(1, 900, 3), 1]


@limited
async def test_links_to_peers_that_are_long_gone_end():
    async with AsyncExitStack() as stack:
        (a,) = (await cluster(stack, ("a",), HASTY)).values()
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
async def test_who_waits_in_an_exchange_that_the_others_left_for_good_is_told():
    """Also if it has sent all it had, and nobody is in a later epoch."""
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, PAIR, HASTY)).values()
        async with everywhere(a, epoch=5):
            pass
        async with everywhere(b, epoch=5) as late:
            await late.end()
            with pytest.raises(ChannelClosedError, match="epoch 5 of exchange 'orders' has ended"):
                await rows(late)


@pytest.mark.nightly
@pytest.mark.timeout(3600)
async def test_ten_thousand_exchanges_take_no_memory():
    """In every third one the peer is killed mid-stream, and comes back for the next."""
    kept_after = {}
    async with ShuffleReceiver.bind("a", config=SMALL) as receiver, ShuffleSender("a") as sender:

        async def take_part(node, epoch, killed):
            with suppress(RemoteError):
                async with everywhere(node, name=f"x{epoch % 100}", epoch=epoch) as exchange:
                    await exchange.send(numbered(0, 20, KIB))
                    if killed is not None:
                        killed.cancel()
                        return
                    await exchange.end()
                    await rows(exchange)

        epoch = 0
        while epoch < 10_000:
            with anyio.CancelScope() as life:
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
                            tasks.start_soon(take_part, ours, epoch, None)
                            tasks.start_soon(take_part, peer, epoch, life if last else None)
            if epoch % 3000 == 0:
                gc.collect()
                kept_after[epoch] = len(gc.get_objects())
    assert kept_after[9000] < 1.02 * kept_after[3000]
