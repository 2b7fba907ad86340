"""The data-driven tests of etcd's Raft library for quorums and membership changes."""

import re
from pathlib import Path

import pytest

from laminar.consensus.leadership import follow
from laminar.consensus.membership import ReplicaSet, check_change, count_votes, majority_reached
from laminar.errors import ConfigError

DATA = Path(__file__).parent / "etcd_raft"
VOTES = {"y": True, "n": False}
RESULTS = {True: "VoteWon", False: "VoteLost", None: "VotePending"}


def cases(name):
    """The tests in a file: a command line, its input, and what is expected."""
    text = re.sub(r"^#.*\n", "", (DATA / f"{name}.txt").read_text(), flags=re.MULTILINE)
    found = re.findall(r"^(\S.*)\n((?:\S.*\n)*?)----\n((?:.*\S.*\n)*)", text, flags=re.MULTILINE)
    assert len(found) == text.count("----\n")
    return found


def arguments(command):
    """``cfg=(1, 2) idx=(_,5)`` as lists."""
    pairs = re.findall(r"(\w+)=\(?([^)=]*?)\)?(?= \w+=|$)", command)
    return {key: [value.strip() for value in values.split(",")] for key, values in pairs}


def quorums(command):
    """Each majority that is needed, and what is known of each voter."""
    given = arguments(command)
    halves = [given[key] for key in ("cfg", "cfgj") if given.get(key, ["zero"]) != ["zero"]]
    voters = list(dict.fromkeys(voter for half in halves for voter in half))
    known = given.get("idx") or given.get("votes") or []
    assert len(known) == len(voters)
    return halves, {
        voter: value for voter, value in zip(voters, known, strict=True) if value != "_"
    }


@pytest.mark.parametrize("name", ["majority_commit", "joint_commit"])
def test_the_quorum_commit_index_matches_etcd(name):
    for command, _, expected in cases(name):
        halves, known = quorums(command)
        values = {voter: int(index) for voter, index in known.items()}
        if halves:  # we have no empty majorities
            reached = min(majority_reached(values, tuple(half)) for half in halves)
            assert reached == int(expected.splitlines()[-1]), command


@pytest.mark.parametrize("name", ["majority_vote", "joint_vote"])
def test_the_vote_result_matches_etcd(name):
    for command, _, expected in cases(name):
        halves, known = quorums(command)
        votes = {voter: VOTES[vote] for voter, vote in known.items()}
        results = {count_votes(votes, tuple(half)) for half in halves}
        both = False if False in results else None if None in results else True
        assert RESULTS[both] == expected.strip(), command


CHANGES = {
    "v": ReplicaSet.with_voter,
    "l": ReplicaSet.with_learner,
    "r": ReplicaSet.without,
    "u": lambda membership, _: membership,
}


@pytest.mark.parametrize(
    "name", ["simple_idempotency", "simple_promote_demote", "simple_safety", "update", "zero"]
)
def test_simple_membership_changes_match_etcd(name):
    membership, progress = ReplicaSet(()), {}
    for number, (command, changes, expected) in enumerate(cases(name)):
        assert command == "simple"
        after = membership
        for change in changes.split():
            if change[1:] != "0":  # etcd's id for no node
                after = CHANGES[change[0]](after, change[1:])
        try:
            check_change(membership, after)
        except ConfigError as error:
            refusal = "removed all voters" if "last voter" in str(error) else "more than one voter"
            assert expected.startswith(refusal)
            continue
        membership, progress = after, follow(progress, after, max(number, 1))
        assert describe(membership, progress) == expected


def describe(membership, progress):
    """The membership and progress in etcd's format."""
    learners = f" learners=({' '.join(membership.learners)})" if membership.learners else ""
    lines = [f"voters=({' '.join(membership.voters)}){learners}"]
    for replica in sorted(progress):
        role = " learner" if replica in membership.learners else ""
        known = progress[replica]
        lines.append(f"{replica}: StateProbe match={known.match} next={known.next}{role}")
    return "\n".join([*lines, ""])
