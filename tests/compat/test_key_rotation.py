"""Online key rotation, with real agents in virtual time."""

import json
from contextlib import AsyncExitStack, suppress
from itertools import count
from random import Random

import anyio
import pytest

from laminar import ClosedError, ConfigError, GossipAgent, Keyring, KeyRotationError, MemberState
from laminar.cluster.gossip.key_rotation.rules import KeyRotation
from laminar.compat.key_messages import ORDER_KEY
from laminar.security import keyring_file
from laminar.security.keyring import key_id
from laminar.testing.datagram_network import SimulatedDatagrams
from laminar.testing.datagrams import DatagramFaults, DatagramWeather
from laminar.testing.simulation import simulate
from tests.seeds import seeds

pytestmark = pytest.mark.filterwarnings("ignore:GossipAgent.* is deprecated")

OLD, NEW, NEWER = b"o" * 32, b"n" * 32, b"N" * 32
HEAVY_FAULTS = DatagramFaults(delay_s=(0.001, 1.0), loss=0.3, duplication=0.2, corruption=0.1)


class Cluster:
    def __init__(self, seed, stack):
        self.fault_model = DatagramWeather(Random(seed))
        self.rings, self.agents = [], []
        self._network, self._stack = SimulatedDatagrams(self.fault_model), stack
        self._seeds = count(seed * 100)

    def agent(self, name, **options):
        self.rings.append(Keyring([OLD]))
        options |= {"keyring": self.rings[-1], "network": self._network, "incarnation": 1}
        agent = GossipAgent(name, f"127.0.0.1:{ord(name)}", seeds=["127.0.0.1:97"], **options)
        agent._rng = Random(next(self._seeds))
        return agent

    async def start(self, name):
        self.agents.append(await self._stack.enter_async_context(self.agent(name)))

    def isolate(self, agent):
        addrs = [each.local_addr for each in self.agents]
        self.fault_model.cut([agent.local_addr], addrs)
        self.fault_model.cut(addrs, [agent.local_addr])

    @property
    def keys(self):
        return {ring.keys for ring in self.rings}

    async def check_invariant(self):
        while True:
            assert all(one[0] in other for one in self.keys for other in self.keys)
            await anyio.sleep(0.2)


def run_scenario(scenario, seed=0):
    async def run(_):
        async with AsyncExitStack() as stack:
            cluster = Cluster(seed, stack)
            for name in "abc":
                await cluster.start(name)
            await anyio.sleep(25)
            await scenario(cluster, *cluster.agents)

    simulate(seed, run, limit_s=2000)


def test_no_datagram_is_rejected_and_no_key_is_visible_in_the_kv():
    async def scenario(cluster, a, b, c):
        with pytest.warns(DeprecationWarning, match="laminar keys add"):
            change = await b.rotate_key(NEW)
        assert (change.identity, sorted(change.members)) == (key_id(NEW), ["a", "b", "c"])
        assert cluster.keys == {(NEW,)}
        await anyio.sleep(5)
        for agent in cluster.agents:
            assert not agent.seal_statistics().refused
            assert not agent.key_driver.rotation.orders
            assert await agent.kv.scan() == {}
            assert [it.ids for it in agent.key_reports().values()] == [(key_id(NEW),)] * 3

    run_scenario(scenario)


def test_install_use_and_remove_work_separately():
    async def scenario(cluster, a, b, c):
        old = cluster.rings[0].primary
        await a.install_key(NEW)
        await a.install_key(NEWER)
        assert cluster.keys == {(OLD, NEW, NEWER)}
        await b.use_key(key_id(NEW))
        assert cluster.keys == {(NEW, OLD, NEWER)}
        with pytest.warns(DeprecationWarning, match="is deprecated"):
            await c.remove_key(old)
        assert cluster.keys == {(NEW, NEWER)}
        for call, argument, message in [
            (c.remove_key, key_id(NEW), "is in use"),
            (c.use_key, key_id(OLD), "install it first"),
            (c.install_key, b"short", "16 to 64"),
        ]:
            with pytest.raises(ConfigError, match=message):
                await call(argument)

    run_scenario(scenario)


