"""Broadcasts of changes and leaves."""

from laminar.cluster.gossip.core import LEAVING_ROUNDS
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Digest, Heartbeats, Item, Kind
from tests.cluster.gossip.harness import CONFIG, WALL_NS, KnownPeer, Node, delta_of, run, settle


def test_change_is_pushed_at_once_with_its_delta():
    node = Node(CONFIG)
    peer = KnownPeer(node)
    settle(node, peer)
    node.core.write("k", "v", node.now)
    assert node.core.due <= node.now
    (push,) = peer.to_me(node.core.on_tick(node.now, node.rng), Kind.PUSH)
    assert [item.key for delta in push.deltas for item in delta.items] == ["k"]
    assert push.heartbeats is None


def test_push_is_answered_only_if_it_leaves_a_gap():
    node = Node(CONFIG)
    peer = KnownPeer(node)
    settle(node, peer)
    assert node.receive(peer, peer.datagram(Kind.PUSH)) == []
    update = delta_of("p", 1, 2, Item("k", 2, "v"))
    own = peer.digest(versions=(2, 0))
    assert node.receive(peer, peer.datagram(Kind.PUSH, own=own, deltas=[update])) == []
    assert node.core.read("p", "k", node.now) == "v"
    # An earlier delta is missing, and is requested.
    own = peer.digest(versions=(5, 0))
    late = delta_of("p", 4, 5, Item("k", 5, "w"))
    (answer,) = node.receive(peer, peer.datagram(Kind.PUSH, own=own, deltas=[late]))
    wanted = peer.decode(answer.datagram)[1].digests[1]
    assert (wanted.node, wanted.max_version) == ("p", 2)


def test_leaving_node_gossips_faster():
    node = Node(CONFIG)
    peer = KnownPeer(node)
    settle(node, peer)
    node.core.leave(node.now)
    sent = run(node, 1.0)
    assert len([1 for _, out in sent if peer.to_me([out], Kind.SYN)]) >= LEAVING_ROUNDS - 2
    first = peer.to_me([sent[0][1]])[0]
    assert first.deltas or first.digests[0].max_version == 2
    assert not node.core.is_leave_acknowledged
    node.receive(peer, peer.datagram(Kind.SYN_ACK, node.core._own.digest))
    assert node.core.is_leave_acknowledged


def test_digest_of_a_dead_node_is_not_gossiped():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    while node.state("p") is not MemberState.DEAD:
        run(node, 0.5)
        node.receive(other, other.datagram(Kind.ACK))
    stale = Digest("p", WALL_NS, 0, 0, 0)
    (answer,) = node.receive(
        other, other.datagram(Kind.SYN, stale, beats=Heartbeats(0, b"", bytes(8)))
    )
    assert {digest.node for digest in other.decode(answer.datagram)[1].digests} == {"n"}
