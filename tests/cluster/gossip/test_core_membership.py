"""Member states: restarts, failures, forgetting and leaving."""

from random import Random

import pytest

from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.message_builder import FORGOTTEN_MAX
from laminar.cluster.gossip.messages import Digest, Forgotten, Heartbeats, Item, Kind
from laminar.cluster.kv import KvEvent
from laminar.config import GossipConfig
from laminar.model import NodeId
from tests.cluster.gossip.harness import NOW, WALL_NS, Node, Peer, delta_of


def test_new_incarnation_replaces_the_old_one_at_once():
    node, peer = Node(), Peer()
    keys = delta_of("p", 0, 1, Item("k", 1, "old"))
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[keys]))
    node.core.take_events()
    node.receive(peer, peer.datagram(Kind.SYN, own=peer.digest(WALL_NS + 1)))
    assert node.core.read("p", "k", NOW) is None
    assert KvEvent("p", "k", None) in node.core.take_events()
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[keys]))
    assert node.core.read("p", "k", NOW) is None
    assert node.drops["unknown"] == 1


def test_silent_node_is_suspect_then_dead_then_stays_forgotten():
    node, peer = Node(GossipConfig(interval_s=1.0, forget_s=30.0)), Peer()
    for _ in range(10):
        node.receive(peer, peer.datagram(Kind.SYN))
        node.tick()
    assert node.state("p") is MemberState.ALIVE
    seen = []
    while "p" in node.core.members() and len(seen) < 100:
        seen.append(node.state("p"))
        node.tick()
    assert list(dict.fromkeys(seen)) == [
        MemberState.ALIVE,
        MemberState.SUSPECT,
        MemberState.DEAD,
    ]
    assert 29 <= seen.count(MemberState.DEAD) <= 32
    assert seen.count(MemberState.ALIVE) <= 10
    # Stale digests from others are ignored; a newer heartbeat is accepted.
    stale = Digest(NodeId("p"), WALL_NS, peer.heartbeat, 0, 0)
    other = Peer("q", "10.0.0.3:1")
    node.receive(other, other.datagram(Kind.SYN, stale))
    assert "p" not in node.core.members()
    assert node.drops["ghost"] == 1
    node.receive(other, other.datagram(Kind.SYN, stale._replace(heartbeat=peer.heartbeat + 50)))
    assert node.state("p") is MemberState.JOINING


def test_local_pause_causes_no_suspicion():
    node, peer = Node(), Peer()
    for _ in range(20):
        node.receive(peer, peer.datagram(Kind.SYN))
        node.tick()
    node.now += 300
    node.tick()
    assert node.state("p") is MemberState.ALIVE
    assert node.core.statistics().health_score == 1
    assert node.core.statistics().lateness_s == pytest.approx(300, abs=1)


def test_member_events_are_emitted_only_on_change():
    node, peer = Node(), Peer()
    node.core.take_events()
    sent = []
    for _ in range(20):
        node.receive(peer, peer.datagram(Kind.SYN))
        node.tick()
        sent += node.core.take_events()
    assert [event.state for event in sent if event.node == "p"] == [
        MemberState.JOINING,
        MemberState.ALIVE,
    ]


def test_member_event_is_emitted_when_the_address_is_known():
    node, peer = Node(), Peer()
    node.receive(peer, peer.datagram(Kind.SYN))
    node.core.take_events()
    addr = delta_of("p", 0, 1, Item("gossip:addr", 1, peer.addr))
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[addr]))
    assert node.core.members()["p"] in node.core.take_events()
    assert node.core.members()["p"].addr == peer.addr


def test_forgotten_node_with_a_lower_incarnation_is_notified():
    node, peer = Node(GossipConfig(interval_s=1.0, forget_s=5.0)), Peer()
    node.receive(peer, peer.datagram(Kind.SYN))
    node.tick(60)
    assert "p" not in node.core.members()
    (answer,) = node.receive(peer, peer.datagram(Kind.SYN, own=peer.digest(WALL_NS - 5), size=200))
    assert peer.decode(answer.datagram)[1].forgotten == [("p", WALL_NS)]
    # Also if the message omits the incarnation.
    omit_own = peer.datagram(Kind.SYN, beats=Heartbeats(0, b"", bytes(8)), omit_own=True, size=200)
    (answer,) = node.receive(peer, omit_own)
    assert peer.decode(answer.datagram)[1].forgotten == [("p", WALL_NS)]
    victim = Node(name="p", incarnation=WALL_NS - 5)
    relay = Peer("n", "10.0.0.1:1")
    victim.core.on_datagram(relay.addr, answer.datagram, NOW, Random(1))
    assert victim.core.incarnation > WALL_NS


