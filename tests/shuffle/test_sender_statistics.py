"""Sender statistics: frames, bytes, credit and blocked time."""

# ruff: noqa: SIM117 - blocks nest here

from dataclasses import replace

import anyio
import pytest

from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Barrier, Data, Watermark
from tests.shuffle.endpoints import BARRIER, SMALL, fill, receive_rows
from tests.wiring import KIB, QUICK, NetworkSpy, eventually, limited, numbered


@limited
async def test_statistics_count_sent_frames():
    spy = NetworkSpy()
    config = replace(QUICK, coalesce_bytes=1)
    async with ShuffleReceiver.bind("b", config=config) as receiver:
        async with ShuffleSender("a", config=config, network=spy) as sender:
            assert sender.statistics().peers == {}
            assert not sender.is_alive("b")
            sender.register_peer("b", receiver.local_addr)
            for start in range(5):
                await sender.send_to("b", Data(numbered(start, 1), "orders"))
            await sender.send_to("b", Barrier(BARRIER, "orders"))
            await sender.flush()
            link = sender.statistics().peers["b"]
            channel = link.channels["orders"]
            assert (link.alive, link.connections, link.frames_sent) == (True, 1, 6)
            assert (channel.frames, channel.batches) == (6, 5)
            assert channel.credit_bytes == config.window_bytes - channel.bytes
            assert (channel.window_used_frames, channel.blocked_s) == (6, 0)
            assert (link.trouble, link.silent_s) == ("", 0)  # its answer to the flush just came
            assert channel.window_used_bytes == channel.bytes > 0
            # Beside the frames of channels: preface, Hello, Proof, Open and Ping.
            assert 0 < spy.sent[receiver.local_addr] - link.bytes_sent < 300
            with pytest.raises(AttributeError):
                link.alive = False
            await receive_rows(receiver, 5)
            await receiver.recv()
            await eventually(
                lambda: not sender.statistics().peers["b"].channels["orders"].window_used_bytes
            )
            assert sender.is_alive("b")


@limited
async def test_blocked_time_is_counted_while_senders_wait():
    async with (
        ShuffleReceiver.bind("b", config=SMALL) as receiver,
        ShuffleSender("a", config=SMALL) as sender,
        anyio.create_task_group() as tasks,
    ):

        def blocked_s(channel):
            return sender.statistics().peers["b"].channels[channel].blocked_s

        sender.register_peer("b", receiver.local_addr)
        await sender.send_to("b", Watermark(1, "idle"))
        sent = fill(sender, "b")
        assert blocked_s("default") == 0  # try_send does not wait
        for number in range(2):  # one has its turn, and one waits for that
            tasks.start_soon(sender.send_to, "b", Data(numbered(sent + number, 1, KIB)))
        await anyio.wait_all_tasks_blocked()
        seen, began = blocked_s("default"), anyio.current_time()
        await eventually(lambda: anyio.current_time() - began > 0.02)
        assert blocked_s("default") >= seen + 2 * 0.02
        rows = await receive_rows(receiver.channel("default"), sent + 2)
        assert sorted(rows) == list(range(sent + 2))  # the two came in no order
        await sender.flush()
        await anyio.wait_all_tasks_blocked()
        done = blocked_s("default")
        await anyio.sleep(0.002)
        assert blocked_s("default") == done
        assert blocked_s("idle") == 0


@limited
async def test_blocked_time_stops_when_a_send_is_cancelled():
    async with (
        ShuffleReceiver.bind("b", config=SMALL) as receiver,
        ShuffleSender("a", config=SMALL) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        sent = fill(sender, "b")

        def channels():
            return sender.statistics().peers["b"].channels

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(sender.send_to, "b", Data(numbered(sent, 1, KIB)))
            await eventually(lambda: channels()["default"].blocked_s > 0)
            tasks.cancel_scope.cancel()
        given_up = channels()
        await anyio.sleep(0.002)
        assert channels() == given_up
        await receive_rows(receiver, sent)
