"""Whole nodes in virtual time, with the default settings."""

import logging
import random
import time
from contextlib import AsyncExitStack, suppress
from functools import partial

import anyio
import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.config import GossipConfig, ShuffleConfig
from laminar.errors import PeerLostError, PeerRestartedError, PeerUnreachableError
from laminar.node.config import NodeConfig
from laminar.node.events import ISOLATED_S
from laminar.node.node import Node
from laminar.partition.keyless_partitioners import SinglePartitioner
from laminar.testing.datagram_network import SimulatedDatagrams
from laminar.testing.datagrams import DatagramFaults, DatagramWeather
from laminar.testing.simulation import simulate
from laminar.wire.messages import Data
from tests.wiring import numbered

A, B, ELSEWHERE = "a:7946", "b:7946", "elsewhere:7946"
B_NAME = "b.example:7946"
KEYED = ShuffleConfig(keys=(bytes(range(32)),))


class ResolvingNetwork:
    """The network of a host that knows the DNS names of others."""

    def __init__(self, host, names):
        self.listen = host.listen
        self._host, self._names = host, names

    async def connect(self, addr):
        return await self._host.connect(*self._names.get(addr, [addr]))


class Hosts:
    """Simulated hosts, and the network between them."""

    def __init__(self, simulation):
        link = DatagramWeather(random.Random(simulation.seed), DatagramFaults())
        self.streams, self.datagrams = simulation.network, SimulatedDatagrams(link)
        self.names = self.datagrams.names

    def node(self, name, listen, *seeds, advertise=None, interval_s=1.0):
        gossip = GossipConfig(interval_s=interval_s)
        config = NodeConfig(
            name, listen, advertise=advertise, seeds=seeds, shuffle=KEYED, gossip=gossip
        )
        host = self.streams.host(listen.partition(":")[0])
        return Node(
            config, network=ResolvingNetwork(host, self.names), datagram_network=self.datagrams
        )

    def cut_datagrams(self):
        self.datagrams.weather.cut([A], [B])
        self.datagrams.weather.cut([B], [A])

    def cut(self):
        self.cut_datagrams()
        self.cut_streams()

    def cut_streams(self):
        self.streams.cut("a", "b")

    def heal(self):
        self.datagrams.weather.heal()
        for one, other in (("a", "b"), ("b", "a")):
            self.streams.heal(one, other)


async def send_a_row(one, other):
    await one.sender.send_to(other.id, Data(numbered(0, 1)))
    while True:
        _, message = await other.receiver.recv()
        if isinstance(message, Data):
            break
    await one.sender.flush()


# -- failure detection --------------------------------------------------------------------------


async def send_forever(one, other, in_turn):
    """Rows in both directions, some in a second, and none in each other 10 s if ``in_turn``."""

    async def send(sender, peer):
        while True:
            if in_turn and anyio.current_time() % 20 < 10:
                await anyio.sleep(10)
            await sender.sender.send_to(peer.id, Data(numbered(0, 1)))
            await anyio.sleep(0.3)

    async def receive(receiver):
        async for _ in receiver.receiver:
            pass

    async with anyio.create_task_group() as tasks:
        for node, peer in ((one, other), (other, one)):
            tasks.start_soon(send, node, peer)
            tasks.start_soon(receive, node)


async def watch_while_cut(simulation, cut, connected=True, busy=False, interval_s=1.0, limit_s=240):
    """The states of ``b`` that ``a`` reports after ``cut``, with their times."""
    hosts, changes = Hosts(simulation), []
    with suppress(PeerLostError):  # rows on their way are lost with their connection
        await _watch_while_cut(hosts, changes, cut, connected, busy, interval_s, limit_s)
    return changes


async def _watch_while_cut(hosts, changes, cut, connected, busy, interval_s, limit_s):
    async with (
        hosts.node("a", A, interval_s=interval_s) as a,
        hosts.node("b", B, A, interval_s=interval_s) as b,
        anyio.create_task_group() as tasks,
    ):
        await a.ready(2)
        await b.ready(2)
        if connected:
            await send_a_row(a, b)
        if busy:
            tasks.start_soon(send_forever, a, b, busy == "in turn")
        await anyio.sleep(30 * interval_s)
        cut(hosts)
        began = anyio.current_time()
        async with a.watch_members() as members:
            with anyio.move_on_after(limit_s):
                async for member in members:
                    if member.node == "b":
                        changes.append((member.state, round(anyio.current_time() - began, 1)))
        tasks.cancel_scope.cancel()
        hosts.heal()


