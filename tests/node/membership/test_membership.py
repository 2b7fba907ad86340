"""The membership contract, for every discovery method.

In virtual time with the default settings; etcd needs real time, so it runs with short intervals.
"""

import random
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import anyio
import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.config import EtcdConfig, GossipConfig
from laminar.net.tcp import TcpNetwork
from laminar.net.udp import UdpNetwork
from laminar.testing.datagram_network import SimulatedDatagrams
from laminar.testing.datagrams import DatagramWeather
from laminar.testing.simulation import simulate
from tests import etcd_server
from tests.node.crashable_cluster import Cluster
from tests.wiring import free_addr

JOINING, ALIVE, SUSPECT, LEFT, DEAD = MemberState
NODES = "abc"
ETCD_LIMIT_S = 30


@asynccontextmanager
async def recorded(node):
    """The member events of ``node`` about ``b``, as they arrive."""
    events = []

    async def record(watch):
        async with watch as members:
            async for member in members:
                if member.node == "b":
                    events.append(member)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(record, node.watch_members())
        yield events
        tasks.cancel_scope.cancel()


async def until(condition, cluster):
    while not condition():  # noqa: ASYNC110 - forgetting a member emits no event
        await anyio.sleep(cluster.gossip.interval_s / 10)


def has_incarnation(node, incarnation):
    """Whether ``node`` sees ``b`` in this incarnation, not the previous one."""
    return node.members()["b"].incarnation == incarnation


async def members_are_alive_only_after_starting(cluster):
    async with cluster.run_node("a") as a:
        with anyio.move_on_after(20 * cluster.gossip.interval_s) as waiting:
            await a.ready(3)
        assert waiting.cancelled_caught
        assert set(a.alive()) <= {"a"}
        async with cluster.run_node("b") as b, cluster.run_node("c") as c:
            for node in (a, b, c):
                assert await node.ready(3) == ["a", "b", "c"]


async def leave_and_crash_are_distinguished(cluster):
    """All observers see one incarnation per run; a departed node is forgotten later."""
    ends, incarnations = [DEAD, LEFT, DEAD, LEFT], []
    async with cluster.run_node("a") as a, cluster.run_node("c") as c, recorded(a) as events:
        for end in ends:
            async with cluster.run_node("b", crashes=end is DEAD) as b:
                incarnations.append(b.members()["b"].incarnation)
                for node in (a, b, c):
                    assert await node.ready(3) == ["a", "b", "c"]
                    await until(partial(has_incarnation, node, incarnations[-1]), cluster)
            await until(lambda: events[-1].state.gone, cluster)
            assert await a.ready(2) == ["a", "c"]
        assert [member.state for member in events if member.state.gone] == ends
        observed = [member.incarnation for member in events if member.state is ALIVE]
        assert list(dict.fromkeys(observed)) == incarnations == sorted(set(incarnations))
        await until(lambda: "b" not in a.members(), cluster)


async def immediate_restart_is_one_new_incarnation(cluster):
    """The restart precedes failure detection."""
    async with cluster.run_node("a") as a, recorded(a) as events, AsyncExitStack() as crashed:
        incarnations = []
        for _ in range(3):
            b = await crashed.enter_async_context(cluster.run_node("b", crashes=True))
            incarnations.append(b.members()["b"].incarnation)
            await until(lambda: events and events[-1].incarnation == incarnations[-1], cluster)
            await a.ready(2)
            b.kill_switch.kill()
        observed = [member.incarnation for member in events if member.state is ALIVE]
        assert list(dict.fromkeys(observed)) == incarnations == sorted(set(incarnations))


CONTRACT = [
    members_are_alive_only_after_starting,
    leave_and_crash_are_distinguished,
    immediate_restart_is_one_new_incarnation,
]
contract = pytest.mark.parametrize("check", CONTRACT, ids=lambda check: check.__name__)


@pytest.mark.slow
@contract
@pytest.mark.parametrize("discovery", ["gossip", "peers", "kv"])
def test_membership(discovery, check):
    async def scenario(simulation):
        datagrams = SimulatedDatagrams(DatagramWeather(random.Random(simulation.seed)))
        cluster = Cluster(
            discovery,
            {node: f"{node}:7946" for node in NODES},
            lambda node: (simulation.network.host(node), datagrams),
            GossipConfig(forget_s=30.0),
        )
        await check(cluster)

    simulate(1, scenario)


@pytest.mark.parametrize(("busy", "joiner"), ["ab", "ba"])
def test_new_node_does_not_declare_a_busy_node_dead(busy, joiner):
    """Nor a dead node for busy. Neither was ever connected to the new node."""

    async def scenario(simulation):
        cluster = Cluster(
            "kv",
            {node: f"{node}:7946" for node in NODES},
            lambda node: (simulation.network.host(node), None),
            GossipConfig(),
        )
        async with cluster.run_node(busy):
            simulation.network.host(busy).pause()
            async with cluster.run_node("c", crashes=True):
                pass  # its address stays in the KV
            async with cluster.run_node(joiner) as node:
                await anyio.sleep(60)
                states = {name: member.state for name, member in node.members().items()}
                assert states == {busy: JOINING, joiner: ALIVE, "c": DEAD}
                simulation.network.host(busy).resume()
                assert await node.ready(2) == ["a", "b"]

    simulate(1, scenario)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = etcd_server.EtcdServer(tmp_path_factory.mktemp("etcd"))
    yield server
    server.kill()


@etcd_server.missing
@contract
@pytest.mark.slow
def test_membership_with_etcd(server, check):
    cluster = Cluster(
        "etcd",
        {node: free_addr() for node in NODES},
        lambda node: (TcpNetwork(), UdpNetwork()),
        GossipConfig(interval_s=0.1, forget_s=1.0),
        EtcdConfig((server.endpoint,), prefix=f"/{check.__name__}"),
    )

    async def within_limit():
        with anyio.fail_after(ETCD_LIMIT_S):
            await check(cluster)

    anyio.run(within_limit)
