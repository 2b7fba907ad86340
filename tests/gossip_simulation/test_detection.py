"""Crashes are detected quickly; slow, partitioned or falsely suspected nodes stay alive."""

from collections import defaultdict
from itertools import combinations

import pytest

from laminar.cluster.gossip.core import GossipCore
from laminar.cluster.gossip.failure_detector import FailureDetector
from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.message_builder import MessageBuilder
from laminar.cluster.gossip.messages import Hint, Kind
from laminar.config import GossipConfig
from laminar.testing.datagrams import DatagramFaults
from laminar.testing.gossip import GossipWorld
from tests.gossip_simulation.converged import converged_nodes

CONFIG = GossipConfig(interval_s=1.0)
QUICK = DatagramFaults(delay_s=(0.0002, 0.002))


class Cluster:
    """A converged cluster, and when each node saw each state change."""

    def __init__(self, size, seed=0, loss=0.0, connected=False):
        faults = DatagramFaults(delay_s=QUICK.delay_s, loss=loss)
        self.world = GossipWorld(seed, CONFIG, faults)
        self.nodes = converged_nodes(self.world, size)
        if connected:
            for one, other in combinations(self.nodes, 2):
                self.world.connect(one, other, CONFIG.interval_s)
        self.seen = defaultdict(dict)
        self.world.after = self._after
        self.world.run(20)
        self.seen.clear()

    def _after(self, node):
        for event in node.core.take_events():
            if isinstance(event, Member):
                self.seen[event.node, event.state].setdefault(node.node, self.world.now)

    def any(self):
        return self.world.rng.choice([node for node in self.nodes if node.running])

    def dead(self):
        return {node for node, state in self.seen if state is MemberState.DEAD}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "longest_s", "connected"),
    [
        (2, 7.0, False),
        (10, 6.5, False),
        pytest.param(50, 6.5, False, marks=pytest.mark.nightly),
        (2, 7.0, True),
        (10, 6.5, True),
    ],
)
def test_crash_is_detected_by_all_within_seconds(size, longest_s, connected):
    """Whether they have busy data connections or not."""
    took = []
    for seed in range(3):
        cluster = Cluster(size, seed, connected=connected)
        victim, crashed = cluster.any(), cluster.world.now
        cluster.world.crash(victim)
        cluster.world.run(20)
        seen = cluster.seen[victim.node, MemberState.DEAD]
        assert len(seen) == size - 1
        assert cluster.dead() == {victim.node}
        took += [at - crashed for at in seen.values()]
    assert min(took) > 3.4
    assert max(took) < longest_s


@pytest.mark.slow
def test_simultaneous_crashes_are_all_detected():
    cluster = Cluster(30)
    victims = {node.node for node in cluster.nodes[5:17]}
    for node in cluster.nodes[5:17]:
        cluster.world.crash(node)
    crashed = cluster.world.now
    cluster.world.run(15)
    assert cluster.dead() == victims
    for victim in victims:
        seen = cluster.seen[victim, MemberState.DEAD]
        assert len(seen) == 18
        assert max(seen.values()) - crashed < 12.0


def check_pauses(size=10, minutes=5, loss=0.0, connected=False):
    cluster = Cluster(size, loss=loss, connected=connected)
    for _ in range(minutes * 20):
        cluster.any().pause(cluster.world.rng.uniform(1, 3))
        cluster.world.run(3)
    assert cluster.world.struck["pause"] > minutes * 10
    assert cluster.dead() == set()


@pytest.mark.parametrize(
    ("loss", "connected"),
    [
        pytest.param(0.0, False, marks=pytest.mark.nightly),
        pytest.param(0.1, False, marks=pytest.mark.nightly),
        (0.1, True),
    ],
)
@pytest.mark.slow
def test_short_pauses_cause_no_false_deaths(loss, connected):
    check_pauses(loss=loss, connected=connected)


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, pytest.param(25, marks=pytest.mark.nightly)])
def test_packet_loss_causes_no_false_deaths(size):
    cluster = Cluster(size, loss=0.3)
    cluster.world.run(300)
    assert cluster.world.weather.struck["loss"] > 1000
    assert cluster.dead() == set()


