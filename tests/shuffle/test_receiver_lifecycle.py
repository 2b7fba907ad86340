"""Opening and closing a receiver, and publishing its address."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012, SIM117

from dataclasses import replace

import anyio
import pytest
from anyio.lowlevel import checkpoint

from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.cluster.memory import InMemoryKv
from laminar.errors import ClosedError, ConfigError, KvUnavailableError, StreamError
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import End, Watermark
from tests.wiring import QUICK, Raw, limited


@limited
async def test_the_address_is_published_and_withdrawn():
    kv = InMemoryKv("b")
    async with ShuffleReceiver.bind("b", kv=kv, config=QUICK) as receiver:
        assert await kv.read_from("b", SHUFFLE_ADDR_KEY) == receiver.local_addr
    assert await kv.read_from("b", SHUFFLE_ADDR_KEY) is None
    bind = ShuffleReceiver.bind("b", kv=kv, config=QUICK, advertise="b.example:1")
    async with bind:
        assert await kv.read_from("b", SHUFFLE_ADDR_KEY) == "b.example:1"


@limited
async def test_the_address_is_withdrawn_when_the_block_is_cancelled_or_fails():
    kv = InMemoryKv("b")
    with anyio.CancelScope() as scope:
        async with ShuffleReceiver.bind("b", kv=kv, config=QUICK) as receiver:
            scope.cancel()
            await receiver.recv()
    assert scope.cancelled_caught
    assert await kv.read_from("b", SHUFFLE_ADDR_KEY) is None
    with pytest.raises(ValueError, match="the user's own"):
        async with ShuffleReceiver.bind("b", kv=kv, config=QUICK):
            raise ValueError("the user's own")
    assert await kv.read_from("b", SHUFFLE_ADDR_KEY) is None


@pytest.mark.parametrize("silent", [True, False])
@limited
async def test_a_receiver_leaves_while_its_kv_is_down(caplog, silent):
    class Down(InMemoryKv):
        async def delete(self, key):
            if silent:
                await anyio.sleep_forever()
            raise KvUnavailableError("etcd is away")

    config = replace(QUICK, close_timeout_s=0.05)
    async with ShuffleReceiver.bind("b", kv=Down("b"), config=config) as receiver:
        addr = receiver.local_addr
    (message,) = caplog.messages
    assert f"cannot remove its stale address {addr}" in message
    assert ("no response within 0.05 s" if silent else "etcd is away") in message


@limited
async def test_address_in_use_is_an_error_and_publishes_nothing():
    kv = InMemoryKv("c")
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        with pytest.raises(StreamError, match="cannot listen"):
            async with ShuffleReceiver.bind("c", receiver.local_addr, kv=kv):
                pass
    assert await kv.read_from("c", SHUFFLE_ADDR_KEY) is None


@limited
async def test_outside_its_block_a_receiver_is_closed():
    receiver = ShuffleReceiver.bind("b", config=QUICK)
    with pytest.raises(ClosedError):
        _ = receiver.local_addr
    for inbox in (receiver, receiver.channel("claimed early")):
        with pytest.raises(ClosedError, match="not open; use it inside its `async with`"):
            await inbox.recv()
    async with receiver:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1))
            await sender.send_to("b", End())
    assert await receiver.recv() == ("a", Watermark(1))  # queued messages are still delivered
    assert await receiver.recv() == ("a", End())
    for inbox in (receiver, receiver.channel("claimed early"), receiver.channel("late")):
        with pytest.raises(ClosedError, match="the receiver is closed"):
            await inbox.recv()
    assert [envelope async for envelope in receiver] == []
    with pytest.raises(ClosedError):
        async with receiver:
            pass


@limited
async def test_closing_wakes_waiters():
    woken = []

    async def wait(inbox):
        with pytest.raises(ClosedError):
            await inbox.recv()
        woken.append(inbox)

    async with anyio.create_task_group() as tasks:
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            tasks.start_soon(wait, receiver)
            tasks.start_soon(wait, receiver.channel("orders"))
            await checkpoint()
            await checkpoint()
    assert len(woken) == 2


@limited
async def test_exception_in_the_block_propagates_unwrapped():
    with pytest.raises(ValueError, match="the user's own"):
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            async with ShuffleSender("a", config=QUICK) as sender:
                sender.register_peer("b", receiver.local_addr)
                await sender.send_to("b", Watermark(1))
                await sender.flush()
                raise ValueError("the user's own")


@limited
async def test_interrupt_propagates_unwrapped():
    """The application catches Ctrl-C as KeyboardInterrupt."""
    with pytest.raises(KeyboardInterrupt):
        async with ShuffleReceiver.bind("b", config=QUICK):
            raise KeyboardInterrupt
    with pytest.raises(SystemExit):
        async with ShuffleSender("a", config=QUICK):
            raise SystemExit(3)


def test_addresses_and_ids_are_checked():
    with pytest.raises(ConfigError):
        ShuffleReceiver.bind("b", "nowhere")
    with pytest.raises(ConfigError):
        ShuffleReceiver.bind("b b")


@limited
async def test_closing_does_not_wait_for_a_silent_client():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        client = await Raw.dial(receiver.local_addr)
        peer = await Raw.connect(receiver.local_addr, "a")
    await client.wait_closed()
    await peer.wait_closed()
