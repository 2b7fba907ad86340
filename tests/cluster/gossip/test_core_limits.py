"""Limits on replies to unverified addresses, and on the state that peers can cause."""

from random import Random

import pytest

from laminar.cluster.gossip.messages import Digest, Heartbeats, Item, Kind
from laminar.config import GossipConfig
from laminar.model import NodeId
from tests.cluster.gossip.harness import NOW, WALL_NS, Node, Peer, delta_of, join


def test_unverified_address_gets_a_limited_reply():
    node, peer = Node(), Peer()
    for number in range(50):
        node.core.write(f"k{number}", "x" * 300, NOW)
    lacking = Digest(NodeId("n"), WALL_NS, 0, 0, 0)
    request = peer.datagram(Kind.SYN, lacking, size=200)
    answers = node.receive(peer, request)
    assert sum(len(answer.datagram) for answer in answers) <= len(request)
    join(node, peer)
    request = peer.datagram(Kind.SYN, lacking, size=200)
    assert len(node.receive(peer, request)) == node.config.delta_datagrams_max
    peer.addr = "10.0.0.66:1"
    assert len(node.receive(peer, peer.datagram(Kind.SYN, lacking, size=200))) == 1


@pytest.mark.parametrize("kind", Kind)
def test_reply_to_an_unverified_address_is_not_amplified(kind):
    """The source address may be spoofed, unless it is that of a member."""
    node, victim = Node(), Peer()
    for number in range(50):
        node.core.write(f"k{number}", "x" * 300, NOW)
    lacking = Digest(NodeId("n"), WALL_NS, 0, 0, 0)
    answered = 0
    for size in range(0, 1100, 7):
        for request in (
            victim.datagram(kind, lacking, size=size),
            victim.datagram(kind, size=size, beats=Heartbeats(0, b"", bytes(8)), omit_own=True),
        ):
            answers = node.receive(victim, request)
            assert sum(len(answer.datagram) for answer in answers) <= len(request)
            answered += bool(answers)
    assert bool(answered) is (kind is not Kind.DELTA)


def test_short_forged_datagrams_get_no_reply():
    node, rng = Node(), Random(17)
    assert not any(node.receive(Peer(), rng.randbytes(17)) for _ in range(10_000))


@pytest.mark.parametrize("kind", [Kind.ACK, Kind.DELTA])
def test_final_message_of_an_exchange_is_not_answered(kind):
    node, peer = Node(), Peer()
    assert node.receive(peer, peer.datagram(kind)) == []


def test_spoofed_sender_is_refused():
    node, peer = Node(), Peer()
    assert node.receive(peer, peer.datagram(Kind.SYN, own=Peer("q").digest())) == []
    assert node.drops == {"sender": 1}
    assert set(node.core.members()) == {"n"}


def test_member_count_is_limited():
    node, peer = Node(GossipConfig(nodes_max=3)), Peer()
    node.receive(
        peer, peer.datagram(Kind.SYN, *(Peer(f"x{number}").digest() for number in range(5)))
    )
    assert set(node.core.members()) == {"n", "p", "x0"}
    assert node.drops == {"nodes": 4}


def test_replica_slot_size_is_limited():
    node, peer = Node(GossipConfig(slot_bytes_max=1000, keys_max=5, tombstones_max=2)), Peer()
    node.receive(peer, peer.datagram(Kind.SYN))
    for number in range(10):
        item = Item(f"k{number}", number + 1, "v" * 300)
        node.receive(
            peer, peer.datagram(Kind.DELTA, deltas=[delta_of("p", number, number + 1, item)])
        )
    assert len(node.core.scan("k", NOW)["p"]) == 6
    assert node.drops["full"] == 1


def test_entry_too_large_to_relay_is_refused():
    """It would block all later entries."""
    node, peer, other = Node(), Peer(), Peer("q", "10.0.0.3:1")
    join(node, peer)
    join(node, other)
    large = Item("k", 2, "v" * node.core.entry_bytes_max)
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[delta_of("p", 1, 2, large)]))
    assert node.drops == {"large": 1}
    node.receive(other, other.datagram(Kind.DELTA, deltas=[delta_of("q", 1, 2, Item("k", 2, "v"))]))
    request = [Digest(NodeId(name), WALL_NS, 0, 0, 0) for name in "pq"]
    answers = node.receive(peer, peer.datagram(Kind.SYN, *request))
    sent = [delta for answer in answers for delta in peer.decode(answer.datagram)[1].deltas]
    assert [delta.node for delta in sent for item in delta.items if item.key == "k"] == ["q"]


def test_tombstones_are_dropped_by_the_owner_and_by_copies_when_they_are_old():
    node, peer = Node(GossipConfig(interval_s=1.0, tombstone_s=30.0)), Peer()
    for number in range(5):
        node.core.write(f"k{number}", "v", node.now)
        node.core.delete(f"k{number}", node.now)
    gone = [Item(f"k{number}", number + 1, None) for number in range(5)]
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[delta_of("p", 0, 5, *gone)]))
    maps = [node.core._own.keys, node.core._view.slots["p"].keys]
    assert [keys.tombstones for keys in maps] == [5, 5]
    for _ in range(35):
        node.receive(peer, peer.datagram(Kind.SYN))
        node.tick()
    assert [(len(keys), keys.gc_version) for keys in maps] == [(1, 11), (0, 5)]


def test_replica_tombstones_are_limited():
    node, peer = Node(GossipConfig(tombstones_max=4)), Peer()
    node.receive(peer, peer.datagram(Kind.SYN))
    for number in range(50):
        item = Item(f"k{number}", number + 1, None)
        node.receive(
            peer, peer.datagram(Kind.DELTA, deltas=[delta_of("p", number, number + 1, item)])
        )
    keys = node.core._view.slots["p"].keys
    assert (keys.tombstones, keys.gc_version, keys.max_version) == (4, 46, 50)


def test_forgotten_nodes_are_limited():
    node = Node(GossipConfig(interval_s=1.0, forget_s=1.0, forgotten_max=3))
    for number in range(10):
        peer = Peer(f"x{number}")
        node.receive(peer, peer.datagram(Kind.SYN))
        while len(node.core.members()) > 1:
            node.tick()
    assert list(node.core._view.forgotten) == ["x7", "x8", "x9"]
