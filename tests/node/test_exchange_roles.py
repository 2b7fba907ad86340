"""Nodes that only send or only receive, and that start late, leave or restart; in virtual time."""

from contextlib import nullcontext
from dataclasses import replace
from functools import wraps
from inspect import signature
from math import inf

import anyio
import pytest

from laminar import (
    BroadcastPartitioner,
    Data,
    HashPartitioner,
    MemberState,
    Node,
    NodeConfig,
    SinglePartitioner,
)
from laminar.errors import (
    ChannelClosedError,
    ConfigError,
    PartitionerMismatchError,
    PeerRestartedError,
    PeerUnreachableError,
)
from laminar.testing.simulation import simulate
from tests.node.test_virtual_time import KEYED, Hosts
from tests.wiring import numbered, rows_of

ROWS = list(range(1000))
TIMEOUT_S = KEYED.reconnect_timeout_s
TO_CONSUMER = SinglePartitioner("consumer")
NAMES = "producer", "consumer", "other"


def simulated(test):
    """Run ``test`` with a function that makes nodes as its first argument."""

    async def scenario(simulation, arguments):
        hosts = Hosts(simulation)

        def node(name, *, gossip=False, **settings):
            peers = {peer: f"{peer}:1" for peer in NAMES if peer != name}
            discovery = {"seeds": tuple(peers.values())} if gossip else {"peers": peers}
            config = NodeConfig(name, f"{name}:1", shuffle=replace(KEYED, **settings), **discovery)
            return Node(config, network=hosts.streams.host(name), datagram_network=hosts.datagrams)

        await test(node, **arguments)

    @wraps(test)
    def run(**arguments):
        simulate(0, lambda simulation: scenario(simulation, arguments), limit_s=5 * TIMEOUT_S)

    del run.__wrapped__
    run.__signature__ = signature(test).replace(
        parameters=list(signature(test).parameters.values())[1:]
    )
    return run


async def produce(node, partitioner=TO_CONSUMER, inputs=("producer",), epoch=0):
    async with node.exchange("rows", partitioner, inputs=inputs, epoch=epoch) as exchange:
        await exchange.send(numbered(0, len(ROWS)))
        await exchange.end()


async def rows_in(exchange):
    batches = [message.batch async for _, message in exchange if isinstance(message, Data)]
    return [row for batch in batches for row in rows_of(batch)]


async def consume(node, epoch=0):
    async with node.exchange("rows", TO_CONSUMER, inputs=["producer"], epoch=epoch) as exchange:
        return await rows_in(exchange)


@pytest.mark.parametrize("inputs", [["producer"], ["producer", "other"], [], None])
@simulated
async def test_a_producer_delivers_after_it_has_closed(node, inputs):
    async with node("consumer") as consumer:
        async with node("producer") as producer:
            await produce(producer, inputs=inputs)
        assert await consume(consumer) == ROWS


@simulated
async def test_a_restarted_consumer_learns_that_its_producer_has_closed(node):
    async with node("producer") as producer:
        async with node("consumer") as consumer:
            await produce(producer)
            assert await consume(consumer) == ROWS
        async with node("consumer") as consumer:
            with pytest.raises(ChannelClosedError, match="has ended on that node"):
                await consume(consumer)


@pytest.mark.parametrize("gossip", [False, True])
@simulated
async def test_a_producer_that_left_before_the_exchange_is_reported(node, gossip):
    async with node("consumer", gossip=gossip) as consumer:
        async with node("producer", gossip=gossip):
            await consumer.ready(2)
        await anyio.sleep(10)
        with pytest.raises(PeerUnreachableError, match="it has left or has not started"):
            await consume(consumer)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start_s", "open_s", "settings"),
    [
        (TIMEOUT_S - 3, 0, {}),
        (0, 2 * TIMEOUT_S, {}),
        (2 * TIMEOUT_S, 0, {"input_timeout_s": inf}),
        (2 * TIMEOUT_S, 0, {"gossip": True}),
    ],
)
@simulated
async def test_a_consumer_waits_for_a_late_producer(node, start_s, open_s, settings):
    async def late_producer():
        await anyio.sleep(start_s)
        async with node("producer", **settings) as producer:
            await producer.ready(2)
            await anyio.sleep(open_s)
            await produce(producer)

    async with node("consumer", **settings) as consumer, anyio.create_task_group() as tasks:
        tasks.start_soon(late_producer)
        assert await consume(consumer) == ROWS


@pytest.mark.parametrize("settings", [{}, {"gossip": True, "input_timeout_s": TIMEOUT_S}])
@simulated
async def test_a_producer_that_never_starts_is_reported(node, settings):
    async with node("consumer", **settings) as consumer:
        with pytest.raises(PeerUnreachableError, match="unreachable for 30 s"):
            await consume(consumer)


@simulated
async def test_a_listed_peer_is_joining_until_the_reconnect_timeout(node):
    async with node("consumer") as consumer:
        await anyio.sleep(TIMEOUT_S - 2)
        assert consumer.members()["producer"].state is MemberState.JOINING
        await anyio.sleep(4)
        assert consumer.members()["producer"].state is MemberState.DEAD


