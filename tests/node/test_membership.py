"""The contract of membership, in every way in which nodes find each other.

In virtual time with the settings that nodes come with; with etcd, which has none, in a hurry.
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
from tests.node.lives import Cluster
from tests.wiring import free_addr

JOINING, ALIVE, SUSPECT, LEFT, DEAD = MemberState
NODES = "abc"
ETCD_LIMIT_S = 30


@asynccontextmanager
async def recorded(node):
    """All that ``node`` tells of ``b``, as it comes."""
    told = []

    async def record(watch):
        async with watch as members:
            async for member in members:
                if member.node == "b":
                    told.append(member)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(record, node.watch_members())
        yield told
        tasks.cancel_scope.cancel()


async def until(condition, cluster):
    while not condition():  # noqa: ASYNC110 - nothing tells that a member was forgotten
        await anyio.sleep(cluster.gossip.interval_s / 10)


def is_in_life(node, incarnation):
    """Whether ``node`` has ``b`` in that life, and not still in the one before."""
    return node.members()["b"].incarnation == incarnation


async def nobody_is_alive_before_it_is_up(cluster):
    async with cluster.life("a") as a:
        with anyio.move_on_after(20 * cluster.gossip.interval_s) as waiting:
            await a.ready(3)
        assert waiting.cancelled_caught
        assert set(a.alive()) <= {"a"}
        async with cluster.life("b") as b, cluster.life("c") as c:
            for node in (a, b, c):
                assert await node.ready(3) == ["a", "b", "c"]


async def who_leaves_has_left_and_who_crashes_is_dead(cluster):
    """Each life has one incarnation, whoever looks; who left is forgotten after a time."""
    ends, lives = [DEAD, LEFT, DEAD, LEFT], []
    async with cluster.life("a") as a, cluster.life("c") as c, recorded(a) as told:
        for end in ends:
            async with cluster.life("b", crashes=end is DEAD) as b:
                lives.append(b.members()["b"].incarnation)
                for node in (a, b, c):
                    assert await node.ready(3) == ["a", "b", "c"]
                    await until(partial(is_in_life, node, lives[-1]), cluster)
            await until(lambda: told[-1].state.gone, cluster)
            assert await a.ready(2) == ["a", "c"]
        assert [member.state for member in told if member.state.gone] == ends
        met = [member.incarnation for member in told if member.state is ALIVE]
        assert list(dict.fromkeys(met)) == lives == sorted(set(lives))
        await until(lambda: "b" not in a.members(), cluster)


async def who_comes_back_at_once_has_restarted_once(cluster):
    """Before anybody has missed it."""
    async with cluster.life("a") as a, recorded(a) as told, AsyncExitStack() as crashed:
        lives = []
        for _ in range(3):
            b = await crashed.enter_async_context(cluster.life("b", crashes=True))
            lives.append(b.members()["b"].incarnation)
            await until(lambda: told and told[-1].incarnation == lives[-1], cluster)
            await a.ready(2)
            b.plug.pull()
        met = [member.incarnation for member in told if member.state is ALIVE]
        assert list(dict.fromkeys(met)) == lives == sorted(set(lives))


CONTRACT = [
    nobody_is_alive_before_it_is_up,
    who_leaves_has_left_and_who_crashes_is_dead,
    who_comes_back_at_once_has_restarted_once,
]
contract = pytest.mark.parametrize("check", CONTRACT, ids=lambda check: check.__name__)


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


@pytest.mark.parametrize(("busy", "newcomer"), ["ab", "ba"])
def test_a_newcomer_does_not_take_a_busy_node_for_dead(busy, newcomer):
    """Nor one that is gone for busy. Neither has ever been connected with it."""

    async def scenario(simulation):
        cluster = Cluster(
            "kv",
            {node: f"{node}:7946" for node in NODES},
            lambda node: (simulation.network.host(node), None),
            GossipConfig(),
        )
        async with cluster.life(busy):
            simulation.network.host(busy).pause()
            async with cluster.life("c", crashes=True):
                pass  # its address stays in the KV
            async with cluster.life(newcomer) as node:
                await anyio.sleep(60)
                states = {name: member.state for name, member in node.members().items()}
                assert states == {busy: JOINING, newcomer: ALIVE, "c": DEAD}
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
