"""The bus over simulated connections: at-most-once, ordered delivery under any fault."""

import random
from contextlib import closing, suppress
from itertools import permutations, product

import anyio
import pytest
from anyio.lowlevel import checkpoint

from laminar.bus.bus import Bus
from laminar.bus.connection import BusConnection, Ending
from laminar.config import BusConfig, GossipConfig, ShuffleConfig
from laminar.errors import Backpressure, ConfigError, PeerUnreachableError
from laminar.model import Incarnation, node_id
from laminar.net.tcp import TcpNetwork
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from laminar.wire.acceptor import Acceptor
from laminar.wire.credentials import Credentials
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import Dialler
from laminar.wire.messages import Purpose
from tests.node.clusters import cluster
from tests.wiring import TEST_LIMIT_S, limited

SHUFFLE = ShuffleConfig(
    allow_unauthenticated=True,
    keepalive_interval_s=1,
    keepalive_timeout_s=3,
    dial_timeout_s=2,
    handshake_timeout_s=2,
)


LAST = 999


class Buses:
    """Buses whose nodes know each other from the start, without authentication."""

    def __init__(self, simulation, names, config=None, connect=True):
        self.network = simulation.network
        self._buses = {}
        self._names = names
        self._config = config
        self._connect = connect
        self._stops = {name: anyio.Event() for name in names}
        self._stopped = {name: anyio.Event() for name in names}
        self._tasks = anyio.create_task_group()

    def __getitem__(self, name):
        return self._buses[name]

    async def __aenter__(self):
        await self._tasks.__aenter__()
        for name in self._names:
            await self._tasks.start(self._run, name)
        if not self._connect:
            return self
        for name, peer in permutations(self._names, 2):
            self[name].join(peer, f"{peer}:1")
        for name, peer in permutations(self._names, 2):
            await self[name].wait_connected(peer)
        return self

    async def __aexit__(self, *error):
        self._tasks.cancel_scope.cancel()
        return await self._tasks.__aexit__(*error)

    async def _run(self, name, *, task_status):
        node, host, rng = node_id(name), self.network.host(name), random.Random(name)
        incarnation = Incarnation(1)
        dialler = Dialler(node, incarnation, SHUFFLE, Credentials(SHUFFLE, None, host))
        async with (
            Acceptor(node, f"{name}:1", config=SHUFFLE, network=host, rng=rng) as acceptor,
            Bus(node, incarnation, dialler.dial, rng, SHUFFLE, self._config) as bus,
        ):
            self._buses[name] = bus
            acceptor.handlers[Purpose.BUS] = bus.take
            acceptor.start()
            task_status.started()
            await self._stops[name].wait()
        self._stopped[name].set()

    async def stop(self, name):
        self._stops[name].set()
        await self._stopped[name].wait()


def test_messages_are_routed_by_topic_including_to_self():
    async def scenario(simulation):
        async with Buses(simulation, "abc") as buses:
            votes, orders = buses["b"].subscribe("votes"), buses["b"].subscribe("orders")
            buses["a"].try_send("b", "votes", b"1")
            buses["c"].try_send("b", "orders", b"2")
            buses["b"].try_send("b", "votes", b"3")
            assert {await anext(votes), await anext(votes)} == {("a", b"1"), ("b", b"3")}
            assert await anext(orders) == ("c", b"2")
            with pytest.raises(ConfigError, match="already"):
                buses["b"].subscribe("votes")
            del votes  # dropping the subscription frees the topic
            buses["b"].subscribe("votes")

    simulate(1, scenario)


def test_there_is_one_connection_a_pair_and_the_lower_id_dials_it():
    async def scenario(simulation):
        async with Buses(simulation, "abcd") as buses:
            dialled = [
                (stream.host.name, stream.peer.host.name)
                for name in "abcd"
                for stream in simulation.network.streams_of(simulation.network.host(name))
                if stream.host.name < stream.peer.host.name
            ]
            assert sorted(dialled) == [(a, b) for a in "abcd" for b in "abcd" if a < b]
            await anyio.sleep(60)  # and a connected peer is not dialled again
            generations = {
                peer.generation
                for name in "abcd"
                for peer in buses[name].statistics().peers.values()
            }
            assert max(generations) <= 3

    simulate(2, scenario)


