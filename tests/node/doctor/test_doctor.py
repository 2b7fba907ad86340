"""The doctor on real clusters: it reports success only for a healthy one."""

import secrets
from contextlib import asynccontextmanager

import anyio
import pytest

from laminar.cluster.etcd import EtcdKv
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.config import EtcdConfig, ShuffleConfig
from laminar.errors import StreamBrokenError
from laminar.net.tcp import TcpNetwork
from laminar.net.udp import UdpNetwork
from laminar.node.config import NodeConfig
from laminar.node.doctor.diagnosis import Level, diagnose
from laminar.node.doctor.doctor import Doctor
from laminar.node.node import Node
from laminar.testing.certificates import Authority
from tests.etcd_server import EtcdServer, missing
from tests.node.clusters import cluster, config_of
from tests.wiring import eventually, free_addr, limited

KEY, OTHER = bytes(32), bytes(range(32))


async def examine(*seeds, expect=None, network=None, **settings):
    """The last verdict, and those that are wrong, by what they are about."""
    config = config_of("doctor", *seeds, **settings)
    doctor = Doctor(config, timeout_s=1.5, datagram_network=network)
    verdicts = diagnose(await doctor.examine(), expect)
    wrong = [(it.about, it.text) for it in verdicts if it.level is Level.WRONG]
    return verdicts[-1], wrong


class Switch(UdpNetwork):
    """Loopback UDP that can be partitioned into segments."""

    def __init__(self, others=None):
        """``others``: the segment of unassigned addresses; the default is in all."""
        self.segments, self.others = {}, others
        self.streams = []
        """With the address of both ends' listeners."""

    def separates(self, *addrs):
        """Whether a partition separates ``addrs``."""
        return len({self.segments.get(addr, self.others) for addr in addrs} - {None}) > 1

    async def bind(self, addr):
        sock = await super().bind(addr)
        send = sock.send_nowait  # which the backup thread uses, too

        def send_within(addr, datagram):
            if not self.separates(sock.local_addr, addr):
                send(addr, datagram)

        sock.send_nowait = send_within
        return sock

    def cut(self, *segments):
        for number, nodes in enumerate(segments):
            self.segments |= {node.local_addr: number for node in nodes}
        for stream, *ends in self.streams:
            if self.separates(*ends):
                stream.close()


class SwitchedTcp(TcpNetwork):
    """The TCP of one node, which goes through the same switch."""

    def __init__(self, switch):
        self.switch = switch

    async def listen(self, addr):
        listener = await super().listen(addr)
        self.addr = listener.local_addr
        return listener

    async def connect(self, addr):
        if self.switch.separates(self.addr, addr):
            raise StreamBrokenError(f"cannot connect to {addr}: there is no way")
        stream = await super().connect(addr)
        self.switch.streams.append((stream, self.addr, addr))
        self.switch.cut()  # a partition may have begun meanwhile
        return stream


@asynccontextmanager
async def five_nodes():
    """Nodes ``a`` to ``e``, their switch, and an event to stop each."""
    switch, nodes, ends = Switch(), {}, {}

    async def run_node(name, *, task_status):
        seeds = [nodes["a"].local_addr] if nodes else []
        async with Node(
            config_of(name, *seeds), network=SwitchedTcp(switch), datagram_network=switch
        ) as node:
            nodes[name], ends[name] = node, anyio.Event()
            task_status.started()
            await ends[name].wait()

    async with anyio.create_task_group() as tasks:
        for name in "abcde":
            await tasks.start(run_node, name)
        for node in nodes.values():
            await node.ready(5)
        yield nodes, switch, ends
        for end in ends.values():
            end.set()


async def wait_for_states(nodes, **states):
    """Wait until each of ``nodes`` sees the given member states."""
    for node in nodes:
        await eventually(
            lambda node=node: (
                states.items()
                <= {name: member.state.value for name, member in node.members().items()}.items()
            )
        )


@limited
async def test_success_requires_an_expected_membership():
    async with cluster(*"abcde") as nodes:
        last, wrong = await examine(nodes[2].local_addr, expect=5)
        assert (last.level, wrong) == (Level.OK, [])
        last, wrong = await examine(nodes[2].local_addr)
        assert (last.level, wrong) == (Level.NOTE, [])
        assert last.text == "5 answered: a, b, c, d, e. The expected membership is unknown"


@pytest.mark.slow
@limited
async def test_dead_nodes_are_reported():
    async with five_nodes() as (nodes, switch, ends):
        a, b, c, d, e = nodes.values()
        addrs = d.local_addr, e.local_addr
        switch.cut([a, b, c], [d], [e])  # so that their leave is not announced
        ends["d"].set()
        ends["e"].set()
        await wait_for_states([a, b, c], d="dead", e="dead")
        _, wrong = await examine(b.local_addr)
        assert [about for about, _ in wrong] == ["node d", "node e", "views"]
        for (_, text), addr in zip(wrong, addrs, strict=False):
            assert text.startswith(f"cannot connect to {addr}")
        assert wrong[2][1].startswith("a, b, c see a, b, c alive; d (since 20")