def check_one_way_partitions(minutes=3):
    """Some links fail in one direction, but every node reaches most others."""
    cluster = Cluster(12)
    addrs = [node.addr for node in cluster.nodes]
    for _ in range(minutes * 3):
        for _ in range(3):
            cluster.world.weather.cut([cluster.any().addr], cluster.world.rng.sample(addrs, 3))
        cluster.world.run(20)
        cluster.world.weather.heal()
    assert cluster.world.weather.struck["one_way_partition"] > 100
    assert cluster.dead() == set()


@pytest.mark.slow
def test_one_way_partitions_cause_no_false_deaths():
    check_one_way_partitions()


def check_false_suspicion(seconds=60):
    """A member repeatedly sends false hints that all nodes are unresponsive."""
    cluster = Cluster(8)
    baseline = cluster.world.weather.datagrams
    cluster.world.run(seconds)
    baseline = cluster.world.weather.datagrams - baseline
    liar, before = cluster.nodes[0].core, cluster.world.weather.datagrams
    for _ in range(seconds):
        slots = list(liar._view.others())
        for node in cluster.nodes[1:]:
            hints = [Hint(slot.node, slot.incarnation, slot.heartbeat) for slot in slots]
            writer = liar._builder.writer(Kind.PUSH, 1000)
            for hint in hints:
                writer.add(hint)
            cluster.world.inject(*_sent(cluster.nodes[0], liar._builder, node.addr, writer))
        cluster.world.run(1.0)
    assert cluster.dead() == set()
    assert not any(state is MemberState.SUSPECT for _, state in cluster.seen)
    spent = cluster.world.weather.datagrams - before - baseline
    false_hints = seconds * 7 * 7
    assert spent < 12 * false_hints  # a ping, its reply, and the rebroadcast


def _sent(node, builder: MessageBuilder, addr, writer):
    outgoing = builder.send(addr, writer)
    return node.addr, outgoing.addr, outgoing.datagram


@pytest.mark.slow
def test_false_suspicion_is_refuted():
    check_false_suspicion()


# -- planted bugs -------------------------------------------------------------------------------


def hint_is_trusted(monkeypatch):
    """A node declares a peer dead on a hint alone."""
    hinted = FailureDetector.on_hint

    def declare_dead(detector, slot, hint, uptime):
        if hinted(detector, slot, hint, uptime):
            detector._declare_dead(slot, uptime)
        return False

    monkeypatch.setattr(FailureDetector, "on_hint", declare_dead)


def no_refutation(monkeypatch):
    """A node ignores hints about itself, and its replies carry no new heartbeat."""
    take_hint = GossipCore._take_hint

    def take(core, hint, *rest):
        if hint.node != core.node:
            take_hint(core, hint, *rest)

    monkeypatch.setattr(GossipCore, "_take_hint", take)
    monkeypatch.setattr(FailureDetector, "_clear", lambda detector, slot: None)
    # Nor do heartbeats spread, except those that it sends itself.
    monkeypatch.setattr(GossipCore, "_compare", lambda *args: None)


def short_grace_period(monkeypatch):
    """The grace period is shorter than a pause."""
    monkeypatch.setattr(FailureDetector, "_grace_s", lambda detector: 2.0)


BUGS = [
    (hint_is_trusted, check_false_suspicion),
    (no_refutation, check_one_way_partitions),
    (short_grace_period, check_pauses),
]


@pytest.mark.nightly
@pytest.mark.parametrize(("plant", "scenario"), BUGS, ids=[bug.__name__ for bug, _ in BUGS])
def test_a_planted_bug_is_caught(monkeypatch, plant, scenario):
    plant(monkeypatch)
    with pytest.raises(AssertionError):
        scenario()
