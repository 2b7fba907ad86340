"""Flushing and closing a sender."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012, SIM117

from contextlib import AsyncExitStack, nullcontext
from dataclasses import replace

import anyio
import pytest
from anyio.lowlevel import checkpoint

from laminar.config import ShuffleConfig
from laminar.errors import (
    ClosedError,
    FanOutError,
    HandshakeRefusedError,
    PeerLostError,
    PeerUnreachableError,
)
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.simulation import simulate
from laminar.wire.messages import Close, Data, End, Watermark
from tests.shuffle.endpoints import BARRIER, SMALL, fill, receive_rows
from tests.wiring import (
    KIB,
    MIB,
    QUICK,
    eventually,
    free_addr,
    limited,
    numbered,
    rows_of,
    silent_listener,
)


@limited
async def test_flush_means_received_and_not_consumed():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            for start in range(0, 1000, 10):  # small ones, which are coalesced
                await sender.send_to("b", Data(numbered(start, 10)))
            await sender.flush()
            rows = [row for _, m in receiver.drain_available() for row in rows_of(m.batch)]
            assert rows == list(range(1000))
            await sender.flush()  # nothing new: nothing to wait for


@limited
async def test_closing_delivers_pending_messages_and_sends_close():
    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        orders = receiver.channel("orders")
        async with ShuffleSender("a", config=SMALL) as sender:
            sender.register_peer("b", receiver.local_addr)
            sent = fill(sender, "b", "orders")
            sender.try_send("b", End("done"))
        assert await receive_rows(orders, sent) == list(range(sent))
        peer, message = await orders.recv()
        assert (peer, message) == ("a", Close("the sender is done"))
        # The ended channel gets no Close.
        assert receiver.drain_available() == [("a", End("done"))]
        assert receiver.statistics().peers == {}


@pytest.mark.parametrize("connected", [True, False], ids=["connected", "not connected yet"])
def test_closing_waits_for_busy_peers_but_not_for_lost_ones(connected, caplog):
    """It waits far longer than ``close_timeout_s``, and reports possibly missing data."""

    async def scenario(simulation):
        async def resume(host):
            await anyio.sleep(120)
            host.resume()

        network, config = simulation.network, ShuffleConfig(window_bytes=MIB)
        async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
            receivers = {}
            for name in ("busy", "gone"):
                bound = ShuffleReceiver.bind(name, f"{name}:1", network=network.host(name))
                receivers[name] = await stack.enter_async_context(bound)
            with pytest.raises(PeerLostError) as caught:
                async with ShuffleSender("a", config=config, network=network.host("a")) as sender:
                    for name in receivers:
                        sender.register_peer(name, f"{name}:1")
                        if connected:
                            await sender.send_to(name, Watermark(1))
                    await sender.flush()
                    network.host("busy").pause()
                    network.cut("a", "gone")
                    for name in receivers:
                        await sender.send_to(name, Data(numbered(0, 500, KIB)))
                        await sender.send_to(name, End())
                    left = anyio.current_time()
                    tasks.start_soon(resume, network.host("busy"))
            network.heal("a", "gone")
            assert caught.value.peer == "gone"
            assert 120 <= anyio.current_time() - left < 130
            got = receivers["busy"].drain_available()
            rows = [row for _, m in got if isinstance(m, Data) for row in rows_of(m.batch)]
            assert rows == list(range(500))

    simulate(1, scenario)
    assert "busy is busy, and may be missing 5" in caplog.text


@pytest.mark.slow
@limited
async def test_closing_fails_after_the_busy_timeout():
    config = replace(QUICK, dial_timeout_s=0.05, busy_timeout_s=1.5, close_timeout_s=0.7)
    with (
        silent_listener() as addr,
        pytest.raises(PeerUnreachableError, match="but did not respond"),
    ):
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", addr)
            await sender.send_to("b", Watermark(1))


@limited
async def test_closing_reports_every_peer_that_was_lost():
    config = replace(QUICK, dial_timeout_s=0.1, busy_timeout_s=0.3, close_timeout_s=1.0)
    with silent_listener() as silent:
        with pytest.raises(FanOutError) as caught:
            async with AsyncExitStack() as stack:
                other = replace(QUICK, cluster="other")
                c = await stack.enter_async_context(ShuffleReceiver.bind("c", config=other))
                sender = await stack.enter_async_context(ShuffleSender("a", config=config))
                sender.register_peer("b", silent)
                sender.register_peer("c", c.local_addr)
                for peer in "bc":
                    await sender.send_to(peer, Watermark(1))
    assert {peer: type(error) for peer, error in caught.value.failures.items()} == {
        "b": PeerUnreachableError,
        "c": HandshakeRefusedError,
    }


@limited
async def test_closed_sender_rejects_every_call():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1))
        with pytest.raises(ClosedError):
            await sender.send_to("b", Watermark(2))
        with pytest.raises(ClosedError):
            sender.try_send("b", Watermark(2))
        with pytest.raises(ClosedError):
            await sender.open_channel("b", "orders")
        with pytest.raises((ClosedError, FanOutError)):
            await sender.fan_out_barrier(["b"], BARRIER)
        with pytest.raises(ClosedError):
            await sender.flush()
        with pytest.raises(ClosedError):
            async with sender:
                pass


@limited
async def test_closing_fails_blocked_sends():
    ended = []

    async def send(sender, waiting):
        waiting.set()
        with pytest.raises(ClosedError):
            await sender.send_to("b", Data(numbered(0, 1, KIB)))
        ended.append(True)

    async with ShuffleReceiver.bind("b", config=SMALL) as receiver:
        async with anyio.create_task_group() as tasks:
            with pytest.raises(ValueError, match="abandon ship"):
                async with ShuffleSender("a", config=SMALL) as sender:
                    sender.register_peer("b", receiver.local_addr)
                    fill(sender, "b")
                    waiting = anyio.Event()
                    tasks.start_soon(send, sender, waiting)
                    await waiting.wait()
                    await sender.flush()
                    raise ValueError("abandon ship")
            with anyio.move_on_after(2):
                await eventually(lambda: ended)
            tasks.cancel_scope.cancel()
    assert ended


@limited
async def test_nothing_is_accepted_while_the_sender_closes():
    """What was accepted has arrived when the block is left; anything else raises."""
    accepted = []

    async def send(sender):
        with pytest.raises(ClosedError):
            while True:
                await sender.send_to("b", Watermark(len(accepted)))
                accepted.append(len(accepted))
                await checkpoint()

    async with (
        ShuffleReceiver.bind("b", config=QUICK) as receiver,
        anyio.create_task_group() as tasks,
    ):
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            tasks.start_soon(send, sender)
            await eventually(lambda: len(accepted) > 10)
        messages = [message for _, message in receiver.drain_available()]
        if isinstance(messages[-1], Close):
            messages.pop()
        assert [message.timestamp for message in messages] == accepted


@limited
async def test_exception_in_the_block_propagates_unwrapped():
    async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
        with pytest.raises(ValueError, match="the user's own"):
            async with ShuffleSender("a", config=QUICK) as sender:
                sender.register_peer("b", receiver.local_addr)
                await sender.send_to("b", Watermark(1))
                await sender.flush()
                raise ValueError("the user's own")
    with silent_listener() as addr, pytest.raises(ValueError, match="at once"):
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", addr)
            await sender.send_to("b", Watermark(1))
            raise ValueError("at once")  # and does not wait for a peer that is dead


@limited
async def test_close_timeout_reports_the_connection_error():
    config = replace(QUICK, close_timeout_s=0.2)
    with pytest.raises(
        PeerLostError, match=r"within close_timeout_s \(0\.2 s\): TCP from a .* refused"
    ):
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", free_addr())
            await sender.send_to("b", Watermark(1))


@limited
async def test_a_receiver_that_leaves_after_the_last_row_is_no_loss():
    """It may be gone before it has answered the flush."""
    for _ in range(20):
        async with ShuffleSender("a", config=QUICK) as sender:
            async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
                sender.register_peer("b", receiver.local_addr)

                async def consume(receiver=receiver):
                    async for _, message in receiver:
                        if isinstance(message, End):
                            return

                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(consume)
                    for start in range(0, 1000, 100):
                        await sender.send_to("b", Data(numbered(start, 100)))
                    await sender.send_to("b", End())
            await sender.flush()


@pytest.mark.parametrize("flushed", [True, False])
@limited
async def test_closing_raises_for_discarded_rows_unless_a_flush_confirmed_them(flushed, caplog):
    with nullcontext() if flushed else pytest.raises(PeerLostError):
        async with ShuffleSender("a") as sender:
            async with ShuffleReceiver.bind("b") as receiver:
                sender.register_peer("b", receiver.local_addr)
                await sender.send_to("b", Data(numbered(0, 1)))
                await sender.flush()
                if not flushed:
                    await sender.send_to("b", Data(numbered(1, 1)))
            await sender.wait_dead("b")
    assert ("b closed without consuming" in caplog.text) == flushed