@limited
async def test_partition_is_reported_from_either_side():
    async with five_nodes() as (nodes, switch, _):
        a, b, c, d, e = nodes.values()
        switch.cut([a, b, c], [d, e])
        await wait_for_states([a, b, c], d="dead", e="dead")
        await wait_for_states([d, e], a="dead", b="dead", c="dead")
        for seed in (a, e):
            last, wrong = await examine(seed.local_addr, expect=5)
            assert last.level is Level.OK  # all nodes run, which is not enough
            (_, one), (_, other) = wrong
            assert one.startswith("a, b, c see a, b, c alive; d (since 20")
            assert other.startswith("d, e see d, e alive; a (since 20")


@limited
async def test_split_into_two_clusters_is_reported():
    async with cluster("a", "b", "c") as (a, _, _), cluster("d", "e") as (d, _):
        _, wrong = await examine(a.local_addr, d.local_addr, expect=5)
        assert wrong == [("views", "a, b, c see a, b, c alive"), ("views", "d, e see d, e alive")]
        _, wrong = await examine(d.local_addr, expect=5)
        assert wrong == [("members", "2 answered: d, e; expected: 5")]


@limited
async def test_unreachable_seeds_are_reported():
    addr = free_addr()
    _, wrong = await examine(addr, "nobody.invalid:7946")
    assert [about for about, _ in wrong] == [f"seed {addr}", "seed nobody.invalid:7946", "members"]
    assert "cannot connect" in wrong[0][1]
    assert "cannot resolve" in wrong[1][1]


@limited
@pytest.mark.parametrize(
    ("keys", "message"),
    [((OTHER,), "has no matching key"), ((), "this node encrypts")],
)
async def test_key_mismatch_is_reported(keys, message):
    async with cluster("a", shuffle=ShuffleConfig(keys=(KEY,))) as (a,):
        _, wrong = await examine(a.local_addr, shuffle=ShuffleConfig(keys=keys))
        assert [about for about, _ in wrong] == [f"seed {a.local_addr}", "members"]
        assert message in wrong[0][1]
        last, wrong = await examine(a.local_addr, shuffle=ShuffleConfig(keys=(KEY,)), expect=1)
        assert (last.level, wrong) == (Level.OK, [])


@pytest.mark.slow
@limited
async def test_blocked_udp_is_reported():
    async with cluster("a") as (a,):
        switch = Switch(others=1)
        switch.cut([a])
        _, wrong = await examine(a.local_addr, network=switch)
        assert wrong == [("node a", f"{a.local_addr}: responds over TCP, but not over UDP")]


@limited
async def test_doctor_does_not_become_a_member():
    """Not even an isolated node, and not if the doctor uses a node's id."""
    async with Node(config_of("a", free_addr())) as a:
        _, wrong = await examine(a.local_addr)
        assert wrong == [("views", "a sees a joining")]
        assert await Doctor(a.config, timeout_s=0.4).examine()
        assert (a.members().keys(), a.statistics().receiver.peers) == ({"a"}, {})


@limited
async def test_doctor_needs_its_own_certificate(tmp_path):
    authority = Authority(tmp_path)
    tls = {node: ShuffleConfig(tls=authority.certify(node)) for node in ("a", "doctor")}
    async with Node(config_of("a", shuffle=tls["a"])) as a:
        last, wrong = await examine(a.local_addr, shuffle=tls["doctor"], expect=1)
        assert (last.level, wrong) == (Level.OK, [])
        _, wrong = await examine(a.local_addr, shuffle=tls["a"])
        assert "the certificate of doctor lacks" in wrong[0][1]


@limited
async def test_static_peers_are_examined():
    a, b, c = free_addr(), free_addr(), free_addr()
    async with (
        Node(NodeConfig("a", a, peers={"b": b})) as one,
        Node(NodeConfig("b", b, peers={"a": a})) as other,
    ):
        for node in (one, other):
            await node.ready(2)
        _, wrong = await examine(peers={"a": a, "b": b}, expect=2)
        assert wrong == []
        _, wrong = await examine(peers={"a": a, "b": b, "c": c})
        assert [about for about, _ in wrong] == ["node c"]
        _, wrong = await examine(peers={"a": a, "c": b})
        assert wrong == [("node c", f"{b}: the node at this address is b")]


# -- etcd -----------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    server = EtcdServer(tmp_path_factory.mktemp("etcd"))
    yield server
    server.kill()


@missing
@limited
async def test_nodes_registered_in_etcd_are_examined(etcd):
    config = EtcdConfig((etcd.endpoint,), prefix=f"/{secrets.token_hex(4)}")
    async with Node(NodeConfig("a", etcd=config)), EtcdKv("b", config) as b:
        last, wrong = await examine(etcd=config, expect=frozenset("a"))
        assert (last.level, wrong) == (Level.OK, [])
        addr = free_addr()
        await b.write(SHUFFLE_ADDR_KEY, addr)
        _, wrong = await examine(etcd=config)
        assert wrong[0][0] == "node b"
        assert "cannot connect" in wrong[0][1]


@limited
async def test_unreachable_etcd_is_reported():
    endpoint = f"http://{free_addr()}"
    _, wrong = await examine(etcd=EtcdConfig((endpoint,), request_timeout_s=0.3))
    assert [about for about, _ in wrong] == ["etcd", "members"]
    assert endpoint in wrong[0][1]
