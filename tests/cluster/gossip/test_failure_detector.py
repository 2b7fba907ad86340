"""The failure detector: pings, suspicion, hints and refutation."""

import pytest

from laminar.cluster.gossip.failure_detector import PINGS_MAX
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Hint, Kind
from laminar.cluster.gossip.pending_pings import REPEATS, TIMEOUTS_MIN
from laminar.config import GossipConfig
from tests.cluster.gossip.harness import CONFIG, WALL_NS, KnownPeer, Node, run, settle


def test_unresponsive_peer_is_pinged_again_then_suspect_then_dead():
    node = Node(CONFIG)
    peer = KnownPeer(node)
    settle(node, peer)
    seen = {}
    for _ in range(100):
        sent = run(node, 0.1)
        seen.setdefault(node.state("p"), node.now)
        pings = [peer.decode(out.datagram)[1] for _, out in sent if out.addr == peer.addr]
        if node.state("p") is MemberState.DEAD:
            break
    assert list(seen) == [MemberState.ALIVE, MemberState.SUSPECT, MemberState.DEAD]
    begun = seen[MemberState.DEAD] - 3.5
    assert begun <= seen[MemberState.SUSPECT] - 1.4 <= begun + 0.2
    assert all(message.kind in (Kind.SYN, Kind.PUSH) for message in pings)
    statistics = node.core.statistics()
    assert 7 <= statistics.unanswered <= 9  # pings slow down once the hint was broadcast
    assert (statistics.suspicions, statistics.deaths) == (1, 1)


def test_unresponsive_peer_is_broadcast():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    sent = run(
        node, 4.0, lambda out: other.to_me(out) and node.receive(other, other.datagram(Kind.ACK))
    )
    broadcast = [(at, hint) for at, out in sent for hint in other.hints([out])]
    assert {hint for _, hint in broadcast} == {Hint("p", WALL_NS, peer.heartbeat)}
    pings = [at for at, out in sent if peer.to_me([out], Kind.SYN)]
    assert broadcast[0][0] == pytest.approx(pings[0] + TIMEOUTS_MIN / REPEATS)
    assert node.state("q") is MemberState.ALIVE


def test_evidence_about_an_older_incarnation_is_ignored():
    """A connection to the old incarnation may fail when the new one is already known."""
    node = Node(CONFIG)
    settle(node, KnownPeer(node))
    node.core.unreachable("p", node.now, WALL_NS - 1)
    assert node.state("p") is MemberState.ALIVE
    node.core.unreachable("p", node.now, WALL_NS)
    node.core.reachable("p", node.now, WALL_NS - 1)
    assert node.state("p") is MemberState.SUSPECT
    node.core.reachable("p", node.now, WALL_NS)
    assert node.state("p") is MemberState.ALIVE


def test_ping_carries_the_last_known_heartbeat():
    """So the reply is newer than all the prober knows, and can be gossiped to others."""
    node = Node(CONFIG)
    peer = KnownPeer(node)
    settle(node, peer)
    node.core.unreachable("p", node.now)
    sent = node.core.on_tick(node.now, node.rng)
    assert peer.hints(sent) == [Hint("p", WALL_NS, peer.heartbeat)]
    pings = next(out for out in sent if out.addr == peer.addr)
    victim = Node(name="p", incarnation=WALL_NS)
    victim.core._own.heartbeat = peer.heartbeat
    answers = victim.core.on_datagram("10.0.0.1:1", pings.datagram, victim.now, victim.rng)
    assert peer.decode(answers[0].datagram)[1].digests[0].heartbeat == peer.heartbeat + 1
    assert victim.core.statistics().refutations == 1


def hint_datagram(peer, *hints):
    """A validly sealed datagram with these hints."""
    return peer.datagram(Kind.PUSH, hints=hints)


def test_false_hint_costs_only_a_ping():
    node = Node(CONFIG)
    peer, liar = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, liar)
    node.core.take_events()

    def answer(out):
        for each in (peer, liar):
            if each.to_me(out, Kind.SYN):
                node.receive(each, each.datagram(Kind.SYN_ACK))

    pings = 0
    for _ in range(100):
        run(node, 0.6, answer)
        node.receive(liar, hint_datagram(liar, Hint("p", WALL_NS, peer.heartbeat)))
        sent = run(node, 0.0, answer)
        pings += len(peer.to_me([out for _, out in sent], Kind.SYN))
    assert 30 < pings <= 100  # not right after direct contact
    assert node.core.take_events() == []
    assert node.core.statistics().suspicions == 0


