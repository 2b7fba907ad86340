"""How local health, direct evidence and irregular heartbeats affect timeouts."""

import pytest

from laminar.cluster.gossip.local_health import LocalHealth
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Kind
from tests.cluster.gossip.harness import CONFIG, KnownPeer, Node, Peer, run, settle


def seconds_until(node, name, state, each=lambda: None, limit_s=200):
    """How long it takes until ``name`` is in that state."""
    began = node.now
    while node.state(name) is not state:
        each()
        run(node, 0.1)
        assert node.now < began + limit_s
    return node.now - began


def silent_peer(node, pingable):
    """A peer that was alive until now: judged by pings if it has an address, else by phi."""
    if pingable:
        peer = KnownPeer(node)
        settle(node, peer)
        return peer
    peer = Peer()
    for _ in range(10):
        node.receive(peer, peer.datagram(Kind.SYN))
        run(node, 1.0)
    node.receive(peer, peer.datagram(Kind.SYN))
    assert node.state("p") is MemberState.ALIVE
    return peer


@pytest.mark.parametrize("pingable", [True, False], ids=["pinged", "not pinged"])
def test_poor_local_health_stretches_the_timeouts(monkeypatch, pingable):
    took = {}
    for stretch in (1.0, 4.0):
        monkeypatch.setattr(LocalHealth, "stretch", stretch)
        node = Node(CONFIG)
        silent_peer(node, pingable)
        took[stretch] = [
            seconds_until(node, "p", state) for state in (MemberState.SUSPECT, MemberState.DEAD)
        ]
    for healthy, degraded in zip(took[1.0], took[4.0], strict=True):
        assert 3.0 * healthy < degraded < 5.0 * healthy


def test_poor_local_health_stretches_the_join_timeout(monkeypatch):
    took = []
    for stretch in (1.0, 4.0):
        monkeypatch.setattr(LocalHealth, "stretch", stretch)
        node, other = Node(CONFIG), Peer("q", "10.0.0.3:1")
        node.receive(other, other.datagram(Kind.SYN, Peer().digest()))
        assert node.state("p") is MemberState.JOINING
        took.append(seconds_until(node, "p", MemberState.DEAD))
    assert 3.0 * took[0] < took[1] < 5.0 * took[0]


def test_late_ticks_stretch_the_timeouts():
    """Nothing is patched here: repeated lateness alone raises the timeouts."""
    took = []
    for late_s in (0.0, 0.8):
        node = Node(CONFIG)
        silent_peer(node, False)
        began = node.now
        while node.state("p") is not MemberState.SUSPECT:
            node.now = node.core.due + late_s
            node.core.on_tick(node.now, node.rng)
            assert node.now < began + 500
        took.append(node.core.health.uptime(node.now) - began)
        assert node.core.statistics().health_score == (LocalHealth.SCORE_MAX if late_s else 0)
    assert took[1] > 3 * took[0]


@pytest.mark.parametrize("pingable", [True, False], ids=["pinged", "not pinged"])
def test_direct_evidence_prevents_suspicion(pingable):
    node = Node(CONFIG)
    silent_peer(node, pingable)
    for _ in range(20):
        node.core.reachable("p", node.now)
        run(node, CONFIG.direct_evidence_s - 0.5)
        assert node.state("p") is MemberState.ALIVE
    assert node.core.statistics().suspicions == 0
    assert seconds_until(node, "p", MemberState.SUSPECT) < 10.0


def test_timeout_of_an_irregular_peer_is_capped():
    """Otherwise each long silence would raise the timeout further."""
    node, peer = Node(CONFIG), Peer()
    for turn in range(40):
        node.receive(peer, peer.datagram(Kind.SYN))
        run(node, 15.0 if turn % 2 else 1.0)
    node.receive(peer, peer.datagram(Kind.SYN))
    longest = CONFIG.silence_intervals_max * node.core._view.expected_s
    took = seconds_until(node, "p", MemberState.SUSPECT)
    assert longest < took < longest + 2.0