def test_forgotten_notice_is_relayed_to_its_subject_once_a_round():
    """Two nodes that have forgotten each other would never learn of it directly."""
    node, holder, victim = Node(), Peer("h"), Peer("v", "10.0.0.3:1")
    addr = delta_of("v", 0, 1, Item("gossip:addr", 1, victim.addr))
    node.receive(victim, victim.datagram(Kind.DELTA, deltas=[addr]))
    notice = Forgotten(NodeId("v"), WALL_NS + 5)

    def relayed(*notices):
        """In the next round, as what comes from one address is answered there only."""
        for notice in notices:
            assert not node.receive(holder, holder.datagram(Kind.DELTA, forgotten=[notice]))
        node.receive(victim, victim.datagram(Kind.DELTA))
        node.now += 1.0
        sent = [
            victim.decode(out.datagram)[1]
            for out in node.core.on_tick(node.now, node.rng)
            if out.addr == victim.addr
        ]
        return [notice for message in sent for notice in message.forgotten]

    assert relayed(notice, notice) == [notice]
    assert relayed() == []
    # An older incarnation than the known one is not relayed.
    assert relayed(Forgotten(NodeId("v"), WALL_NS - 1)) == []
    assert relayed(Forgotten(NodeId("w"), WALL_NS)) == []


def test_relayed_forgotten_notices_are_limited_per_round():
    node, holder = Node(), Peer("h")
    victims = [Peer(f"v{number}", f"10.0.1.{number}:1") for number in range(3 * FORGOTTEN_MAX)]
    for victim in victims:
        addr = delta_of(victim.name, 0, 1, Item("gossip:addr", 1, victim.addr))
        node.receive(victim, victim.datagram(Kind.DELTA, deltas=[addr]))
        notice = Forgotten(NodeId(victim.name), WALL_NS + 5)
        assert not node.receive(holder, holder.datagram(Kind.DELTA, forgotten=[notice]))
    node.now += 1.0
    out = node.core.on_tick(node.now, node.rng)
    notices = [victims[0].decode(sent.datagram)[1].forgotten for sent in out]
    assert sum(map(len, notices)) == FORGOTTEN_MAX


def test_digest_of_a_forgotten_node_is_answered_with_a_notice():
    node, peer, other = Node(GossipConfig(interval_s=1.0, forget_s=5.0)), Peer(), Peer("o")
    node.receive(peer, peer.datagram(Kind.SYN))
    node.tick(60)
    (answer,) = node.receive(other, other.datagram(Kind.SYN, peer.digest(WALL_NS - 5), size=200))
    assert other.decode(answer.datagram)[1].forgotten == [("p", WALL_NS)]


def test_leave_removes_the_nodes_keys():
    node, peer = Node(), Peer()
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[delta_of("p", 0, 1, Item("k", 1, "v"))]))
    node.core.take_events()
    leave = delta_of("p", 1, 2, Item("gossip:left", 2, "1"))
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[leave]))
    assert node.state("p") is MemberState.LEFT
    assert KvEvent("p", "k", None) in node.core.take_events()
    assert node.core.scan("", NOW) == {}
    node.receive(peer, peer.datagram(Kind.SYN))
    assert node.state("p") is MemberState.LEFT
    late = delta_of("p", 2, 3, Item("l", 3, "v"))
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[late]))
    assert not [event for event in node.core.take_events() if isinstance(event, KvEvent)]


def test_leave_is_acknowledged_by_a_digest_that_includes_it():
    node, peer = Node(), Peer()
    node.receive(peer, peer.datagram(Kind.ACK, node.core._own.digest))
    assert not node.core.is_leave_acknowledged
    before = node.core._own.digest
    node.core.leave(node.now)
    node.receive(peer, peer.datagram(Kind.ACK, before))
    assert not node.core.is_leave_acknowledged
    node.receive(peer, peer.datagram(Kind.ACK, node.core._own.digest))
    assert node.core.is_leave_acknowledged