@pytest.mark.parametrize("retries", [False, True])
@simulated
async def test_a_loss_after_the_close_is_raised_unless_a_later_epoch_replaces_it(node, retries):
    with nullcontext() if retries else pytest.raises(PeerUnreachableError):
        async with node("producer") as producer:
            await produce(producer)
            await anyio.sleep(2 * TIMEOUT_S)
            if retries:
                async with node("consumer") as consumer:
                    await produce(producer, epoch=1)
                    assert await consume(consumer, epoch=1) == ROWS


@simulated
async def test_a_consumer_that_stops_early_does_not_fail_a_closed_producer(node):
    async with node("producer") as producer, node("consumer") as consumer:
        await produce(producer)
        async with consumer.exchange("rows", TO_CONSUMER, inputs=["producer"]) as exchange:
            await anext(exchange)
        await producer.sender.flush()


@simulated
async def test_a_second_run_of_a_producer_is_refused_by_a_closed_consumer(node):
    async with node("consumer") as consumer:
        async with node("producer") as producer:
            await produce(producer)
        assert await consume(consumer) == ROWS
        async with node("producer") as producer:
            await produce(producer)
            with pytest.raises(ChannelClosedError, match="has ended on that node"):
                await producer.sender.flush()


@pytest.mark.parametrize("has_iterated", [False, True])
@simulated
async def test_a_second_run_of_a_producer_fails_an_open_consumer(node, has_iterated):
    to_both = BroadcastPartitioner(["consumer", "other"])

    async def run_producer():
        async with node("producer") as producer:
            await produce(producer, to_both)

    async def run_consumer():
        async with consumer.exchange("rows", to_both, inputs=["producer"]) as exchange:
            await run_producer()
            if has_iterated:
                assert await rows_in(exchange) == ROWS
            await run_producer()
            if not has_iterated:
                await rows_in(exchange)
                pytest.fail("the iteration ended without an error")

    async with node("consumer") as consumer, node("other"):
        with pytest.raises(PeerRestartedError, match="the rows of another run"):
            await run_consumer()


# -- nodes that disagree --------------------------------------------------------------------------

TO_OTHER = SinglePartitioner("other")
BOTH = "producer", "consumer"


@pytest.mark.parametrize(
    ("partitioner", "inputs", "iterates", "message"),
    [
        (TO_OTHER, BOTH, True, "which only sends"),
        (TO_OTHER, BOTH, False, "which only sends"),
        (SinglePartitioner("producer"), None, False, "which only sends"),
        (TO_CONSUMER, [], True, "not among the inputs"),
    ],
)
@simulated
async def test_rows_without_a_consumer_fail_their_receiver(
    node, partitioner, inputs, iterates, message
):
    async with node("consumer") as consumer, node("other"):
        async with node("producer") as producer:
            await produce(producer)
        exchange = consumer.exchange("rows", partitioner, inputs=inputs)
        with pytest.raises(ConfigError, match=f"peer producer sends on 'rows' .*{message}"):
            await (rows_in(exchange) if iterates else exchange.aclose())
        await exchange.aclose()


@simulated
async def test_the_error_names_the_difference_between_keyed_partitioners(node):
    async with node("consumer") as consumer:
        async with node("producer") as producer:
            await produce(producer, HashPartitioner([0], ["consumer"]), BOTH)
        exchange = consumer.exchange("rows", HashPartitioner([0], ["producer"]), inputs=BOTH)
        with pytest.raises(PartitionerMismatchError, match="differ in nodes"):
            await exchange.aclose()


@simulated
async def test_local_rows_of_a_node_that_is_not_its_own_input_fail_it(node):
    async with node("consumer") as consumer:
        with pytest.raises(ConfigError, match="peer consumer sends on 'rows'"):
            await produce(consumer, inputs=[])


@simulated
async def test_rows_in_flight_to_a_node_that_only_sends_fail_their_sender(node):
    async with node("other"), node("consumer") as consumer, node("producer") as producer:
        async with consumer.exchange("rows", TO_OTHER, inputs=BOTH) as closing:
            await closing.end()
            async with producer.exchange("rows", TO_CONSUMER, inputs=BOTH) as exchange:
                await producer.sender.flush()
                await exchange.send(numbered(0, 1))
                await exchange.end()
                await closing.aclose()
        with pytest.raises(ChannelClosedError, match="has this node among its inputs"):
            await producer.sender.flush()


@pytest.mark.parametrize("rows", [0, 1])
@simulated
async def test_a_destination_that_ends_without_this_input_is_an_error_only_with_rows(node, rows):
    to_both = BroadcastPartitioner(BOTH)
    async with node("consumer") as consumer, node("producer") as producer:
        async with producer.exchange("rows", to_both, inputs=["producer"]) as exchange:
            await exchange.end()
            assert await rows_in(exchange) == []
        await producer.sender.flush()
        async with consumer.exchange("rows", to_both) as exchange:
            await exchange.send(numbered(0, rows))
            await exchange.end()
            assert await rows_in(exchange) == ROWS[:rows]
        with pytest.raises(ChannelClosedError) if rows else nullcontext():
            await consumer.sender.flush()