def test_hint_does_not_count_as_a_heartbeat():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    until_dead = 0
    while node.state("p") is not MemberState.DEAD:
        node.receive(other, other.datagram(Kind.ACK))
        node.receive(other, hint_datagram(other, Hint("p", WALL_NS, peer.heartbeat + until_dead)))
        run(node, 0.1)
        until_dead += 1
        assert until_dead < 60


@pytest.mark.parametrize(
    "hint",
    [Hint("nobody", WALL_NS, 1), Hint("p", WALL_NS - 1, 1), Hint("p", WALL_NS + 1, 1)],
    ids=["unknown", "older", "newer"],
)
def test_hint_about_another_incarnation_is_ignored(hint):
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    run(node, 0.0)
    before = node.core.due
    node.receive(other, hint_datagram(other, hint))
    assert node.core.due == before


def test_pings_caused_by_hints_are_limited():
    node = Node(GossipConfig(interval_s=1.0, nodes_max=1000))
    other = KnownPeer(node, "q", "10.0.0.3:1")
    names = [f"x{number}" for number in range(2 * PINGS_MAX)]
    for name in names:
        KnownPeer(node, name, f"10.0.1.{name[1:]}:1")
    node.now += 0.4
    node.core.on_tick(node.now, node.rng)
    node.now += 0.2
    hints = [Hint(name, WALL_NS, 1) for name in names]
    for hint in hints:
        node.receive(other, hint_datagram(other, hint))
    assert len(node.core._detector.pings) <= PINGS_MAX


def test_node_refutes_a_hint_about_itself():
    node = Node(CONFIG)
    other = KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, other)
    beat = node.core._own.heartbeat
    node.receive(other, hint_datagram(other, Hint("n", WALL_NS, beat)))
    sent = [out for _, out in run(node, 0.2)]
    heartbeats = [message.digests[0].heartbeat for message in other.to_me(sent, Kind.PUSH)]
    assert heartbeats
    assert max(heartbeats) > beat
    assert node.core.statistics().refutations == 1
    # An outdated hint is not worth a broadcast.
    node.receive(other, hint_datagram(other, Hint("n", WALL_NS, beat - 1)))
    assert node.core.statistics().refutations == 1


def test_hint_with_a_future_heartbeat_renews_the_incarnation():
    node = Node(CONFIG)
    other = KnownPeer(node, "q", "10.0.0.3:1")
    node.receive(other, hint_datagram(other, Hint("n", WALL_NS, node.core._own.heartbeat + 1)))
    assert node.core.incarnation > WALL_NS


def test_recovery_of_a_suspect_is_broadcast():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    node.core.unreachable("p", node.now)
    run(node, 1.0, lambda out: other.to_me(out) and node.receive(other, other.datagram(Kind.ACK)))
    node.receive(other, other.datagram(Kind.PUSH, peer.digest()))
    broadcast = [m for _, out in run(node, 0.2) for m in other.to_me([out], Kind.PUSH)]
    assert ("p", peer.heartbeat) in [(d.node, d.heartbeat) for m in broadcast for d in m.digests]


def test_peer_with_indirect_heartbeats_is_not_declared_dead():
    """A peer that only others can reach is pinged for a while, then no longer."""
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    pings = []
    for _ in range(40):
        sent = [out for _, out in run(node, 0.5)]
        pings.append(len([m for m in peer.to_me(sent) if m.hints and m.kind is Kind.SYN]))
        node.receive(other, other.datagram(Kind.ACK, peer.digest()))
        assert node.state("p") is not MemberState.DEAD
    assert sum(pings[:16]) > 10
    assert sum(pings[-10:]) == 0
    # From then on only its heartbeat decides.
    for _ in range(30):
        run(node, 1.0)
        node.receive(other, other.datagram(Kind.ACK))
    assert node.state("p") is MemberState.DEAD


def test_hint_causes_no_ping_after_recent_contact():
    node = Node(CONFIG)
    peer, other = KnownPeer(node), KnownPeer(node, "q", "10.0.0.3:1")
    settle(node, peer, other)
    node.receive(peer, peer.datagram(Kind.ACK))
    before = node.core.due
    node.receive(other, hint_datagram(other, Hint("p", WALL_NS, peer.heartbeat)))
    assert node.core.due == before