@pytest.mark.sampled
@pytest.mark.parametrize("interval_s", [0.2, 1.0, 5.0])
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_keepalive_alone_keeps_a_node_alive(seed, interval_s):
    limit_s = max(60, 48 * interval_s)
    watch = partial(
        watch_while_cut, cut=Hosts.cut_datagrams, interval_s=interval_s, limit_s=limit_s
    )
    assert simulate(seed, watch).result == [(MemberState.ALIVE, 0.0)]


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_unresponsive_process_is_kept_alive_by_its_host(seed):
    """As one does whose process holds the interpreter's lock for long."""
    watch = partial(watch_while_cut, cut=Hosts.cut_datagrams, connected=False)
    states = [state for state, _ in simulate(seed, watch).result]
    assert MemberState.DEAD not in states
    assert states.count(MemberState.SUSPECT) <= 4  # in four minutes


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_a_host_that_vanishes_is_dead_in_seconds(seed):
    changes = simulate(seed, partial(watch_while_cut, cut=Hosts.cut, connected=False)).result
    assert [state for state, _ in changes] == [
        MemberState.ALIVE,
        MemberState.SUSPECT,
        MemberState.DEAD,
    ]
    assert changes[-1][1] < 7.0


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_a_host_that_vanishes_with_its_connections_is_dead_soon(seed):
    changes = simulate(seed, partial(watch_while_cut, cut=Hosts.cut)).result
    assert dict(reversed(changes))[MemberState.DEAD] < 20.0


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.slow
def test_a_host_with_busy_connections_is_dead_as_soon_as_one_without(seed):
    watch = partial(watch_while_cut, cut=Hosts.cut, busy="always", limit_s=20)
    changes = simulate(seed, watch).result
    assert 3.5 < dict(reversed(changes))[MemberState.DEAD] < 7.0


@pytest.mark.slow
@pytest.mark.parametrize("how", ["dies", "restarts", "leaves"])
def test_exchange_fails_if_an_input_is_gone_before_connecting(how):
    """Its barriers would wait for ever. A later exchange gives the input time to return."""

    async def scenario(simulation):
        hosts = Hosts(simulation)
        async with hosts.node("a", A) as a:
            async with hosts.node("b", B, A):
                nodes = await a.ready(2)
                before = a.exchange("before", SinglePartitioner("a"), inputs=nodes)
                if how != "leaves":
                    hosts.cut()  # so that its leave is not announced
            if how == "restarts":
                hosts.heal()
            async with AsyncExitStack() as stack:
                if how == "restarts":
                    await stack.enter_async_context(hosts.node("b", ELSEWHERE, A))
                error = PeerRestartedError if how == "restarts" else PeerLostError
                limit_s = 45 if how == "dies" else 20  # silence may be an outage
                with anyio.fail_after(limit_s), pytest.raises(error, match="peer b"):
                    await anext(before)
                after = a.exchange("after", SinglePartitioner("a"), inputs=nodes)
                with anyio.move_on_after(100 if how == "restarts" else 30) as waiting:
                    await anext(after)
                assert waiting.cancelled_caught
                if how != "restarts":
                    with anyio.fail_after(20), pytest.raises(PeerUnreachableError, match="peer b"):
                        await anext(after)
            hosts.heal()

    simulate(1, scenario)


@pytest.mark.parametrize("busy", ["always", "in turn"])
@pytest.mark.slow
def test_a_busy_connection_keeps_a_node_alive_that_answers_no_datagrams(busy):
    watch = partial(watch_while_cut, cut=Hosts.cut_datagrams, busy=busy, limit_s=60)
    assert simulate(1, watch).result == [(MemberState.ALIVE, 0.0)]


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_undialable_peer_is_suspect_despite_gossip(seed):
    """The keepalive closes the connection; then dialling lasts for the reconnect timeout."""
    changes = simulate(seed, partial(watch_while_cut, cut=Hosts.cut_streams)).result
    (first, _), (second, broken), (third, over) = changes
    assert (first, second, third) == (MemberState.ALIVE, MemberState.SUSPECT, MemberState.ALIVE)
    assert broken <= KEYED.keepalive_timeout_s + 2 * KEYED.keepalive_interval_s
    assert over - broken > KEYED.reconnect_timeout_s


