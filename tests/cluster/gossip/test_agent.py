"""The driver: agents over real UDP."""

import random
import time
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import anyio.lowlevel
import pytest

from laminar.cluster.gossip.agent import GossipAgent
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.slot import ADDR_KEY
from laminar.config import GossipConfig
from laminar.errors import ClosedError, ConfigError, NodeIdTakenError, StreamBrokenError
from laminar.net.address import parse_addr
from laminar.net.udp import UdpNetwork
from laminar.security.keyring import Keyring
from tests.wiring import eventually, free_addr, limited

QUICK = GossipConfig(interval_s=0.01)
FAST_RESOLVE = GossipConfig(interval_s=0.01, resolve_interval_s=0.02, leave_timeout_s=0.01)
KEY = bytes(range(32))


@asynccontextmanager
async def agents(*names, **settings):
    """One seed, and the others know it."""
    async with AsyncExitStack() as stack:
        started = []
        for name in names:
            seeds = [started[0].local_addr] if started else []
            agent = GossipAgent(name, "127.0.0.1:0", seeds=seeds, config=QUICK, **settings)
            started.append(await stack.enter_async_context(agent))
        yield started


def alive(*cluster):
    """Whether all these agents see each other as alive."""
    names = {agent._node for agent in cluster}
    return all(
        {node for node, state in states(agent).items() if state is MemberState.ALIVE} >= names
        for agent in cluster
    )


def states(agent):
    return {node: member.state for node, member in agent.members().items()}


@limited
async def test_one_seed_is_enough():
    async with agents("a", "b", "c") as cluster:
        alive = dict.fromkeys("abc", MemberState.ALIVE)
        await eventually(lambda: all(states(agent) == alive for agent in cluster))
        addrs = {agent._node: agent.local_addr for agent in cluster}
        for agent in cluster:
            await eventually(
                lambda agent=agent: (
                    {name: member.addr for name, member in agent.members().items()} == addrs
                )
            )


@limited
@pytest.mark.parametrize(("is_open", "reason"), [(False, "key"), (True, "unsealed")])
async def test_node_without_the_key_cannot_join(is_open, reason):
    async with agents("a", "b", keyring=Keyring([KEY])) as (a, b):
        await eventually(lambda: states(b).get("a") is MemberState.ALIVE)
        keyless = GossipAgent(
            "c", "127.0.0.1:0", seeds=[a.local_addr], config=QUICK, allow_unauthenticated=is_open
        )
        async with keyless:
            await eventually(lambda: a.seal_statistics().refused.get(reason, 0) > 3)
            assert states(keyless) == {"c": MemberState.JOINING}
        assert "c" not in a.members()


@limited
async def test_leave_is_announced():
    async with agents("a") as (a,), a.watch_members() as members:
        async with GossipAgent("b", "127.0.0.1:0", seeds=[a.local_addr], config=QUICK) as b:
            await eventually(lambda: states(a).get("b") is MemberState.ALIVE and len(states(b)) > 1)
        while (member := await anext(members)).state is not MemberState.LEFT:
            assert member.state is not MemberState.SUSPECT
        assert member.node == "b"
        assert b.statistics().rounds < 100


@pytest.mark.slow
@limited
async def test_watch_starts_with_the_current_members():
    async with agents("a", "b") as (a, _):
        watch = a.watch_members()
        await eventually(lambda: states(a).get("b") is MemberState.ALIVE)
        async with watch as members:
            assert {(await anext(members)).node for _ in range(2)} == {"a", "b"}


@limited
async def test_cancelled_node_announces_its_leave():
    joined = anyio.Event()
    async with agents("a") as (a,), a.watch_members() as members:

        async def run_agent():
            async with GossipAgent("b", "127.0.0.1:0", seeds=[a.local_addr], config=QUICK) as b:
                await eventually(lambda: len(states(b)) > 1)
                joined.set()
                await anyio.sleep_forever()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(run_agent)
            await joined.wait()
            await eventually(lambda: states(a).get("b") is MemberState.ALIVE)
            tasks.cancel_scope.cancel()
        while (member := await anext(members)).state is not MemberState.LEFT:
            assert member.state is not MemberState.DEAD


class BlackholeNetwork:
    """A network that can drop all datagrams, as if the process was killed."""

    def __init__(self, network=None):
        self.dropping = False
        self._network = network or UdpNetwork()

    async def bind(self, addr):
        self._socket = await self._network.bind(addr)
        return self

    async def resolve(self, addr):
        return await self._network.resolve(addr)

    @property
    def local_addr(self):
        return self._socket.local_addr

    async def send_to(self, addr, datagram):
        if not self.dropping:
            await self._socket.send_to(addr, datagram)

    async def receive(self):
        while True:
            received = await self._socket.receive()
            if not self.dropping:
                return received

    def close(self):
        self._socket.close()


