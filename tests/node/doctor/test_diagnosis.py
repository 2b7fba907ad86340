"""Diagnoses that real clusters on one machine cannot produce."""

from dataclasses import replace

import pytest

from laminar.cluster.gossip.member import Member, MemberState
from laminar.consensus.statistics import ConsensusStatistics
from laminar.node.doctor.diagnosis import Answer, Findings, Level, diagnose
from laminar.node.doctor.status import Status

A, B = "10.0.0.1:1", "10.0.0.2:1"
MEMBERS = (Member("a", 1, MemberState.ALIVE, A), Member("b", 1, MemberState.ALIVE, B))


def answer(node, *refused):
    return Answer(node=node, status=Status(MEMBERS, refused))


def verdicts_at(findings, level, expected=2):
    verdicts = diagnose(findings, expected)
    return {(it.about, it.text) for it in verdicts if it.level is level}


@pytest.mark.parametrize(
    ("expected", "wrong"),
    [
        (2, ""),
        ({"a", "b"}, ""),
        (3, "; expected: 3"),
        (1, "; expected: 1"),
        ({"a", "c"}, "; missing: c; not expected: b"),
    ],
)
def test_members_must_match_the_expectation(expected, wrong):
    findings = Findings({A: None}, {A: [answer("a")], B: [answer("b")]})
    wanted = {("members", f"2 answered: a, b{wrong}")} if wrong else set()
    assert verdicts_at(findings, Level.WRONG, expected) == wanted


@pytest.mark.parametrize(
    ("expected", "advice"),
    [
        (3, "--seed"),
        ({"a", "b", "c"}, "--seed"),
        (1, "add them to --expect"),
        ({"a"}, "add them to --expect"),
    ],
)
def test_advice_for_missing_or_unexpected_members(expected, advice):
    findings = Findings({A: None}, {A: [answer("a")], B: [answer("b")]})
    (wrong,) = (it for it in diagnose(findings, expected) if it.level is Level.WRONG)
    assert advice in wrong.advice


def test_refusals_are_noted():
    findings = Findings({A: None}, {A: [answer("a")], B: [answer("b", "refused 3 connections")]})
    assert verdicts_at(findings, Level.WRONG) == set()
    assert verdicts_at(findings, Level.NOTE) == {("node b", "refused 3 connections")}


def test_node_without_a_membership_view_is_an_error():
    findings = Findings({A: None}, {A: [answer("a")], B: [Answer(node="b")]})
    (wrong,) = verdicts_at(findings, Level.WRONG)
    assert wrong == ("node b", f"{B}: responds, but does not report its membership view")


def test_name_may_resolve_to_several_nodes():
    findings = Findings({"all:1": None}, {"all:1": [answer("a"), answer("b")]})
    assert verdicts_at(findings, Level.WRONG) == set()
    assert {("node a", "all:1: responds"), ("node b", "all:1: responds")} <= verdicts_at(
        findings, Level.OK
    )


def test_unprobed_addresses_are_an_error():
    findings = Findings({A: None}, {A: [answer("a"), answer("b")]}, unprobed=3)
    ((about, text),) = verdicts_at(findings, Level.WRONG)
    assert (about, text.endswith("3 more addresses were not probed")) == ("members", True)


REPLICA = ConsensusStatistics(
    "a@1", "one", "follower", 3, "a", ("a", "b"), (), 9, 9, 0, {}, (), {}, 2
)


@pytest.mark.parametrize(
    ("a", "b", "wrong"),
    [
        ({}, {}, None),
        ({"leader": None}, {"leader": None}, "no quorum among the voters a, b (a: follower"),
        ({}, {"leader": None}, "not following the leader: b"),
        ({"voters": ("a", "b", "c")}, {}, "not following the leader: c"),
        ({"voters": ("a",)}, {"voters": ("a",), "leader": None}, None),
        ({}, {"cluster": "two"}, "replicas of different clusters: a in one; b in two"),
    ],
)
def test_quorum(a, b, wrong):
    def voter(node, changes):
        replica = replace(REPLICA, replica=f"{node}@1", **changes)
        return [Answer(node, Status(MEMBERS, consensus=replica))]

    found = verdicts_at(Findings({A: None}, {A: voter("a", a), B: voter("b", b)}), Level.WRONG)
    assert [text[: len(wrong or text)] for _, text in found] == ([wrong] if wrong else [])


def test_no_quorum_when_all_voters_have_left():
    findings = Findings({A: None}, {A: [answer("a")], B: [answer("b")]}, voters=("v",))
    assert verdicts_at(findings, Level.WRONG) == {
        ("quorum", "no quorum: none of the voters v responds")
    }
