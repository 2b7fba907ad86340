"""Cancelling a send, a flush or the sender itself corrupts and leaks nothing."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012, SIM117

import asyncio
from dataclasses import replace

import anyio
import pytest
from anyio.lowlevel import checkpoint

from laminar.errors import ClosedError
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data, Watermark
from tests.shuffle.endpoints import SMALL, fill, receive_rows
from tests.wiring import KIB, QUICK, limited, numbered, rows_of, silent_listener


@limited
async def test_a_send_cancelled_anywhere_leaves_the_stream_intact():
    """Each batch arrives as far as it was queued; nothing behind it is touched."""
    attempts, rows = 60, 64  # sixteen frames each, twice the window
    config = replace(SMALL, window_bytes=32 * KIB, target_frame_bytes=4 * KIB)
    arrived = {number: [] for number in range(attempts)}
    marks = []

    async def consume(receiver):
        while len(marks) < attempts:
            _, message = await receiver.recv()
            if isinstance(message, Watermark):
                marks.append(message.timestamp)
            else:
                for row in rows_of(message.batch):
                    arrived[row // rows].append(row)

    async with ShuffleReceiver.bind("b", config=config) as receiver:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", receiver.local_addr)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(consume, receiver)
                for number in range(attempts):
                    batch = numbered(number * rows, rows, KIB)
                    await _cancel_after(number, sender.send_to, "b", Data(batch))
                    await sender.send_to("b", Watermark(number))
        statistics = receiver.statistics()
    assert marks == list(range(attempts))
    for number, found in arrived.items():
        assert found == list(range(number * rows, number * rows + len(found)))
    assert any(0 < len(found) < rows for found in arrived.values())
    assert statistics.drops == {}


async def _cancel_after(checkpoints, action, *arguments):
    """Run ``action`` and cancel it after ``checkpoints`` event loop iterations."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(action, *arguments)
        for _ in range(checkpoints):
            await checkpoint()
        tasks.cancel_scope.cancel()


@limited
async def test_a_cancelled_send_gives_up_its_place_in_the_queue():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        async with ShuffleSender("a", config=SMALL) as sender:
            sender.register_peer("b", receiver.local_addr)
            sent = fill(sender, "b")
            for turns in range(10):
                await _cancel_after(turns, sender.send_to, "b", Data(numbered(-1, 1, KIB)))
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(sender.send_to, "b", Data(numbered(sent, 1, KIB)))
                assert await receive_rows(receiver, sent + 1) == list(range(sent + 1))


@limited
async def test_a_cancelled_flush_or_fan_out_can_be_repeated():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        async with ShuffleSender("a", config=SMALL) as sender:
            sender.register_peer("b", receiver.local_addr)
            for turns in range(10):
                await sender.send_to("b", Watermark(turns))
                await _cancel_after(turns, sender.flush)
            await sender.flush()
            assert receiver.statistics().peers["a"].channels["default"].frames == 10


@limited
async def test_a_cancelled_block_ends_at_once():
    with silent_listener() as addr, anyio.CancelScope() as scope:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", addr)
            await sender.send_to("b", Watermark(1))
            scope.cancel()
            await sender.flush()
            pytest.fail("unreachable")
    assert scope.cancelled_caught


@limited
async def test_leaving_a_block_can_be_cancelled():
    """The sender's tasks still end; none leaks into the enclosing scope."""
    with silent_listener() as addr:
        sender = ShuffleSender("a", config=QUICK)
        async with anyio.create_task_group() as tasks:

            async def use(task_status):
                with anyio.CancelScope() as scope:
                    async with sender:
                        sender.register_peer("b", addr)
                        await sender.send_to("b", Watermark(1))
                        task_status.started(scope)
                assert scope.cancelled_caught
                with pytest.raises(ClosedError):
                    await sender.send_to("b", Watermark(2))

            scope = await tasks.start(lambda *, task_status: use(task_status))
            await anyio.wait_all_tasks_blocked()
            scope.cancel()


@limited
async def test_an_error_while_being_cancelled_is_not_swallowed():
    with pytest.raises(ValueError, match="while cleaning up"), anyio.CancelScope() as scope:
        async with ShuffleSender("a", config=QUICK):
            scope.cancel()
            try:
                await anyio.sleep_forever()
            finally:
                raise ValueError("while cleaning up")


@limited
async def test_native_asyncio_cancellation_propagates(anyio_backend_name):
    if anyio_backend_name != "asyncio":
        pytest.skip("asyncio's own cancellation")

    async def use():
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            async with ShuffleSender("a", config=QUICK) as sender:
                sender.register_peer("b", receiver.local_addr)
                await sender.send_to("b", Watermark(1))
                await receiver.recv()
                inside.set()
                await anyio.sleep_forever()

    inside = anyio.Event()
    task = asyncio.get_running_loop().create_task(use())
    await inside.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert task.cancelled()