@pytest.mark.slow
@limited
async def test_node_suspended_for_days_accepts_newer_nodes(monkeypatch):
    """The monotonic clock stops in a suspended machine; the wall clock does not."""
    async with agents("a") as (a,):
        now = time.time_ns()
        monkeypatch.setattr("time.time_ns", lambda: now + 3 * 86_400 * 10**9)
        async with GossipAgent("b", "127.0.0.1:0", seeds=[a.local_addr], config=QUICK):
            await eventually(lambda: states(a).get("b") is MemberState.ALIVE)


@limited
async def test_silent_node_is_declared_dead_and_recovers():
    network = BlackholeNetwork()
    config = GossipConfig(interval_s=0.01, leave_timeout_s=0.01)
    async with agents("a", "b") as (a, b):
        blackholed = GossipAgent(
            "c", "127.0.0.1:0", seeds=[a.local_addr], config=config, network=network
        )
        async with blackholed:
            await eventually(lambda: states(b).get("c") is MemberState.ALIVE)
            network.dropping = True
            await eventually(lambda: states(a)["c"] is states(b)["c"] is MemberState.DEAD)
            network.dropping = False
            await eventually(lambda: states(a)["c"] is states(b)["c"] is MemberState.ALIVE)


@limited
async def test_direct_evidence_overrides_gossip():
    async with agents("a", "b") as (a, b):
        await eventually(lambda: states(a).get("b") is MemberState.ALIVE)
        a.unreachable("b")
        assert states(a)["b"] is MemberState.SUSPECT
        beats = a.statistics().rounds
        await eventually(lambda: a.statistics().rounds > beats + 20)
        assert states(a)["b"] is MemberState.SUSPECT
        a.reachable("b")
        assert states(a)["b"] is MemberState.ALIVE
        assert b.statistics().suspicions == 0


@limited
async def test_later_node_wins_a_duplicate_id():
    async with agents("a", "b") as (a, first):
        await eventually(lambda: states(a).get("b") is MemberState.ALIVE)
        await eventually(lambda: first.statistics().rounds > 25)
        async with GossipAgent("b", "127.0.0.1:0", seeds=[a.local_addr], config=QUICK) as second:
            error = await first.wait_stopped()
            assert isinstance(error, NodeIdTakenError)
            assert "another live node has the id 'b' and started later" in str(error)
            with pytest.raises(NodeIdTakenError) as caught:
                await first.kv.write("k", "1")
            assert caught.value is not error  # the handler of one may encounter the other
            await second.kv.write("k", "2")
            await eventually(lambda: a.members()["b"].addr == second.local_addr)
            assert second.error is None
            assert second.incarnation > first.incarnation


class FakeDns(UdpNetwork):
    """A network with a fake DNS: one seed name with scripted answers, and fixed hosts."""

    def __init__(self, *answers):
        self.answers = answers
        self.hosts = {}
        self.lookups = 0

    async def resolve(self, addr):
        if addr in self.hosts:
            return [self.hosts[addr]]
        assert addr == "seed.example:1"
        self.lookups += 1
        if not self.answers:
            raise StreamBrokenError("no such name")
        return list(self.answers)

    def agent(self, name, config=FAST_RESOLVE):
        seeds = ["seed.example:1"]
        return GossipAgent(name, "127.0.0.1:0", seeds=seeds, config=config, network=self)


@pytest.mark.slow
@limited
@pytest.mark.parametrize("known", [False, True], ids=["no_such_name", "no_listener"])
async def test_seeds_are_resolved_again_until_one_responds(known):
    network = FakeDns(*([free_addr()] if known else []))
    async with agents("a") as (a,), network.agent("b") as b:
        await eventually(lambda: network.lookups > 3 and b.statistics().rounds > 3)
        assert states(b) == {"b": MemberState.JOINING}
        assert (b.network_errors.get("resolve", 0) > 2) is not known
        network.answers = (a.local_addr,)
        await eventually(lambda: states(b).get("a") is states(b)["b"] is MemberState.ALIVE)


@limited
async def test_one_responding_address_of_a_seed_is_enough():
    async with agents("a") as (a,):
        network = FakeDns("[::1]:1", free_addr(), a.local_addr)
        async with network.agent("b") as b:
            await eventually(lambda: states(b).get("a") is MemberState.ALIVE)


@limited
async def test_clusters_merge_when_a_seed_name_moves():
    """As when a seed restarts at another address, and others join it there."""
    async with agents("a") as (a,), agents("c", "d") as (c, d):
        network = FakeDns(a.local_addr)
        async with network.agent("b") as b:
            await eventually(lambda: alive(a, b) and alive(c, d))
            network.answers = (c.local_addr,)
            await eventually(lambda: alive(a, b, c, d))