async def competing_rotations(cluster, a, b, c):
    finished, rng = [], Random(a._rng.random())

    async def rotate(agent, key):
        await anyio.sleep(rng.uniform(0, 8))
        with suppress(KeyRotationError):
            await agent.rotate_key(key, timeout_s=200)
            finished.append(key)

    cluster.fault_model.faults = HEAVY_FAULTS
    async with anyio.create_task_group() as checker:
        checker.start_soon(cluster.check_invariant)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(rotate, a, NEW)
            tasks.start_soon(rotate, b, NEWER)
            await anyio.sleep(rng.uniform(3, 15))
            cluster.isolate(rng.choice(cluster.agents))
            await anyio.sleep(15)
            cluster.fault_model.heal()
        checker.cancel_scope.cancel()
    assert cluster.keys == {(finished[-1] if finished else OLD,)}


@pytest.mark.slow
@seeds(2, 50)
def test_members_always_share_a_key_despite_loss_partitions_and_two_coordinators(seed):
    run_scenario(competing_rotations, seed)


def test_the_invariant_check_finds_a_rotation_that_ignores_other_members(monkeypatch):
    lacking = KeyRotation.lacking

    def only_itself(self, order, stage, members):
        return lacking(self, order, stage, {self._node: members[self._node]})

    monkeypatch.setattr(KeyRotation, "lacking", only_itself)
    with pytest.RaisesGroup(AssertionError, allow_unwrapped=True, flatten_subgroups=True):
        run_scenario(competing_rotations)


@pytest.mark.slow
def test_a_node_that_joins_with_the_old_key_during_a_rotation_gets_the_new_one():
    async def scenario(cluster, a, b, c):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(a.rotate_key, NEW)
            while cluster.keys != {(NEW, OLD)}:  # noqa: ASYNC110 - virtual time
                await anyio.sleep(0.1)
            with pytest.raises(ConfigError, match="already"):
                await a.rotate_key()
            async with cluster.agent("d"):
                await anyio.sleep(40)
        assert cluster.keys == {(NEW,)}

    run_scenario(scenario)


def test_a_dead_member_blocks_the_rotation_unless_skipped():
    async def scenario(cluster, a, b, c):
        cluster.isolate(c)
        await anyio.sleep(30)
        assert a.members()["c"].state is MemberState.DEAD
        with pytest.raises(KeyRotationError, match=r"nothing was changed.*c: it is dead"):
            await a.rotate_key(NEW)
        assert cluster.keys == {(OLD,)}
        assert (await a.rotate_key(NEW, skip_dead=True)).skipped == ("c",)
        assert [ring.keys for ring in cluster.rings] == [(NEW,), (NEW,), (OLD,)]

    run_scenario(scenario)


@pytest.mark.slow
def test_a_key_that_one_member_cannot_save_is_not_used(tmp_path, monkeypatch):
    async def inline(function, *arguments):  # virtual time does not wait for threads
        return function(*arguments)

    async def scenario(cluster, a, b, c):
        file = tmp_path / "missing/keys"
        async with cluster.agent("d", keys_file=file) as d:
            await anyio.sleep(5)
            with pytest.raises(KeyRotationError, match="it is not in use: d: cannot save"):
                await a.rotate_key(NEW, timeout_s=10)
            assert {keys[0] for keys in cluster.keys} == {OLD}
            file.parent.mkdir()
            await b.rotate_key(NEWER)
        assert cluster.keys == {keyring_file.load(file).keys} == {(NEWER,)}
        with pytest.raises(ClosedError):
            await d.rotate_key()

    monkeypatch.setattr(anyio.to_thread, "run_sync", inline)
    run_scenario(scenario)


def test_invalid_orders_change_nothing():
    mismatched = {"claim": [1, 1], "stage": 3, "identity": "AAAA", "key": "A" * 32}

    async def scenario(cluster, a, b, c):
        b.key_driver._publish(ORDER_KEY, "nonsense")
        c.key_driver._publish(
            ORDER_KEY, json.dumps(mismatched | {"retired": None, "skip_dead": True})
        )
        await anyio.sleep(5)
        assert a.statistics().drops["keys"] == 1
        assert "no key" in a.key_reports()["a"].trouble
        assert cluster.keys == {(OLD,)}

    run_scenario(scenario)
