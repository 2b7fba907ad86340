"""Both ends of a failed link get an error, within the reconnect timeout and one keepalive."""

from contextlib import AsyncExitStack

import anyio
import pytest

from laminar import Data, Exchange, HashPartitioner, ShuffleConfig, ShuffleReceiver, ShuffleSender
from laminar.errors import ChannelClosedError, PeerUnreachableError, RemoteError
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle
from laminar.shuffle.peer_events import PeerState
from laminar.testing.simulation import simulate
from tests.shuffle.test_link_failures import (
    CONFIG,
    FAULTS,
    LINK,
    drain,
    open_exchanges,
    open_node,
    run_inline,
)
from tests.wiring import numbered

ROUND_TRIPS_S = 0.1
DEADLINE_S = CONFIG.reconnect_timeout_s + CONFIG.keepalive_interval_s + ROUND_TRIPS_S


async def open_link(stack, network, config):
    receiver = await stack.enter_async_context(
        ShuffleReceiver.bind("b", "b:1", network=network.host("b"), config=config)
    )
    sender = await stack.enter_async_context(
        ShuffleSender("a", network=network.host("a"), config=config)
    )
    sender.register_peer("b", "b:1")
    for row in range(40):
        await sender.send_to("b", Data(numbered(row, 1)))
        await sender.flush()
    return sender, receiver


