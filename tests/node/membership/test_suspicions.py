"""How soon an exchange learns that an input has died before it opened the exchange."""

import time
from math import inf

import anyio
import pytest

from laminar import MemberState, Node, NodeConfig, ShuffleConfig, SinglePartitioner
from laminar.errors import PeerLostError, PeerRestartedError
from laminar.testing.simulation import simulate
from tests.node.test_virtual_time import Hosts

CONFIG = ShuffleConfig(input_timeout_s=inf)
"""So that only the membership reports the input."""
CONSUMER, PRODUCER = "127.0.0.1", "127.0.0.2"
DETECTION_S = 7


def node_at(hosts, name, host):
    config = NodeConfig(name, f"{host}:1", seeds=(f"{CONSUMER}:1",), shuffle=CONFIG)
    return Node(config, network=hosts.streams.host(host), datagram_network=hosts.datagrams)


def isolate(hosts):
    hosts.streams.cut(CONSUMER, PRODUCER)
    hosts.datagrams.weather.cut([f"{PRODUCER}:1"], [f"{CONSUMER}:1"])


def heal(hosts):
    hosts.streams.heal(CONSUMER, PRODUCER)
    hosts.datagrams.weather.heal()


async def run_producer(hosts, name, ending):
    """Run a node for a second. In a crash, its leave does not get out."""
    with anyio.CancelScope() as scope:
        async with node_at(hosts, name, PRODUCER):
            await anyio.sleep(1)
            if ending != "leave":
                isolate(hosts)
                hosts.streams.host(PRODUCER).crash()
                scope.cancel()
    if ending == "restart":
        await anyio.sleep(DETECTION_S)
    if ending != "host fails":
        heal(hosts)
    if ending == "restart":
        async with node_at(hosts, name, PRODUCER):
            await anyio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a", "z"], ids=["dials", "is dialled"])
@pytest.mark.parametrize(
    ("ending", "error", "earliest_s", "latest_s"),
    [
        ("leave", PeerLostError, 1, 1.1),
        ("crash", PeerLostError, 1, 1 + DETECTION_S),
        ("restart", PeerRestartedError, 1 + DETECTION_S, 4 + DETECTION_S),
        ("host fails", PeerLostError, 31, 35 + DETECTION_S),
    ],
)
def test_a_death_is_reported_at_once_only_with_proof(
    monkeypatch, name, ending, error, earliest_s, latest_s
):
    began_ns = time.time_ns()
    monkeypatch.setattr(time, "time_ns", lambda: began_ns + round(anyio.current_time() * 1e9))

    async def scenario(simulation):
        hosts = Hosts(simulation)
        async with node_at(hosts, "m", CONSUMER) as consumer, anyio.create_task_group() as tasks:
            tasks.start_soon(run_producer, hosts, name, ending)
            async with consumer.exchange("x", SinglePartitioner("m"), inputs=[name]) as exchange:
                with pytest.raises(error, match="according to other nodes"):
                    await anext(exchange)
            assert earliest_s <= anyio.current_time() <= latest_s
            tasks.cancel_scope.cancel()

    simulate(0, scenario)


def test_an_exchange_that_opens_after_the_death_waits_for_the_successor():
    async def scenario(simulation):
        hosts = Hosts(simulation)
        async with node_at(hosts, "m", CONSUMER) as consumer:
            await run_producer(hosts, "a", "host fails")
            await anyio.sleep(DETECTION_S)
            assert consumer.members()["a"].state is MemberState.DEAD
            async with consumer.exchange("x", SinglePartitioner("m"), inputs=["a"]) as exchange:
                with anyio.move_on_after(45) as waiting:
                    await anext(exchange)
            assert waiting.cancelled_caught

    simulate(0, scenario)
