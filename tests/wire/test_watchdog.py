from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from laminar import Data, PeerState, ShuffleConfig, ShuffleReceiver, ShuffleSender, Watermark
from laminar.errors import PeerLostError
from laminar.testing.simulation import simulate
from tests.wiring import QUICK, Proxy, eventually, limited, numbered, rows_of

SHORT_KEEPALIVE = replace(QUICK, keepalive_interval_s=0.02, keepalive_timeout_s=0.2)


@asynccontextmanager
async def simulated_pair(network, config):
    """A sender and a receiver on hosts of a simulated network."""
    async with (
        ShuffleReceiver.bind("b", "b:1", config=config, network=network.host("b")) as receiver,
        ShuffleSender("a", config=config, network=network.host("a")) as sender,
    ):
        sender.register_peer("b", "b:1")
        await sender.send_to("b", Data(numbered(0, 10)))
        await sender.flush()
        yield sender, receiver


def test_both_sides_detect_a_partition_and_reconnect():
    async def scenario(simulation):
        network = simulation.network
        async with simulated_pair(network, ShuffleConfig()) as (sender, receiver):
            cut_at = anyio.current_time()
            network.cut("a", "b")
            await sender.send_to("b", Data(numbered(10, 10)))
            async with sender.watch_peers() as near, receiver.watch_peers() as far:
                for events in (near, far):
                    event = await anext(events)
                    while event.state is not PeerState.DISCONNECTED:
                        event = await anext(events)
                    assert "no data received for 12 s" in event.reason
            assert anyio.current_time() - cut_at <= 12 + 2 * 3
            network.heal("a", "b")
            network.heal("b", "a")
            await sender.flush()
            rows = [row for _ in range(2) for row in rows_of((await receiver.recv())[1].batch)]
            assert rows == list(range(20))
            assert receiver.statistics().drops["silent"] >= 1
            assert sender.statistics().peers["b"].connections >= 2

    simulate(1, scenario)


@pytest.mark.parametrize("busy", ["a", "b"])
def test_a_process_that_is_busy_for_minutes_keeps_its_connection(busy):
    """Its host answers. Others that connect meanwhile wait until it has time."""

    async def scenario(simulation):
        network = simulation.network
        async with simulated_pair(network, ShuffleConfig()) as (sender, receiver):
            network.host(busy).pause()
            async with ShuffleSender("c", network=network.host("c")) as late:
                late.register_peer("b", "b:1")
                await late.send_to("b", Watermark(1))
                await anyio.sleep(300)
                assert sender.is_alive("b")
                assert receiver.is_alive("a")
                network.host(busy).resume()
                await late.flush()
            await sender.flush()
            assert sender.statistics().peers["b"].connections == 1
            assert "silent" not in receiver.statistics().drops
            assert sum(receiver.statistics().drops.values()) < 10  # attempts that were given up

    simulate(1, scenario)


def test_process_busy_beyond_the_busy_timeout_is_lost():
    async def scenario(simulation):
        network = simulation.network
        config = ShuffleConfig(busy_timeout_s=100)
        with pytest.raises(PeerLostError, match="but did not respond"):  # noqa: PT012 - by leaving
            async with simulated_pair(network, config) as (sender, _):
                await sender.send_to("b", Data(numbered(10, 10)))
                network.host("b").pause()
                before = anyio.current_time()
                try:
                    event = await sender.wait_dead("b")
                finally:
                    network.host("b").resume()
                assert event.state is PeerState.LOST
                assert 200 <= anyio.current_time() - before <= 300

    simulate(1, scenario)


@limited
async def test_idle_connections_stay_open():
    """Their only traffic is pings, whose replies keep them alive."""
    config = replace(QUICK, keepalive_interval_s=0.01, keepalive_timeout_s=2)
    async with (
        ShuffleReceiver.bind("b", config=config) as receiver,
        Proxy(receiver.local_addr).running() as proxy,
        ShuffleSender("a", config=config) as sender,
    ):
        sender.register_peer("b", proxy.addr)
        await sender.send_to("b", Watermark(1))
        await sender.flush()
        quiet = proxy.forwarded
        await eventually(lambda: proxy.forwarded > quiet + 20 * 16)
        assert sender.statistics().peers["b"].connections == 1
        await sender.flush()  # a pong is not mistaken for the reply to a flush


@limited
async def test_each_side_tracks_when_it_last_received():
    config = replace(QUICK, keepalive_interval_s=60, keepalive_timeout_s=60)
    async with (
        ShuffleReceiver.bind("b", config=config) as receiver,
        Proxy(receiver.local_addr).running() as proxy,
        ShuffleSender("a", config=config) as sender,
    ):
        assert sender.heard() == {} == receiver.heard()
        sender.register_peer("b", proxy.addr)
        await sender.send_to("b", Watermark(1))
        await sender.flush()
        first = sender.heard(), receiver.heard()
        assert [set(received_at) for received_at in first] == [{"b"}, {"a"}]
        assert (sender.heard(), receiver.heard()) == first  # nothing came since
        before = anyio.current_time()
        await sender.send_to("b", Watermark(2))
        await sender.flush()
        assert sender.heard()["b"] >= before
        assert receiver.heard()["a"] >= before
        assert 0 <= sender.statistics().peers["b"].silent_s <= anyio.current_time() - before
        assert 0 <= receiver.statistics().peers["a"].silent_s <= anyio.current_time() - before
        proxy.open = False
        proxy.cut()
        await eventually(lambda: not sender.heard() and not receiver.heard())
        assert sender.statistics().peers["b"].silent_s is None
        assert receiver.statistics().peers["a"].silent_s is None
        assert sender.statistics().peers["b"].trouble
        proxy.open = True
        await sender.flush()
        await eventually(lambda: sender.heard() and receiver.heard())


@limited
async def test_a_peer_with_a_full_window_is_not_a_silent_one():
    config = replace(SHORT_KEEPALIVE, window_bytes=1000)
    async with (
        ShuffleReceiver.bind("b", config=config) as receiver,
        Proxy(receiver.local_addr).running() as proxy,
        ShuffleSender("a", config=config) as sender,
    ):
        sender.register_peer("b", proxy.addr)
        await sender.send_to("b", Data(numbered(0, 10)))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(sender.send_to, "b", Data(numbered(10, 200)))
            await eventually(lambda: proxy.forwarded)
            quiet = proxy.forwarded
            await eventually(lambda: proxy.forwarded > quiet + 30 * 16)
            assert sender.is_alive("b")
            while (await receiver.recv())[1].batch.num_rows != 200:
                pass


def test_a_host_that_is_gone_for_good_is_lost_once_on_either_side():
    async def scenario(simulation):
        async with simulated_pair(simulation.network, ShuffleConfig()) as (sender, receiver):
            await receiver.recv()
            simulation.network.cut("a", "b")
            await sender.send_to("b", Data(numbered(10, 10)))
            for side, peer in ((sender, "b"), (receiver, "a")):
                event = await side.wait_dead(peer)
                assert (event.state, event.deaths) == (PeerState.LOST, 1)
            with pytest.raises(PeerLostError, match="no data received") as raised:
                await receiver.recv()
            assert raised.value.peer == "a"
            assert receiver.drain_available() == []
            with pytest.raises(PeerLostError):
                await sender.flush()

    simulate(1, scenario)