@pytest.mark.slow
def test_a_dead_member_is_counted_until_it_returns_though_the_gossip_forgets_it():
    async def cut_until_forgotten(simulation):
        hosts = Hosts(simulation)
        async with hosts.node("a", A) as a, hosts.node("b", B, A) as b:
            await a.ready(2)
            await b.ready(2)
            hosts.cut()
            await anyio.sleep(GossipConfig().forget_s + 60)
            assert "b" not in a._agent.members()
            assert a.statistics().members["b"].state is MemberState.DEAD
            hosts.heal()
            await a.ready(2)
            assert a.members()["b"].gone_at is None

    simulate(0, cut_until_forgotten)


# -- stable DNS names ----------------------------------------------------------------------------


@pytest.mark.parametrize("dead", [False, True], ids=["at once", "when it is dead"])
def test_rows_follow_a_restarted_node_to_its_new_address_at_once(dead):
    """The keepalive has not yet closed the connection to the name's previous address."""

    async def restart_elsewhere(simulation):
        hosts = Hosts(simulation)
        hosts.names[B_NAME] = [B]
        async with hosts.node("a", A) as a, hosts.node("b", B, A, advertise=B_NAME) as b:
            await a.ready(2)
            await b.ready(2)
            await send_a_row(a, b)
            hosts.cut()  # for good, as if its host were gone
            hosts.names[B_NAME] = [ELSEWHERE]
            while dead and a.members()["b"].state is not MemberState.DEAD:  # noqa: ASYNC110
                await anyio.sleep(0.1)
            async with hosts.node("b", ELSEWHERE, A, advertise=B_NAME) as again:
                with anyio.fail_after(KEYED.keepalive_timeout_s / 3):
                    async with a.watch_members() as members:
                        while await anext(members) != again.members()["b"]:
                            pass
                    await send_a_row(a, again)

    simulate(1, restart_elsewhere)


# -- a clock that went back ----------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_crashed_node_can_send_again_though_its_clock_went_back(seed, monkeypatch, caplog):
    """It has no state file, and its receivers still know its previous incarnation."""

    async def crash_and_restart(simulation):
        hosts = Hosts(simulation)
        async with hosts.node("a", A) as a:
            async with hosts.node("b", B, A) as b:
                await a.ready(2)
                await b.ready(2)
                await send_a_row(b, a)
                hosts.cut()  # so that its leave is not announced
            now = time.time_ns()
            monkeypatch.setattr("time.time_ns", lambda: now - 3600 * 10**9)
            async with hosts.node("b", ELSEWHERE, A) as b:
                await b.ready(2)
                with pytest.raises(PeerRestartedError):  # raised by the receiver
                    await send_a_row(b, a)
                await send_a_row(b, a)
                await a.ready(2)
                await send_a_row(a, b)
                hosts.heal()

    simulate(seed, crash_and_restart)
    events = [record.event for record in caplog.records if record.name == "laminar.node"]
    assert [event.node for event in events if event.event == "renewed"] == ["b"]  # logged once


def test_isolated_embedded_node_logs_a_warning(caplog):
    async def scenario(simulation):
        async with Hosts(simulation).node("a", A, B):
            await anyio.sleep(ISOLATED_S + 2)

    simulate(1, scenario)
    (warning,) = [record for record in caplog.records if record.levelno >= logging.WARNING]
    assert warning.name == "laminar.node"
    assert warning.getMessage().startswith("no other node responds to a")


# -- starting and stopping ----------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_joining_and_leaving_wait_for_no_timer(seed):
    async def scenario(simulation):
        hosts, addrs = Hosts(simulation), [f"127.0.0.{number}:1" for number in range(1, 5)]
        async with AsyncExitStack() as stack:
            members = [
                await stack.enter_async_context(hosts.node(name, addr, addrs[0]))
                for name, addr in zip("abc", addrs, strict=False)
            ]
            await anyio.sleep(3 + simulation.rng.random())
            with anyio.fail_after(0.05):
                async with hosts.node("job", addrs[3], addrs[0]) as job:
                    await job.ready(4)
                await anyio.sleep(0.02)
            assert {node.members()["job"].state for node in members} == {MemberState.LEFT}

    simulate(seed, scenario)