@pytest.mark.parametrize("timeout_s", [20, 30, 50])
@pytest.mark.parametrize("idle_s", [0, 1.7, 100])
@pytest.mark.parametrize("also", ["nothing", "slow consumer", "handshake dropped"])
@pytest.mark.slow
def test_stalled_data_fails_within_the_reconnect_timeout(timeout_s, idle_s, also):
    config = ShuffleConfig(reconnect_timeout_s=timeout_s, control_frames_max=4)

    async def consume(receiver):
        while True:
            await anyio.sleep(4)
            await receiver.recv()

    async def scenario(simulation):
        async with AsyncExitStack() as stack:
            sender, receiver = await open_link(stack, simulation.network, config)
            await anyio.sleep(idle_s)
            simulation.network.drop_large("a", "b", 20 if also == "handshake dropped" else 1280)
            began = anyio.current_time()
            async with anyio.create_task_group() as tasks:
                if also == "slow consumer":
                    tasks.start_soon(consume, receiver)
                await sender.send_to("b", Data(numbered(0, 5000)))
                with pytest.raises(RemoteError, match=f"{LINK}.*MTU"):
                    await sender.flush()
                tasks.cancel_scope.cancel()
            return anyio.current_time() - began

    early_s = config.keepalive_interval_s + config.backoff_max_s
    assert timeout_s - early_s <= simulate(1, scenario).result <= timeout_s + ROUND_TRIPS_S


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("ends", ["ab", "ba"])
@pytest.mark.parametrize("one_way", [False, True])
def test_a_cut_link_fails_within_the_reconnect_timeout_of_its_report(one_way, ends, seed):
    async def scenario(simulation):
        async with AsyncExitStack() as stack:
            sender, _ = await open_link(stack, simulation.network, CONFIG)
            simulation.network.cut(*ends, one_way=one_way)
            await sender.send_to("b", Data(numbered(0, 5000)))
            async with sender.watch_peers() as events:
                async for event in events:
                    if event.state is PeerState.DISCONNECTED:
                        break
            with (
                anyio.fail_after(CONFIG.reconnect_timeout_s + ROUND_TRIPS_S),
                pytest.raises(RemoteError, match=f"{LINK}no answer"),
            ):
                await sender.flush()

    simulate(seed, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_a_link_that_heals_during_the_last_backoff_resumes(seed):
    async def scenario(simulation):
        network = simulation.network
        async with AsyncExitStack() as stack:
            sender, receiver = await open_link(stack, network, CONFIG)
            network.refuse("a", "b")
            network.reset_connections("a", "b")
            await sender.send_to("b", Data(numbered(40, 1)))
            await anyio.sleep(CONFIG.reconnect_timeout_s - 0.01)
            network.heal("a", "b")
            await sender.flush()
            assert sum(len(data.batch) for _, data in receiver.drain_available()) == 41

    simulate(seed, scenario)


@pytest.mark.parametrize("fault", ["refused", "large packets"])
def test_both_consumers_of_a_one_way_link_fail(fault):
    inject, remedy = FAULTS[fault]

    async def fail(exchange, peer):
        with pytest.raises(RemoteError, match=f"{LINK}.*{remedy}") as raised:
            await drain(exchange)
        assert raised.value.peer == peer

    async def scenario(simulation):
        inject(simulation.network)
        async with AsyncExitStack() as stack:
            a, b = await open_exchanges(stack, simulation.network)
            await a.send(numbered(0, 5000))
            with anyio.fail_after(DEADLINE_S):
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(fail, a, "b")
                    tasks.start_soon(fail, b, "a")

    simulate(1, scenario)


@pytest.mark.parametrize("fault", ["refused", "large packets"])
def test_both_nodes_of_a_shuffle_fail_on_a_one_way_link(fault, monkeypatch):
    inject, remedy = FAULTS[fault]
    rows = numbered(0, 5000)
    settings = {"nodes": ["a", "b"], "partitions": 4, "memory_limit": "1MiB"}
    settings |= {"by": rows.schema.names[0], "spill_dir": None, "hash": "laminar"}

    async def run(name, exchange):
        async with PartitionedShuffle(name, exchange, 10, **settings) as shuffle:
            await shuffle.insert(rows)
            with pytest.raises(RemoteError, match=f"{LINK}.*{remedy}"):
                await shuffle.finish()

    async def scenario(simulation):
        inject(simulation.network)
        async with AsyncExitStack() as stack:
            nodes = {name: await open_node(stack, simulation.network, name) for name in "ab"}
            with anyio.fail_after(DEADLINE_S):
                async with anyio.create_task_group() as tasks:
                    for name, exchange in nodes.items():
                        tasks.start_soon(run, name, exchange)

    monkeypatch.setattr(anyio.to_thread, "run_sync", run_inline)
    simulate(1, scenario)


@pytest.mark.parametrize(
    ("finished", "error"), [(True, PeerUnreachableError), (False, ChannelClosedError)]
)
def test_an_input_that_closed_its_exchange_without_connecting_names_the_link(finished, error):
    async def scenario(simulation):
        simulation.network.refuse("a", "b")
        async with AsyncExitStack() as stack:
            a, b = await open_exchanges(stack, simulation.network)
            if finished:
                await a.end()
                await b.end()
                await drain(a)
            await a.aclose()
            with anyio.fail_after(DEADLINE_S), pytest.raises(error, match=LINK):
                await drain(b)

    simulate(1, scenario)


def test_a_sender_that_leaves_without_connecting_fails_its_consumer():
    async def scenario(simulation):
        network = simulation.network
        network.refuse("a", "b")
        partitioner = HashPartitioner(numbered(0, 1).schema.names[:1], ["a", "b"])

        async def leave():
            async with (
                ShuffleReceiver.bind("a", "a:1", network=network.host("a")) as receiver,
                ShuffleSender("a", network=network.host("a")) as sender,
            ):
                sender.register_peer("b", "b:1")
                ends = {"sender": sender, "receiver": receiver}
                async with Exchange("rows", partitioner=partitioner, **ends) as a:
                    await a.end()
                    await drain(a)

        async with AsyncExitStack() as stack:
            exchange = await open_node(stack, network, "b")
            b = await stack.enter_async_context(exchange(partitioner))
            await b.end()
            with pytest.raises(RemoteError, match=LINK):
                await leave()
            with anyio.fail_after(DEADLINE_S), pytest.raises(PeerUnreachableError, match=LINK):
                await drain(b)

    simulate(1, scenario)


def test_an_input_that_has_arrived_whole_does_not_fail_with_its_link():
    async def scenario(simulation):
        network = simulation.network
        async with AsyncExitStack() as stack:
            a, b = await open_exchanges(stack, network)
            await a.send(numbered(0, 100))
            await a.end()
            await b.end()
            rows = await drain(a)
            await a._sender.flush()
            await a.aclose()
            network.refuse("a", "b")
            b._receiver._connections["a"].cut()
            await anyio.sleep(100)
            assert sorted(rows + await drain(b)) == list(range(100))

    simulate(1, scenario)


def test_an_input_that_is_late_or_retries_does_not_fail():
    async def scenario(simulation):
        network = simulation.network
        network.refuse("a", "b")
        async with AsyncExitStack() as stack:
            a, b = await open_exchanges(stack, network)
            await b.end()
            await anyio.sleep(100)  # nothing is sent, so nothing is lost
            await a.watermark(1)
            with pytest.raises(PeerUnreachableError):
                await a._sender.flush()
            await anyio.sleep(1)
            network.heal("a", "b")
            await a.send(numbered(0, 100))
            await anyio.sleep(100)
            await a.end()
            assert sorted(await drain(b) + await drain(a)) == list(range(100))

    simulate(1, scenario)
