"""The receiver over real sockets: routing to inboxes, and statistics."""

from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
from anyio.lowlevel import checkpoint

from laminar.model import CheckpointBarrier, CheckpointId
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Barrier, Data, End, Watermark
from tests.wiring import QUICK, limited, numbered, rows_of

BARRIER = CheckpointBarrier(CheckpointId(7))


async def connect(stack, receiver, node="a", config=QUICK, **how):
    sender = await stack.enter_async_context(ShuffleSender(node, config=config, **how))
    sender.register_peer(receiver.local_id, receiver.local_addr)
    return sender


@limited
async def test_two_consumers_never_see_each_others_rows():
    seen = {"orders": [], "parts": []}

    async def consume(inbox, name):
        async for peer, message in inbox:
            if isinstance(message, End):
                return
            seen[name] += [(peer, message.channel, row) for row in rows_of(message.batch)]

    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        async with anyio.create_task_group() as tasks:
            for name in seen:
                tasks.start_soon(consume, receiver.channel(name), name)
            async with ShuffleSender("a", config=QUICK) as sender:
                sender.register_peer("b", receiver.local_addr)
                for start in range(100):
                    await sender.send_to("b", Data(numbered(start, 1), "orders"))
                    await sender.send_to("b", Data(numbered(-start, 1), "parts"))
                    await sender.send_to("b", Watermark(start, "unclaimed"))
                for name in seen:
                    await sender.send_to("b", End(name))
        unclaimed = [m.timestamp for _, m in receiver.drain_available() if isinstance(m, Watermark)]
    assert seen["orders"] == [("a", "orders", row) for row in range(100)]
    assert seen["parts"] == [("a", "parts", -row) for row in range(100)]
    assert unclaimed == list(range(100))


@limited
async def test_late_claim_receives_the_queued_messages():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        sender = await connect(stack, receiver)
        for number in range(3):
            await sender.send_to("b", Watermark(number, "orders"))
            await sender.send_to("b", Watermark(-number, "other"))
        await sender.flush()
        orders = receiver.channel("orders")
        assert receiver.channel("orders") is orders
        await sender.send_to("b", Watermark(3, "orders"))
        await sender.flush()
        assert [m.timestamp for _, m in orders.drain_available()] == [0, 1, 2, 3]
        assert [m.timestamp for _, m in receiver.drain_available()] == [0, -1, -2]


@limited
async def test_draining_returns_barriers_too_and_never_waits():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        assert receiver.drain_available() == []
        sender = await connect(stack, receiver)
        sent = [Data(numbered(0, 3)), Barrier(BARRIER), Watermark(1), Data(numbered(3, 3)), End()]
        for message in sent:
            await sender.send_to("b", message)
        await sender.flush()
        assert receiver.drain_available() == [("a", message) for message in sent]
        assert receiver.drain_available() == []


@limited
async def test_messages_are_tagged_with_the_peer_they_came_from():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        for number, node in enumerate(("x", "y", "z")):
            sender = await connect(stack, receiver, node)
            await sender.send_to("b", Watermark(number))
            await sender.flush()
        assert receiver.drain_available() == [
            ("x", Watermark(0)),
            ("y", Watermark(1)),
            ("z", Watermark(2)),
        ]


@limited
async def test_a_cancelled_recv_loses_nothing():
    async with AsyncExitStack() as stack:
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=QUICK))
        sender = await connect(stack, receiver)
        received = []

        async def one():
            received.append((await receiver.recv())[1].timestamp)

        for number in range(30):
            await sender.send_to("b", Watermark(number))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(one)
                for _ in range(number):
                    await checkpoint()
                tasks.cancel_scope.cancel()
        await sender.flush()
        received += [m.timestamp for _, m in receiver.drain_available()]
        assert received == list(range(30))


@limited
async def test_statistics_count_received_frames():
    async with AsyncExitStack() as stack:
        config = replace(QUICK, coalesce_bytes=1)
        receiver = await stack.enter_async_context(ShuffleReceiver.bind("b", config=config))
        assert receiver.statistics().peers == {}
        sender = await connect(stack, receiver, config=config)
        for start in range(5):
            await sender.send_to("b", Data(numbered(start, 1), "orders"))
        await sender.send_to("b", Watermark(1, "orders"))
        await sender.flush()
        before = receiver.statistics()
        peer = before.peers["a"]
        channel = peer.channels["orders"]
        assert (peer.alive, peer.connections, peer.duplicates) == (True, 1, 0)
        assert (channel.frames, channel.batches) == (6, 0)
        assert channel.window_used_bytes == channel.bytes > 0
        assert channel.credit_bytes == config.window_bytes - channel.bytes
        assert channel.window_used_frames == 6
        assert channel.bytes == sender.statistics().peers["b"].channels["orders"].bytes
        assert len(receiver.drain_available()) == 6
        channel = receiver.statistics().peers["a"].channels["orders"]
        assert (channel.frames, channel.batches, channel.window_used_bytes) == (6, 5, 0)
        assert before.peers["a"].channels["orders"].batches == 0  # a snapshot
        assert (before.drops, before.accept_failures) == ({}, 0)
        assert before.peers["a"].silent_s >= 0
        assert receiver.heard().keys() == {"a"}
