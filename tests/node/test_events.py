"""Which events are logged for an operator."""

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


def event_names(changes):
    """The event names for b's states, each given with its incarnation and address."""
    log = event_log()
    events = []
    for state, incarnation, *addr in changes:
        member = replace(B, state=state, incarnation=Incarnation(incarnation))
        events.append(log.member(replace(member, addr=addr[0]) if addr else member))
    return [event and event.event for event in events]


@pytest.mark.parametrize(
    ("changes", "names"),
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
def test_member_changes_map_to_events(changes, names):
    assert event_names(changes) == names


def test_event_has_node_address_and_incarnation():
    log = event_log()
    joined = log.member(B)
    assert (joined.node, joined.addr, joined.incarnation) == ("b", "10.0.0.2:1", 1)
    assert joined.text == "b has joined at 10.0.0.2:1"
    died = log.member(replace(B, state=DEAD, addr=None))
    assert (died.node, died.addr) == ("b", "10.0.0.2:1")
    back = log.member(replace(B, incarnation=Incarnation(2)))
    assert (back.event, back.restarted) == ("returned", True)
    assert back.text == "b has rejoined at 10.0.0.2:1, restarted"


def test_forgotten_member_joins_instead_of_returning():
    log = event_log()
    log.member(B)
    log.check_isolation({}, 0.0)
    assert log.member(replace(B, state=LEFT)).event == "left"
    log.check_isolation({"b": B}, 0.0)
    assert log.member(B).event == "returned"
    log.member(replace(B, state=LEFT))
    log.check_isolation({}, 0.0)
    assert log.member(B).event == "joined"


A = replace(B, node=NodeId("a"))


@pytest.mark.parametrize(
    ("own", "other", "isolated"),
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
def test_isolation_is_reported_periodically(own, other, isolated):
    members = {"a": replace(A, state=own)}
    if other is not None:
        members["b"] = replace(B, state=other)
    log = event_log()
    moments = ISOLATED_S - 1, ISOLATED_S, ISOLATED_S + 1, ISOLATED_S + REPEAT_S
    events = [log.check_isolation(members, now) for now in moments]
    assert [event is not None for event in events] == [False, isolated, False, isolated]
    assert not isolated or "laminar doctor" in events[1].text


def test_own_incarnation_renewal_is_reported_once():
    log = event_log()
    own = A
    newer = replace(own, incarnation=Incarnation(2))
    events = [log.member(member) for member in (own, replace(own, state=JOINING), newer, newer)]
    assert [event and event.event for event in events] == [None, None, "renewed", None]


def test_lost_and_restarted_peers_are_reported():
    log = event_log()
    assert log.peer(PeerEvent(NodeId("b"), PeerState.CONNECTED, "", 0)) is None
    assert log.peer(PeerEvent(NodeId("b"), PeerState.RESTARTED, "", 1)).event == "peer_restarted"
    lost = log.peer(PeerEvent(NodeId("b"), PeerState.LOST, "peer b is lost", 2))
    assert (lost.event, lost.text) == ("peer_lost", "peer b is lost")


def refused(log, now, kind, **counts):
    return [(event.reason, event.count) for event in log.refusals(kind, counts, now)]


def test_refusals_are_reported_at_once_then_rate_limited():
    log = event_log()
    datagrams = "datagrams_refused"
    assert refused(log, 0.0, datagrams) == []
    assert refused(log, 1.0, datagrams, cluster=1) == [("cluster", 1)]
    assert refused(log, 2.0, datagrams, cluster=5) == []
    assert refused(log, 2.0, "connections_refused", cluster=2) == [("cluster", 2)]
    assert refused(log, 1.0 + REPEAT_S, datagrams, cluster=9) == [("cluster", 8)]
    assert refused(log, 1.0 + 2 * REPEAT_S, datagrams, cluster=9) == []


@pytest.mark.parametrize(
    ("kind", "reason", "text"),
    [
        ("datagrams_refused", "cluster", "refused 1 datagram from another cluster"),
        ("connections_refused", "tls", "refused 1 connection with encryption on one side only"),
        ("network_errors", "resolve", "a DNS name of a seed or member could not be resolved"),
    ],
)
def test_refusal_text_describes_the_reason(kind, reason, text):
    (event,) = event_log().refusals(kind, {reason: 1}, 0.0)
    assert event.text.startswith(text)
    assert event.warns


def test_refusal_names_the_source_address():
    (event,) = event_log().refusals("datagrams_refused", {"key": 2}, 0.0, {"key": "10.0.0.7:1"})
    assert event.addr == "10.0.0.7:1"
    assert event.text.startswith(
        "refused 2 datagrams (most recently from 10.0.0.7:1) encrypted with"
    )


def test_benign_refusals_are_not_reported():
    assert refused(event_log(), 0.0, "datagrams_refused", replay=9, late=9, echo=9) == []
    assert refused(event_log(), 0.0, "connections_refused", silent=9) == []
