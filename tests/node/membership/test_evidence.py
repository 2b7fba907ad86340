"""Liveness evidence from data connections."""

from dataclasses import replace

from laminar.cluster.gossip.member import Member, MemberState
from laminar.model import Incarnation, NodeId
from laminar.node.membership.evidence import PROBE_S, Evidence, Silent


def test_only_new_traffic_is_evidence():
    evidence = Evidence()
    assert sorted(evidence.active_peers({"b": 1.0}, {"c": 1.0})) == ["b", "c"]
    assert evidence.active_peers({"b": 1.0}, {"c": 1.0}) == []
    assert evidence.active_peers({"b": 1.0}, {"c": 2.0}) == ["c"]


def test_latest_traffic_of_either_direction_counts():
    evidence = Evidence()
    assert evidence.active_peers({"b": 1.0}, {"b": 3.0}) == ["b"]
    assert evidence.active_peers({"b": 2.0}, {"b": 3.0}) == []


def test_closed_connection_gives_no_evidence():
    evidence = Evidence()
    evidence.active_peers({"b": 1.0}, {"b": 2.0})
    assert evidence.active_peers({}, {}) == []
    assert evidence.active_peers({"b": 2.5}, {}) == ["b"]


def test_suspect_is_probed_for_a_while_unless_dead():
    silent = Silent()
    b, c = (Member(NodeId(name), Incarnation(1), MemberState.SUSPECT, "") for name in "bc")
    assert silent.peers_to_probe([b, c], 0.0) == ["b", "c"]
    b, c = replace(b, state=MemberState.ALIVE), replace(c, state=MemberState.DEAD)
    assert silent.peers_to_probe([b, c], 1.0) == ["b"]
    assert silent.peers_to_probe([b, c], PROBE_S + 1) == []
