"""Transport basics: peers are discovered, connected to, and reconnected to."""

import anyio
import pytest

from laminar.cluster.memory import InMemoryKv
from laminar.errors import PeerRestartedError, UnknownPeerError
from laminar.shuffle.peer_events import PeerState
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data, Watermark
from tests.wiring import QUICK, Proxy, eventually, limited, numbered


@limited
async def test_sender_to_receiver_delivers_with_peer_attribution():
    async with (
        ShuffleReceiver.bind("b", config=QUICK) as receiver,
        ShuffleSender("a", config=QUICK) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        await sender.send_to("b", Data(numbered(0, 3)))
        assert await receiver.recv() == ("a", Data(numbered(0, 3)))


@limited
async def test_sender_reuses_connection_across_sends():
    async with (
        ShuffleReceiver.bind("b", config=QUICK) as receiver,
        ShuffleSender("a", config=QUICK) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        for number in (10, 20, 30, 40):
            await sender.send_to("b", Watermark(number))
        assert [(await receiver.recv())[1].timestamp for _ in range(4)] == [10, 20, 30, 40]
        assert sender.statistics().peers["b"].connections == 1


@limited
async def test_discover_peer_reads_registered_address_from_kv():
    kvs = InMemoryKv.cluster(["a", "b"])
    async with (
        ShuffleReceiver.bind("b", kv=kvs["b"], config=QUICK) as receiver,
        ShuffleSender("a", kv=kvs["a"], config=QUICK) as sender,
    ):
        await sender.send_to("b", Watermark(1))
        assert await receiver.recv() == ("a", Watermark(1))


@limited
async def test_send_to_unregistered_peer_errors():
    async with ShuffleSender("a", config=QUICK) as sender:
        with pytest.raises(UnknownPeerError):
            await sender.send_to("b", Watermark(1))


@limited
@pytest.mark.parametrize("graceful", [True, False])
@pytest.mark.parametrize("elsewhere", [True, False])
async def test_send_reconnects_after_peer_restart(graceful, elsewhere):
    """It had consumed everything, so nothing is lost; the next incarnation gets the rest."""
    addr = "127.0.0.1:0"
    async with ShuffleSender("a", config=QUICK) as sender, sender.watch_peers() as events:
        for number in range(1, 4):
            with anyio.CancelScope() as scope:
                async with ShuffleReceiver.bind("b", addr, config=QUICK) as receiver:
                    sender.register_peer("b", receiver.local_addr)
                    await sender.send_to("b", Watermark(number))
                    await sender.flush()
                    assert receiver.drain_available() == [("a", Watermark(number))]
                    await eventually(lambda: not sender._links["b"].session.outstanding)
                    if not graceful:
                        scope.cancel()  # so it sends no Close
                    addr = "127.0.0.1:0" if elsewhere else receiver.local_addr
            await eventually(lambda: not sender.is_alive("b"))
        event = await anext(events)
        assert (event.state, event.deaths) == (
            (PeerState.LEFT, 3) if graceful else (PeerState.DISCONNECTED, 2)
        )


@limited
async def test_frames_unconsumed_at_a_restart_are_reported_and_not_resent():
    async with ShuffleSender("a", config=QUICK) as sender:
        async with (
            ShuffleReceiver.bind("b", config=QUICK) as receiver,
            Proxy(receiver.local_addr).running() as proxy,  # exits first, so no Close arrives
        ):
            sender.register_peer("b", proxy.addr)
            await sender.send_to("b", Watermark(1))
            await sender.flush()
        await eventually(lambda: not sender.is_alive("b"))
        await sender.send_to("b", Watermark(2))  # accepted behind what is lost, and lost with it
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            sender.register_peer("b", receiver.local_addr)
            with pytest.raises(PeerRestartedError) as caught:
                await sender.flush()
            assert caught.value.peer == "b"
            await sender.send_to("b", Watermark(3))
            await sender.flush()
            assert receiver.drain_available() == [("a", Watermark(3))]


@limited
async def test_new_incarnation_learns_of_old_and_new_channels():
    async with ShuffleSender("a", config=QUICK) as sender:
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1, "old"))
            await receiver.recv()
        await sender.wait_dead("b")
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            sender.register_peer("b", receiver.local_addr)
            await sender.open_channel("b", "new")
            peers = receiver.statistics
            await eventually(lambda: "a" in peers().peers and len(peers().peers["a"].channels) == 2)
            assert peers().peers["a"].channels.keys() == {"old", "new"}
