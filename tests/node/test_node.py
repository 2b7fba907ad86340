"""Whole nodes: over loopback."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012

import socket
from dataclasses import replace
from itertools import permutations

import anyio
import pytest

from laminar.cluster.gossip.agent import GossipAgent
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.cluster.memory import InMemoryKv
from laminar.config import GossipConfig, ShuffleConfig
from laminar.errors import (
    ClosedError,
    ConfigError,
    NodeIdTakenError,
    PeerLostError,
    StreamBrokenError,
)
from laminar.net.address import parse_addr
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.shuffle.peer_events import PeerState
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.wire.messages import Data
from tests.node.clusters import cluster, config_of
from tests.wiring import TEST_LIMIT_S, Proxy, eventually, free_addr, limited, numbered, rows_of

KEY = bytes(range(32))


@limited
async def test_one_seed_is_enough_to_send_to_all():
    async with cluster("a", "b", "c") as nodes:
        ids = {node.id for node in nodes}
        for node in nodes:
            assert set(node.alive()) == ids
            for other in ids - {node.id}:
                await node.sender.send_to(other, Data(numbered(0, 3)))
        for node in nodes:
            others = ids - {node.id}
            assert {(await node.receiver.recv())[0] for _ in others} == others


@limited
async def test_data_and_gossip_share_an_address():
    async with cluster("a", "b") as (a, b):
        assert a.members()["b"].addr == b.local_addr
        assert await a.kv.read_from("b", SHUFFLE_ADDR_KEY) == b.local_addr


@limited
async def test_a_port_that_is_taken_for_data_is_not_chosen():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        addr = f"127.0.0.1:{taken.getsockname()[1]}"
        node = Node(config_of("a", listen=addr))
        with pytest.raises(StreamBrokenError, match=r"cannot (listen|bind)"):
            async with node:
                pass
    async with Node(config_of("a", listen=addr)) as node:  # nothing of the first one is left
        assert node.local_addr == addr


@limited
async def test_exchange_delivers_all_rows():
    async with cluster("a", "b") as nodes:
        partitioner = HashPartitioner(["row"], ["a", "b"])
        exchanges = [node.exchange("rows", partitioner) for node in nodes]
        got = []

        async def consume(exchange):
            async for _, message in exchange:
                if isinstance(message, Data):
                    got.extend(rows_of(message.batch))

        async with anyio.create_task_group() as tasks:
            for exchange in exchanges:
                tasks.start_soon(consume, exchange)
            for first, exchange in zip((0, 500), exchanges, strict=True):
                await exchange.send(numbered(first, 500))
                await exchange.end()
        assert sorted(got) == list(range(1000))


@limited
async def test_key_protects_data_and_gossip():
    secured = ShuffleConfig(keys=(KEY,))
    async with cluster("a", "b", shuffle=secured) as (a, b):
        await a.sender.send_to("b", Data(numbered(0, 1)))
        assert (await b.receiver.recv())[0] == "a"
        async with Node(config_of("c", a.local_addr)) as keyless:
            await eventually(lambda: a.statistics().discovery.seal.refused.get("key", 0) > 2)
            assert keyless.alive() == []
        assert "c" not in a.members()


@limited
async def test_wildcard_listen_requires_a_key():
    open_to_all = config_of("a", listen="0.0.0.0:0", advertise="127.0.0.1:1")
    with pytest.raises(ConfigError, match=r"keys_file or shuffle\.keys"):
        async with Node(open_to_all):
            pass
    async with Node(replace(open_to_all, shuffle=ShuffleConfig(keys=(KEY,)))):
        pass


@limited
async def test_leave_is_announced():
    async with cluster("a") as (a,), a.watch_members() as members:
        async with Node(config_of("b", a.local_addr)) as b:
            await b.ready(2)
            await a.ready(2)
        while (member := await anext(members)).state is not MemberState.LEFT:
            assert member.state is not MemberState.DEAD
        assert member.node == "b"
        assert await a.kv.read_from("b", SHUFFLE_ADDR_KEY) is None


@limited
async def test_leaving_with_unread_rows_causes_no_suspicion():
    async with cluster("a") as (a,):
        async with Node(config_of("b", a.local_addr)) as b:
            await a.ready(2)
            await a.sender.send_to("b", Data(numbered(0, 1)))
            await eventually(lambda: b.statistics().receiver.peers)
        assert (await a.sender.wait_dead("b")).state is PeerState.LOST
        await eventually(lambda: a.members()["b"].state is MemberState.LEFT)
        assert a.statistics().discovery.gossip.suspicions == 0
        with pytest.raises(PeerLostError, match="the receiver is done"):
            await a.sender.flush()


@limited
async def test_senders_follow_a_node_to_another_address():
    async with cluster("a") as (a,):
        async with Node(config_of("b", a.local_addr)) as b:
            await a.ready(2)
            await a.sender.send_to("b", Data(numbered(0, 1)))
            await b.receiver.recv()
            first = b.local_addr
        async with Node(config_of("b", a.local_addr)) as b:
            await a.ready(2)
            assert b.local_addr != first
            await a.sender.send_to("b", Data(numbered(1, 1)))
            _, message = await b.receiver.recv()
            assert rows_of(message.batch) == [1]


@limited
async def test_sender_drops_the_connection_to_a_peers_old_address():
    """The old connection looks alive: the sender would wait for the keepalive timeout."""
    long_timeout = ShuffleConfig(keepalive_timeout_s=10 * TEST_LIMIT_S)
    kv = InMemoryKv("a")
    async with (
        Node(NodeConfig("a", shuffle=long_timeout), kv=kv) as a,
        ShuffleReceiver.bind("b") as before,
        Proxy(before.local_addr).running() as proxy,
    ):
        await kv.for_node("b").write(SHUFFLE_ADDR_KEY, proxy.addr)
        await a.sender.send_to("b", Data(numbered(0, 1)))
        await before.recv()
        await kv.for_node("b").write(SHUFFLE_ADDR_KEY, proxy.addr)
        await a.sender.flush()
        assert a.sender.statistics().peers["b"].connections == 1
        proxy.swallowing = True
        async with ShuffleReceiver.bind("b", kv=kv.for_node("b")) as again:
            event = await a.sender.wait_dead("b")
            assert (event.state, event.deaths) == (PeerState.CONNECTED, 1)
            assert "peer b restarted" in event.reason
            await a.sender.send_to("b", Data(numbered(1, 1)))
            assert rows_of((await again.recv())[1].batch) == [1]


@limited
async def test_nodes_talk_over_the_bus_as_soon_as_they_know_each_other():
    async with cluster("a", "b") as nodes:
        for one, other in permutations(nodes):
            await one.bus.wait_connected(other.id)
            received = other.bus.subscribe("questions")
            one.bus.try_send(other.id, "questions", b"well?")
            assert await anext(received) == (one.id, b"well?")


@pytest.mark.slow
@limited
async def test_later_node_wins_a_duplicate_id():
    async with cluster("a") as (a,):
        ended = anyio.Event()

        async def earlier():
            b = Node(config_of("b", a.local_addr))
            with pytest.raises(NodeIdTakenError, match="another live node has the id 'b'"):
                async with b:
                    await eventually(lambda: b.statistics().discovery.gossip.rounds > 30)
                    settled.set()
                    await anyio.sleep_forever()
            assert isinstance(b.error, NodeIdTakenError)
            ended.set()

        settled = anyio.Event()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(earlier)
            await settled.wait()
            async with Node(config_of("b", a.local_addr)) as later:
                await ended.wait()
                await later.ready(2)
                assert later.error is None


@limited
async def test_later_node_wins_a_duplicate_id_without_gossip():
    kvs = InMemoryKv.cluster(["a", "b"])

    async def earlier():
        with pytest.raises(NodeIdTakenError, match="'b' and started later, at 127"):
            async with Node(NodeConfig("b"), kv=kvs["b"]):
                await anyio.sleep_forever()
        ended.set()

    ended = anyio.Event()
    async with Node(NodeConfig("a"), kv=kvs["a"]) as a, anyio.create_task_group() as tasks:
        tasks.start_soon(earlier)
        await a.ready(2)
        async with Node(NodeConfig("b"), kv=kvs["b"]) as later:
            await ended.wait()
            assert await kvs["a"].read_from("b", SHUFFLE_ADDR_KEY) == later.local_addr
            incarnation = later.members()["b"].incarnation
            await eventually(lambda: a.members()["b"].incarnation == incarnation)
            assert await a.ready(2) == ["a", "b"]
            assert later.error is None


@limited
async def test_nodes_connect_through_static_peers():
    addrs = {name: free_addr() for name in "abc"}

    def fixed(name):
        others = {node: addr for node, addr in addrs.items() if node != name}
        return Node(NodeConfig(name, addrs[name], peers=others))

    async with fixed("a") as a, fixed("b") as b:
        assert await a.ready(2) == ["a", "b"]
        await a.sender.send_to("b", Data(numbered(0, 1)))
        assert (await b.receiver.recv())[0] == "a"
        assert a.statistics().discovery is None


@limited
async def test_nodes_connect_through_a_custom_kv():
    kvs = InMemoryKv.cluster(["a", "b"])
    async with (
        Node(NodeConfig("a"), kv=kvs["a"]) as a,
        Node(NodeConfig("b"), kv=kvs["b"]) as b,
    ):
        assert await a.ready(2) == ["a", "b"]
        await b.sender.send_to("a", Data(numbered(0, 1)))
        assert (await a.receiver.recv())[0] == "b"


@limited
async def test_data_traffic_counts_as_liveness_evidence():
    """``a`` gets no gossip from ``b``, but their data connection works."""
    async with cluster("a", "b") as (a, b):
        await a.sender.send_to("b", Data(numbered(0, 1)))
        await b.receiver.recv()
        a._agent.unreachable("b")
        assert a.members()["b"].state is MemberState.SUSPECT
        await a.sender.send_to("b", Data(numbered(0, 1)))
        await b.receiver.recv()
        a._agent._require_core().on_datagram = lambda *args: []
        await eventually(lambda: a.members()["b"].state is MemberState.ALIVE)


@limited
async def test_incarnation_increases_when_the_clock_goes_back(tmp_path, monkeypatch):
    state = str(tmp_path / "state")
    async with Node(config_of("a", state_file=state)) as node:
        first = node.members()["a"].incarnation
    monkeypatch.setattr("time.time_ns", lambda: 1_000_000_000)
    async with Node(config_of("a", state_file=state)) as node:
        assert node.members()["a"].incarnation > first


@limited
async def test_use_outside_the_block_is_refused():
    node = Node(config_of("a"))
    for use in (node.members, node.statistics, lambda: node.kv, lambda: node.local_addr):
        with pytest.raises(ClosedError):
            use()
    async with node:
        assert parse_addr(node.local_addr)
    with pytest.raises(ClosedError, match="only once"):
        async with node:
            pass


@limited
async def test_error_of_the_block_is_not_wrapped():
    with pytest.raises(ZeroDivisionError):
        async with Node(config_of("a")):
            raise ZeroDivisionError


@pytest.mark.parametrize("crashes", [False, True])
@limited
async def test_a_guest_is_not_listed_once_gone(crashes):
    config = GossipConfig(interval_s=0.03, leave_timeout_s=0.1)
    async with Node(NodeConfig("a", gossip=config)) as node, node.watch_members() as changes:
        guest = GossipAgent("g", "127.0.0.1:0", seeds=[node.local_addr], guest=True, config=config)
        async with guest:
            await guest.kv.write("known", "1")
            async with node.kv.watch("known") as events:
                await anext(events)
            if crashes:
                guest._announce_leave = anyio.lowlevel.checkpoint
        async for member in changes:
            if member.state.gone:
                break
        assert member.node == "g"
        await anyio.wait_all_tasks_blocked()
        await eventually(lambda: list(node.members()) == ["a"])
