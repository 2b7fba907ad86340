"""What an operator is told, and what not."""

from dataclasses import replace

import pytest

from laminar.cluster.gossip.member import Member, MemberState
from laminar.model import Incarnation, NodeId
from laminar.node.events import ISOLATED_S, REPEAT_S, EventLog
from laminar.shuffle.peer_events import PeerEvent, PeerState

JOINING, ALIVE, SUSPECT, LEFT, DEAD = MemberState
B = Member(NodeId("b"), Incarnation(1), ALIVE, "10.0.0.2:1")


def event_log():
    return EventLog(NodeId("a"), now=0.0)


def told(changes):
    """The words for b's states, each given with its incarnation and address."""
    it = event_log()
    events = []
    for state, incarnation, *addr in changes:
        member = replace(B, state=state, incarnation=Incarnation(incarnation))
        events.append(it.member(replace(member, addr=addr[0]) if addr else member))
    return [event and event.event for event in events]


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ([(JOINING, 1, None), (ALIVE, 1, None), (ALIVE, 1)], [None, None, "joined"]),
        ([(ALIVE, 1), (ALIVE, 1)], ["joined", None]),
        ([(ALIVE, 1), (SUSPECT, 1), (ALIVE, 1)], ["joined", "suspected", "recovered"]),
        ([(ALIVE, 1), (SUSPECT, 1), (DEAD, 1)], ["joined", "suspected", "died"]),
        ([(ALIVE, 1), (DEAD, 1), (DEAD, 1)], ["joined", "died", None]),
        ([(ALIVE, 1), (LEFT, 1), (JOINING, 2), (ALIVE, 2)], ["joined", "left", None, "returned"]),
        ([(ALIVE, 1), (DEAD, 1), (ALIVE, 1)], ["joined", "died", "returned"]),
        ([(ALIVE, 1), (ALIVE, 2)], ["joined", "restarted"]),
        ([(ALIVE, 1), (ALIVE, 1, "10.0.0.9:1")], ["joined", "moved"]),
        ([(DEAD, 1)], [None]),
        ([(LEFT, 1), (ALIVE, 2)], [None, "joined"]),
        ([(JOINING, 1), (SUSPECT, 1)], [None, None]),
    ],
)
def test_members(changes, words):
    assert told(changes) == words


def test_an_event_has_all_there_is_to_know():
    it = event_log()
    joined = it.member(B)
    assert (joined.node, joined.addr, joined.incarnation) == ("b", "10.0.0.2:1", 1)
    assert joined.text == "b has joined at 10.0.0.2:1"
    died = it.member(replace(B, state=DEAD, addr=None))
    assert (died.node, died.addr) == ("b", "10.0.0.2:1")
    back = it.member(replace(B, incarnation=Incarnation(2)))
    assert (back.event, back.restarted) == ("returned", True)
    assert back.text == "b has rejoined at 10.0.0.2:1, restarted"


def test_who_is_forgotten_comes_anew():
    it = event_log()
    it.member(B)
    it.check_isolation({}, 0.0)
    assert it.member(replace(B, state=LEFT)).event == "left"
    it.check_isolation({"b": B}, 0.0)
    assert it.member(B).event == "returned"
    it.member(replace(B, state=LEFT))
    it.check_isolation({}, 0.0)
    assert it.member(B).event == "joined"


A = replace(B, node=NodeId("a"))


@pytest.mark.parametrize(
    ("own", "other", "alone"),
    [
        (JOINING, None, True),
        (ALIVE, None, False),
        (ALIVE, JOINING, True),
        (ALIVE, SUSPECT, True),
        (ALIVE, DEAD, True),
        (ALIVE, LEFT, False),
        (ALIVE, ALIVE, False),
    ],
)
def test_that_nobody_answers_is_told_now_and_then(own, other, alone):
    members = {"a": replace(A, state=own)}
    if other is not None:
        members["b"] = replace(B, state=other)
    it = event_log()
    moments = ISOLATED_S - 1, ISOLATED_S, ISOLATED_S + 1, ISOLATED_S + REPEAT_S
    told = [it.check_isolation(members, now) for now in moments]
    assert [event is not None for event in told] == [False, alone, False, alone]
    assert not alone or "laminar doctor" in told[1].text


def test_a_newer_incarnation_of_the_node_itself_is_told_once():
    it = event_log()
    own = A
    newer = replace(own, incarnation=Incarnation(2))
    told = [it.member(member) for member in (own, replace(own, state=JOINING), newer, newer)]
    assert [event and event.event for event in told] == [None, None, "renewed", None]


def test_peers_that_are_lost_or_restarted():
    it = event_log()
    assert it.peer(PeerEvent(NodeId("b"), PeerState.CONNECTED, "", 0)) is None
    assert it.peer(PeerEvent(NodeId("b"), PeerState.RESTARTED, "", 1)).event == "peer_restarted"
    lost = it.peer(PeerEvent(NodeId("b"), PeerState.LOST, "peer b is lost", 2))
    assert (lost.event, lost.text) == ("peer_lost", "peer b is lost")


def refused(it, now, kind, **counts):
    return [(event.reason, event.count) for event in it.refusals(kind, counts, now)]


def test_each_reason_is_told_at_once_and_then_now_and_then():
    it = event_log()
    datagrams = "datagrams_refused"
    assert refused(it, 0.0, datagrams) == []
    assert refused(it, 1.0, datagrams, cluster=1) == [("cluster", 1)]
    assert refused(it, 2.0, datagrams, cluster=5) == []
    assert refused(it, 2.0, "connections_refused", cluster=2) == [("cluster", 2)]
    assert refused(it, 1.0 + REPEAT_S, datagrams, cluster=9) == [("cluster", 8)]
    assert refused(it, 1.0 + 2 * REPEAT_S, datagrams, cluster=9) == []


@pytest.mark.parametrize(
    ("kind", "reason", "text"),
    [
        ("datagrams_refused", "cluster", "refused 1 datagram from another cluster"),
        ("connections_refused", "tls", "refused 1 connection with TLS on one side only"),
        ("network_errors", "resolve", "a DNS name of a seed or member could not be resolved"),
    ],
)
def test_the_words_for_a_refusal(kind, reason, text):
    (event,) = event_log().refusals(kind, {reason: 1}, 0.0)
    assert event.text.startswith(text)
    assert event.warns


def test_where_datagrams_came_from_is_told():
    (event,) = event_log().refusals("datagrams_refused", {"key": 2}, 0.0, {"key": "10.0.0.7:1"})
    assert event.addr == "10.0.0.7:1"
    assert event.text.startswith(
        "refused 2 datagrams (most recently from 10.0.0.7:1) encrypted with"
    )


def test_what_is_as_the_network_is_is_not_told():
    assert refused(event_log(), 0.0, "datagrams_refused", replay=9, late=9, echo=9) == []
    assert refused(event_log(), 0.0, "connections_refused", silent=9) == []