@pytest.mark.parametrize("order", [(1, 2), (2, 1)], ids=["before", "after"])
def test_superseded_connection_may_end_before_or_after_its_successor(monkeypatch, order):
    ends = {}

    async def run(connection, decoder, frames):
        ends[connection.generation] = anyio.Event()
        await ends[connection.generation].wait()
        return Ending("it ended")

    async def scenario(simulation):
        async with Buses(simulation, "b") as buses, anyio.create_task_group() as tasks:
            bus, incarnation = buses["b"], Incarnation(1)
            for _ in range(2):
                tasks.start_soon(
                    bus._serve, bus._install("a", None, incarnation), None, incarnation
                )
                await anyio.sleep(1)
            for generation in order:
                ends[generation].set()
                await anyio.sleep(1)
                assert bus.is_connected("a") == (not ends[2].is_set())

    monkeypatch.setattr(BusConnection, "run", run)
    monkeypatch.setattr(BusConnection, "abort", lambda connection: None)
    simulate(1, scenario)


def test_stalled_peer_fills_only_its_own_queue():
    config = BusConfig(send_queue_bytes=4096)

    async def scenario(simulation):
        async with Buses(simulation, "abc", config) as buses:
            simulation.network.host("b").pause()
            received = buses["c"].subscribe("t")
            refused = 0
            for number in range(1000):
                try:
                    buses["a"].try_send("b", "t", bytes(1000))
                except Backpressure:
                    refused += 1
                buses["a"].try_send("c", "t", b"%d" % number)
                assert await anext(received) == ("a", b"%d" % number)
            statistics = buses["a"].statistics()
            assert refused > 900
            assert statistics.drops["backpressure"] == refused
            assert statistics.peers["b"].queued_bytes <= config.send_queue_bytes
            simulation.network.host("b").resume()

    simulate(3, scenario)


@limited
async def test_peer_that_never_reads_does_not_delay_others():
    long_timeout = ShuffleConfig(keepalive_timeout_s=2 * TEST_LIMIT_S)
    dialler = Dialler(
        node_id("a"), Incarnation(1), long_timeout, Credentials(long_timeout, None, TcpNetwork())
    )
    async with cluster("b", "c", shuffle=long_timeout, gossip=GossipConfig()) as (b, c):
        await b.bus.wait_connected("c")
        received, refused_in_a_row = c.bus.subscribe("t"), 0
        stalled = await dialler.dial(b.id, b.local_addr, Purpose.BUS, DialBudget(long_timeout))
        with closing(stalled.stream):
            while refused_in_a_row < 200:  # the queue stays full only when the kernel's buffers are
                try:
                    b.bus.try_send("a", "t", bytes(100_000))
                    refused_in_a_row = 0
                except Backpressure:
                    refused_in_a_row += 1
                b.bus.try_send("c", "t", b"served")
                assert await anext(received) == ("b", b"served")
            assert b.bus.statistics().peers["a"].sent > 0


def test_messages_queued_for_a_lost_connection_are_dropped():
    async def scenario(simulation):
        async with Buses(simulation, "ab") as buses:
            received = buses["b"].subscribe("t")
            simulation.network.host("b").pause()
            with suppress(Backpressure):
                while True:
                    buses["a"].try_send("b", "t", bytes(10_000))
                    await checkpoint()  # or the writer has not begun when the connection ends
            simulation.network.reset_connections("a", "b")
            simulation.network.host("b").resume()
            await anyio.sleep(SHUFFLE.backoff_max_s)
            assert buses["a"].statistics().drops["disconnected"] > 100
            buses["a"].try_send("b", "t", b"new")
            assert await anext(received) == ("a", b"new")

    simulate(4, scenario)


def test_closing_flushes_the_queues_within_a_timeout():
    async def scenario(simulation):
        async with Buses(simulation, "abc") as buses:
            received = buses["b"].subscribe("t")
            simulation.network.host("c").pause()
            for number in range(100):
                buses["a"].try_send("b", "t", b"%d" % number)
                buses["a"].try_send("c", "t", bytes(10_000))
            began = anyio.current_time()
            await buses.stop("a")
            assert anyio.current_time() - began <= 3.1
            assert [(await anext(received))[1] for _ in range(100)] == [
                b"%d" % number for number in range(100)
            ]
            simulation.network.host("c").resume()

    simulate(4, scenario)


FAULTS = Faults(
    jitter_s=0.02,
    refused=0.2,
    unanswered=0.1,
    reset=0.5,
    one_sided=0.5,
    half_open=0.2,
    byte_by_byte=0.3,
    slow_reader=0.1,
)


