"""Rounds exchange only heartbeats while views are equal, and digests otherwise."""

from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Heartbeats, Hint, Kind
from tests.cluster.gossip.harness import CONFIG, WALL_NS, KnownPeer, Node, Peer, run, settle


def next_heartbeat_syn(node, peer):
    """The node's next SYN to the peer that carries heartbeats."""
    for _ in range(10):
        for _, out in run(node, 1.0):
            for message in peer.to_me([out], Kind.SYN):
                if message.heartbeats is not None:
                    return message
        node.receive(peer, peer.datagram(Kind.ACK))
    raise AssertionError("no SYN")


def test_where_views_are_equal_only_heartbeats_travel():
    node = Node(CONFIG)
    peer = KnownPeer(node)
    syn = next_heartbeat_syn(node, peer)
    while syn.digests:  # updates are gossiped for some rounds
        node.receive(peer, peer.datagram(Kind.SYN, beats=node.core._view.heartbeats.part(0, 2)))
        syn = next_heartbeat_syn(node, peer)
    assert syn.deltas == []
    assert len(syn.heartbeats.low) == 1
    own = peer.digest()
    node.receive(peer, peer.datagram(Kind.ACK, own=own))
    equal = node.core._view.heartbeats.part(0, 2)
    (answer,) = node.receive(peer, peer.datagram(Kind.SYN, own=own, beats=equal))
    message = peer.decode(answer.datagram)[1]
    assert len(message.digests) == 1
    assert message.heartbeats is None  # nothing new
    node.core._own.heartbeat += 1
    (answer,) = node.receive(peer, peer.datagram(Kind.SYN, own=own, beats=equal))
    message = peer.decode(answer.datagram)[1]
    assert message.digests == []  # the heartbeats stand for it
    assert message.heartbeats.low != equal.low


def test_matching_heartbeats_count_as_direct_contact():
    node = Node(CONFIG)
    peer = KnownPeer(node)
    settle(node, peer)
    run(node, 2.4)
    assert "p" in node.core._detector.pings
    node.core._view.slots["p"].heartbeat += 1
    beats = node.core._view.heartbeats.part(0, 2)
    node.core._view.slots["p"].heartbeat -= 1
    node.receive(peer, peer.datagram(Kind.SYN, beats=beats, omit_own=True))
    assert "p" not in node.core._detector.pings
    # But not if they are of another view.
    run(node, 2.4)
    assert "p" in node.core._detector.pings
    wrong = beats._replace(tag=bytes(8))
    node.receive(peer, peer.datagram(Kind.SYN, beats=wrong, omit_own=True))
    assert "p" in node.core._detector.pings


def test_heartbeats_sent_under_the_own_id_are_refused():
    node = Node(CONFIG)
    beats = node.core._view.heartbeats.part(0, 2)
    duplicate = Peer("n", "10.0.0.9:1")
    assert node.receive(duplicate, duplicate.datagram(Kind.SYN, beats=beats, omit_own=True)) == []
    assert node.drops == {"echo": 1}


def test_suspicions_are_sent_where_views_differ():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    while node.state("p") is not MemberState.DEAD:
        run(node, 0.5)
        node.receive(other, other.datagram(Kind.ACK))
    (answer,) = node.receive(other, other.datagram(Kind.SYN, beats=Heartbeats(0, b"", bytes(8))))
    assert other.hints([answer]) == [Hint("p", WALL_NS, peer.heartbeat)]


def test_where_views_differ_digests_travel():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    mismatched = Heartbeats(0, bytes(3), bytes(8))
    (answer,) = node.receive(peer, peer.datagram(Kind.SYN, beats=mismatched))
    message = peer.decode(answer.datagram)[1]
    assert {digest.node for digest in message.digests} == {"n", "q"}
    assert message.heartbeats is None


def test_heartbeats_of_another_view_change_nothing():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    before = {slot.node: slot.heartbeat for slot in node.core._view.others()}
    beats = node.core._view.heartbeats.part(0, 3)
    forged = beats._replace(low=bytes((low + 5) & 0xFF for low in beats.low))
    node.receive(peer, peer.datagram(Kind.SYN_ACK, beats=forged))
    after = {slot.node: slot.heartbeat for slot in node.core._view.others()}
    assert after == {**before, "p": peer.heartbeat}
    assert node.core.incarnation == WALL_NS


def test_forged_own_heartbeat_renews_the_incarnation():
    node = Node(CONFIG)
    peer = KnownPeer(node)
    own = node.core._own
    own.heartbeat += 5
    beats = node.core._view.heartbeats.part(0, 2)
    own.heartbeat -= 5
    node.receive(peer, peer.datagram(Kind.SYN, beats=beats))
    assert node.core.incarnation > WALL_NS
