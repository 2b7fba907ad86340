"""Forged updates about a node, and implausible incarnations."""

import pytest

from laminar.cluster.gossip.messages import NUMBER_MAX, Digest, Forgotten, Item, Kind
from laminar.model import NodeId
from tests.cluster.gossip.harness import NOW, WALL_NS, Node, Peer, delta_of


def test_peers_cannot_change_a_nodes_own_keys():
    node, peer = Node(), Peer()
    node.core.write("k", "1", NOW)
    forgery = delta_of("n", 0, 50, Item("k", 50, "forged"))
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[forgery]))
    assert node.core.read("n", "k", NOW) == "1"
    assert node.drops == {"unknown": 1}


def test_forged_delta_about_itself_renews_the_incarnation():
    """A peer that accepted it sends it back instead of a digest."""
    node, peer = Node(), Peer()
    node.core.write("k", "1", NOW)
    known = delta_of("n", 1, 2, Item("k", 2, "1"))
    old = delta_of("n", 2, 3, Item("k", 3, "forged"), incarnation=WALL_NS - 1)
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[known, old]))
    assert node.core.incarnation == WALL_NS
    forged = delta_of("n", 2, 3, Item("k", 3, "forged"))
    node.receive(peer, peer.datagram(Kind.DELTA, deltas=[forged]))
    assert node.core.incarnation > WALL_NS
    assert node.core.statistics().renewals == 1
    assert node.core.read("n", "k", NOW) == "1"


@pytest.mark.parametrize(
    "forgery",
    [
        (WALL_NS, NUMBER_MAX, 0, 0),
        (WALL_NS, 0, NUMBER_MAX, 0),
        (WALL_NS + 5, 0, 0, 0),
    ],
    ids=["heartbeat", "version", "incarnation"],
)
def test_forged_digest_about_itself_renews_the_incarnation(forgery):
    node, peer = Node(), Peer()
    node.receive(peer, peer.datagram(Kind.SYN, Digest(NodeId("n"), *forgery)))
    assert node.core.incarnation > forgery[0]
    assert node.core.statistics().renewals == 1
    assert node.core.error is None


def test_settled_node_supersedes_a_claim_without_heartbeats():
    node, peer = Node(), Peer()
    node.tick(30)
    for _ in range(20):
        node.receive(peer, peer.datagram(Kind.SYN, Digest(NodeId("n"), WALL_NS + 5, 7, 0, 0)))
        node.tick()
    assert node.core.incarnation > WALL_NS + 5
    assert node.core.error is None


def test_far_future_incarnation_is_refused():
    node, peer = Node(), Peer()
    far = WALL_NS + round(2 * 86_400e9)
    node.receive(peer, peer.datagram(Kind.SYN, Digest(NodeId("x"), far, 0, 0, 0), size=200))
    node.receive(peer, peer.datagram(Kind.SYN, Digest(NodeId("n"), far, 0, 0, 0), size=200))
    node.receive(
        peer, peer.datagram(Kind.SYN, forgotten=[Forgotten(NodeId("n"), NUMBER_MAX)], size=200)
    )
    assert set(node.core.members()) == {"n", "p"}
    assert node.core.incarnation == WALL_NS
    assert node.drops == {"incarnation": 3}