class Traffic:
    """All-to-all traffic of numbered messages, with a record of what arrives."""

    def __init__(self, buses, names, rng):
        self.received = {pair: [] for pair in product(names, names)}
        self._buses = buses
        self._names = names
        self._rng = rng

    async def send(self, name):
        for number in range(200):
            for peer in self._names:
                with suppress(Backpressure, PeerUnreachableError):
                    padding = bytes(self._rng.randrange(100))
                    self._buses[name].try_send(peer, "t", b"%d" % number + padding)
            await anyio.sleep(self._rng.random() * 0.2)

    async def send_last(self, name, peer):
        """A half-open connection is detected by timeout: resend until the message arrives."""
        while LAST not in self.received[name, peer]:
            await self._buses[name].wait_connected(peer)
            self._buses[name].try_send(peer, "t", b"%d" % LAST)
            await anyio.sleep(1)

    async def receive(self, name):
        async for peer, payload in self._buses[name].subscribe("t"):
            self.received[peer, name].append(int(payload.rstrip(b"\0")))

    async def check_peer_events(self, name):
        last_event = {}
        async with self._buses[name].watch_peers() as events:
            async for event in events:
                if event.generation:  # not a failed dial
                    now = event.generation, not event.connected
                    assert now > last_event.get(event.peer, (0, False)), (
                        "duplicate connection event"
                    )
                    last_event[event.peer] = now


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_at_most_once_and_in_order_whatever_the_network_does(seed):
    async def scenario(simulation):
        names = "abcd"
        async with Buses(simulation, names) as buses, anyio.create_task_group() as tasks:
            traffic = Traffic(buses, names, simulation.rng)
            for name in names:
                tasks.start_soon(traffic.receive, name)
                tasks.start_soon(traffic.check_peer_events, name)
            async with anyio.create_task_group() as senders:
                for name in names:
                    senders.start_soon(traffic.send, name)
            simulation.network.calm()
            for name, peer in permutations(names, 2):
                await traffic.send_last(name, peer)
            tasks.cancel_scope.cancel()
        return traffic.received

    for numbers in simulate(seed, scenario, faults=FAULTS).result.values():
        delivered = [number for number in numbers if number != LAST]
        assert delivered == sorted(set(delivered))


@pytest.mark.parametrize(("busy", "joiner"), ["ab", "ba"], ids=["busy dialler", "busy acceptor"])
def test_busy_peer_is_distinguished_from_an_absent_one(busy, joiner):
    async def scenario(simulation):
        async with Buses(simulation, busy + joiner, connect=False) as buses:
            simulation.network.host(busy).pause()
            buses[joiner].join(busy, f"{busy}:1")
            buses[joiner].join("gone", "gone:1")
            await anyio.sleep(SHUFFLE.backoff_max_s + 1)
            for _ in range(120):
                assert buses[joiner].busy() == [busy]
                await anyio.sleep(1)
            simulation.network.host(busy).resume()
            buses[busy].join(joiner, f"{joiner}:1")
            with anyio.fail_after(5):
                await buses[joiner].wait_connected(busy)
            assert buses[joiner].busy() == []

    simulate(1, scenario)


def test_a_path_that_drops_large_messages_is_reported(caplog):
    async def scenario(simulation):
        async with Buses(simulation, "ab") as buses:
            simulation.network.drop_large("b", "a", 1280)
            buses["b"].try_send("a", "code", bytes(5000))
            await anyio.sleep(SHUFFLE.keepalive_timeout_s + 2 * SHUFFLE.keepalive_interval_s)

    simulate(1, scenario)
    (warning,) = caplog.messages
    assert warning.startswith("control messages were lost: TCP from b to a at a:1: ")
    assert "MTU" in warning


def test_an_unreachable_member_is_a_failure_until_it_connects_and_a_busy_one_is_not():
    async def scenario(simulation):
        async with Buses(simulation, "abc", connect=False) as buses:
            simulation.network.cut("b", "a", one_way=True)
            simulation.network.host("c").pause()
            for peer in "bc":
                buses["a"].join(peer, f"{peer}:1")
            await anyio.sleep(SHUFFLE.reconnect_timeout_s)
            assert buses["a"].failures().keys() == {"b"}
            assert buses["a"].failures()["b"].startswith("TCP from a to b at b:1: no answer; ")
            simulation.network.calm()
            await buses["a"].wait_connected("b")
            assert buses["a"].failures() == {}

    simulate(1, scenario)


class StalledStream:
    """A stream whose sends block, and whose peer's host responds only occasionally."""

    def host_heard(self):
        return False

    async def send_vectored(self, buffers):
        await anyio.sleep_forever()


async def test_peer_that_cannot_be_probed_counts_as_alive():
    connection = BusConnection(
        node_id("b"), 1, StalledStream(), SHUFFLE, BusConfig(), lambda *message: None
    )
    assert [connection.probe_host(float(now)) for now in range(4)] == [False, True, True, True]
