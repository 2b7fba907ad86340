"""Credit windows bound the sender, and a stalled channel or peer blocks no other."""

# ruff: noqa: SIM117 - blocks nest here

from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace

import anyio
import pytest

from laminar.errors import Backpressure
from laminar.net.stream import receive_exactly
from laminar.net.tcp import TcpNetwork
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire import control
from laminar.wire.frames import PREFACE, Kind, encode_frame, encode_preface
from laminar.wire.messages import Data, Watermark, Welcome
from tests.shuffle.endpoints import SMALL, fill, receive_rows
from tests.wiring import KIB, MIB, QUICK, eventually, limited, numbered


@limited
async def test_try_send_without_credit_queues_nothing():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        async with ShuffleSender("a", config=SMALL) as sender:
            sender.register_peer("b", receiver.local_addr)
            sent = fill(sender, "b")
            before = sender.statistics().peers["b"].channels
            for _ in range(3):
                with pytest.raises(Backpressure):
                    sender.try_send("b", Data(numbered(sent, 1, KIB)))
            # Larger than a frame: all or nothing.
            with pytest.raises(Backpressure):
                sender.try_send("b", Data(numbered(sent, 200, KIB)))
            assert sender.statistics().peers["b"].channels == before
            await sender.flush()
            with pytest.raises(Backpressure):  # received, but not consumed
                sender.try_send("b", Data(numbered(sent, 1, KIB)))
            await sender.send_to("b", Watermark(1))  # control frames have a separate allowance
            assert await receive_rows(receiver, sent) == list(range(sent))
            assert await receiver.recv() == ("a", Watermark(1))
            await eventually(lambda: _has_credit(sender, sent))
            assert await receive_rows(receiver, 1) == [sent]


def _has_credit(sender, start):
    try:
        sender.try_send("b", Data(numbered(start, 1, KIB)))
    except Backpressure:
        return False
    return True


@limited
async def test_control_frames_are_bounded_too():
    config = replace(QUICK, control_frames_max=10)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", receiver.local_addr)
            for number in range(10):
                sender.try_send("b", Watermark(number))
            with pytest.raises(Backpressure):
                sender.try_send("b", Watermark(10))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(sender.send_to, "b", Watermark(10))
                for number in range(11):
                    assert await receiver.recv() == ("a", Watermark(number))


@limited
async def test_stalled_channel_is_bounded_and_blocks_no_other():
    window = MIB
    config = replace(QUICK, window_bytes=window, target_frame_bytes=128 * KIB)
    rows, per_batch = 12 * KIB, 128  # 12 MiB, in batches of 128 KiB

    async def push(sender):
        for start in range(0, rows, per_batch):
            await sender.send_to("b", Data(numbered(start, per_batch, KIB), "slow"))

    async with AsyncExitStack() as stack:
        b = await stack.enter_async_context(ShuffleReceiver.bind("b", config=config))
        c = await stack.enter_async_context(ShuffleReceiver.bind("c", config=config))
        slow, fast, other = b.channel("slow"), b.channel("fast"), c.channel("fast")
        sender = await stack.enter_async_context(ShuffleSender("a", config=config))
        sender.register_peer("b", b.local_addr)
        sender.register_peer("c", c.local_addr)

        def used():
            ends = sender.statistics().peers.get("b"), b.statistics().peers.get("a")
            lanes = [end and end.channels.get("slow") for end in ends]
            return [lane.window_used_bytes if lane else 0 for lane in lanes]

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(push, sender)
            await eventually(lambda: min(used()) > window - 2 * per_batch * KIB)
            for number in range(100):
                for peer, inbox in (("b", fast), ("c", other)):
                    await sender.send_to(peer, Data(numbered(number, 100, KIB), "fast"))
                    assert await receive_rows(inbox, 100) == list(range(number, number + 100))
                assert max(used()) <= window
            assert await receive_rows(slow, rows) == list(range(rows))


@limited
async def test_peer_that_stops_reading_fills_the_socket_and_blocks_no_other():
    """Real kernel buffers, really full: the frozen peer never receives another byte."""
    window = 24 * MIB
    config = replace(QUICK, window_bytes=window, allow_unauthenticated=True)
    async with AsyncExitStack() as stack:
        b = await stack.enter_async_context(ShuffleReceiver.bind("b", config=config))
        frozen = await stack.enter_async_context(frozen_receiver("frozen", window))
        with anyio.CancelScope() as scope:
            async with ShuffleSender("a", config=config) as sender:
                sender.register_peer("b", b.local_addr)
                sender.register_peer("frozen", frozen)
                sent = fill(sender, "frozen", row_bytes=512 * KIB)
                assert 23 * MIB < sent * 512 * KIB <= 24 * MIB
                await eventually(lambda: _sent_to(sender, "frozen") > 0)
                for number in range(100):
                    await sender.send_to("b", Data(numbered(number, 100, KIB)))
                    assert await receive_rows(b, 100) == list(range(number, number + 100))
                # All that time the kernel took no more: the rest waits in the window.
                assert _sent_to(sender, "frozen") < 16 * MIB
                with pytest.raises(Backpressure):
                    sender.try_send("frozen", Data(numbered(0, 1, 512 * KIB)))
                used = sender.statistics().peers["frozen"].channels["default"].window_used_bytes
                assert used <= window
                scope.cancel()  # closing would wait for the busy peer


def _sent_to(sender, peer):
    return sender.statistics().peers[peer].bytes_sent


@asynccontextmanager
async def frozen_receiver(node, window_bytes):
    """A receiver that sends a Welcome and then never reads again."""
    welcome = Welcome(
        node=node,
        incarnation=1,
        window_bytes=window_bytes,
        control_frames=100,
        since=1,
        channels={},
    )
    body = control.encode(welcome)

    async def serve(listener):
        with closing(await listener.accept()) as stream:
            await receive_exactly(stream, PREFACE.size)
            await stream.send_vectored([encode_preface(), encode_frame(Kind.WELCOME, body)])
            await anyio.sleep_forever()

    with closing(await TcpNetwork().listen("127.0.0.1:0")) as listener:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(serve, listener)
            yield listener.local_addr
            tasks.cancel_scope.cancel()


@limited
async def test_concurrent_senders_to_a_full_window_all_get_their_turn_in_order():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        async with ShuffleSender("a", config=SMALL) as sender:
            sender.register_peer("b", receiver.local_addr)

            async def send(number):
                for start in range(20):
                    batch = numbered(1000 * number + start, 1, 4 * KIB)
                    await sender.send_to("b", Data(batch))

            async with anyio.create_task_group() as tasks:
                for number in range(5):
                    tasks.start_soon(send, number)
                rows = await receive_rows(receiver, 100)
            for number in range(5):
                own = [row for row in rows if row // 1000 == number]
                assert own == list(range(1000 * number, 1000 * number + 20))


@limited
async def test_a_batch_larger_than_the_window_passes_in_slices():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        async with ShuffleSender("a", config=SMALL) as sender:
            sender.register_peer("b", receiver.local_addr)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(sender.send_to, "b", Data(numbered(0, 2000, 256)))
                assert await receive_rows(receiver, 2000) == list(range(2000))


@limited
async def test_frame_larger_than_the_window_is_sent_alone():
    config = replace(QUICK, window_bytes=4 * KIB)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", receiver.local_addr)

            async def send():
                for start in range(10):
                    await sender.send_to("b", Data(numbered(start, 1, 300 * KIB)))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(send)
                assert await receive_rows(receiver, 10) == list(range(10))