@pytest.mark.slow
@limited
async def test_nodes_that_advertise_names_outlive_their_seed():
    """Names are resolved in the background, and a failed lookup blocks nothing."""
    network = FakeDns()
    async with AsyncExitStack() as stack:
        started = []
        for name in "abcd":
            port = parse_addr(free_addr())[1]
            network.hosts[f"{name}.example:{port}"] = f"127.0.0.1:{port}"
            started.append(
                GossipAgent(
                    name,
                    f"127.0.0.1:{port}",
                    advertise=f"{name}.example:{port}",
                    seeds=[next(iter(network.hosts))],
                    config=FAST_RESOLVE,
                    network=network if name != "a" else (blackholed := BlackholeNetwork(network)),
                )
            )
            await stack.enter_async_context(started[-1])
        await eventually(lambda: alive(*started))
        blackholed.dropping = True
        others = started[1:]
        await eventually(lambda: all(states(one)["a"] is MemberState.DEAD for one in others))
        rounds = others[0].statistics().rounds
        await eventually(lambda: others[0].statistics().rounds > rounds + 50)
        await eventually(lambda: alive(*others))


@pytest.mark.slow
@limited
@pytest.mark.parametrize("addr", ["nonsense", "a\0b:1", "ä" * 80 + ":1", "worker–3:1"])
async def test_invalid_advertised_address_is_counted_and_harmless(addr):
    async with agents("a", "b") as (a, b):
        await eventually(lambda: alive(a, b))
        with b._core as core:
            core._view.write(ADDR_KEY, addr, b._now(), None)
        await eventually(lambda: a.network_errors.get("resolve", 0) > 0)
        rounds = a.statistics().rounds
        await eventually(lambda: a.statistics().rounds > rounds + 20)
        assert states(a)["b"] is MemberState.ALIVE


class LossyNetwork(BlackholeNetwork):
    """A network in which half of the datagrams are lost on their way out.

    At random: of strictly every other one, it might always be the same legs.
    """

    lost = 0

    def __init__(self):
        super().__init__()
        self._rng = random.Random(7)

    async def send_to(self, addr, datagram):
        if self._rng.random() < 0.5:
            self.lost += 1
        else:
            await super().send_to(addr, datagram)


@limited
async def test_gossip_works_over_lossy_ipv6():
    networks = [LossyNetwork(), LossyNetwork()]
    async with AsyncExitStack() as stack:
        started = []
        for name, network in zip("ab", networks, strict=True):
            seeds = [started[0].local_addr] if started else []
            try:
                agent = GossipAgent(name, "[::1]:0", seeds=seeds, config=QUICK, network=network)
                started.append(await stack.enter_async_context(agent))
            except StreamBrokenError as error:
                pytest.skip(f"no IPv6 here: {error}")
        a, b = started
        await a.kv.write("shuffle:addr", "[::1]:4000")
        await eventually(lambda: states(a) == states(b) == dict.fromkeys("ab", MemberState.ALIVE))
        await eventually(lambda: b.members()["a"].addr == a.local_addr)
        assert a.local_addr.startswith("[::1]:")
        while await b.kv.read_from("a", "shuffle:addr") != "[::1]:4000":
            await anyio.lowlevel.checkpoint()
        assert all(network.lost > 0 for network in networks)
        assert a.network_errors == b.network_errors == {}


@limited
async def test_wildcard_address_requires_advertise():
    with pytest.raises(ConfigError, match="advertise"):
        async with GossipAgent("a", "0.0.0.0:0"):
            pass
    addr = free_addr()
    async with GossipAgent("a", "0.0.0.0:0", advertise=addr, keyring=Keyring([KEY])) as agent:
        assert agent.members()["a"].addr == addr


@limited
async def test_use_outside_the_block_is_refused():
    agent = GossipAgent("a", "127.0.0.1:0")
    for use in (lambda: agent.kv, lambda: agent.local_addr, agent.members, agent.statistics):
        with pytest.raises(ClosedError):
            use()
    async with agent:
        with pytest.raises(ClosedError, match="only once"):
            await agent.__aenter__()
    with pytest.raises(ClosedError):
        await agent.wait_stopped()


@limited
async def test_user_errors_and_cancellation_propagate():
    with pytest.raises(KeyError):
        async with GossipAgent("a", "127.0.0.1:0", config=QUICK):
            raise KeyError
    with anyio.move_on_after(0.05) as scope:
        async with GossipAgent("a", "127.0.0.1:0", config=QUICK):
            await anyio.sleep_forever()
    assert scope.cancelled_caught
