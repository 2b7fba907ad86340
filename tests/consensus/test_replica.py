"""Raft rules that randomized tests rarely exercise."""

from random import Random

import pytest

from laminar.config import ConsensusConfig
from laminar.consensus.entries import Entry, PersistentState, Snapshot
from laminar.consensus.membership import ReplicaSet
from laminar.consensus.messages import (
    AppendReply,
    AppendRequest,
    HandOver,
    SnapshotReply,
    SnapshotRequest,
    VoteReply,
    VoteRequest,
)
from laminar.consensus.replica import Replica, Role
from laminar.errors import Backpressure, ConfigError, NotLeaderError, ProtocolError

CONFIG = ConsensusConfig(election_timeout_s=1.0, heartbeat_s=0.1, entries_kept_max=2)
THREE = ReplicaSet(("a@1", "b@1", "c@1"))


def replica(name="a@1", *, terms=(), membership=THREE, term=None, now=0.0):
    """A replica whose log has entries of ``terms``."""
    entries = tuple(Entry(index, each, b"x") for index, each in enumerate(terms, 1))
    saved = PersistentState(Snapshot(0, 0, membership), max((*terms, term or 0)), entries=entries)
    return Replica(name, saved, CONFIG, Random(0), now)


def step(replica, now):
    """Run the replica's pending actions with an instant disk; return the sent messages."""
    sent = []
    while True:
        output = replica.take(now)
        sent += output.messages
        if output.write is None:
            return sent
        replica.written(output.write.number, now)


def elect(leader, voter="b@1", now=5.0):
    """Have ``voter`` elect ``leader``."""
    leader.tick(now)
    step(leader, now)
    leader.receive(voter, VoteReply(leader.term + 1, True, trial=True), now)
    step(leader, now)
    leader.receive(voter, VoteReply(leader.term, True), now)
    step(leader, now)
    assert leader.role is Role.LEADER


def replies(sent):
    return [message for _, message in sent if isinstance(message, VoteReply | AppendReply)]


def test_a_vote_is_sent_only_after_it_is_persisted():
    voter = replica()
    voter.receive("b@1", VoteRequest(1, 0, 0), 2.0)
    output = voter.take(2.0)
    assert output.messages == []
    assert (output.write.term, output.write.vote) == (1, "b@1")
    voter.written(output.write.number, 2.0)
    assert voter.take(2.0).messages == [("b@1", VoteReply(1, True))]


def test_one_vote_in_a_term():
    voter = replica()
    for candidate, granted in (("b@1", True), ("c@1", False), ("b@1", True)):
        voter.receive(candidate, VoteRequest(1, 0, 0), 2.0)
        assert replies(step(voter, 2.0)) == [VoteReply(1, granted)]


def test_a_reply_from_a_newer_term_makes_a_candidate_a_follower():
    candidate = replica()
    candidate.tick(5.0)
    candidate.receive("b@1", VoteReply(1, True, trial=True), 5.0)
    step(candidate, 5.0)
    assert (candidate.role, candidate.term) == (Role.CANDIDATE, 1)
    candidate.receive("b@1", VoteReply(2, False), 5.0)
    assert (candidate.role, candidate.term) == (Role.FOLLOWER, 2)


def test_a_candidate_with_an_outdated_log_gets_no_vote():
    voter = replica(terms=(1, 1, 2))
    for last_index, last_term, granted in ((9, 1, False), (2, 2, False), (3, 2, True)):
        voter.receive("b@1", VoteRequest(3, last_index, last_term), 2.0)
        assert replies(step(voter, 2.0))[0].granted is granted


@pytest.mark.parametrize("trial", [True, False])
def test_a_partitioned_replica_does_not_disrupt_the_leader(trial):
    follower = replica(term=1)
    follower.receive("b@1", AppendRequest(1, 0, 0, 0, 1), 5.0)
    step(follower, 5.0)
    follower.receive("c@1", VoteRequest(9, 9, 8, trial), 5.9)
    assert not any(reply.granted for reply in replies(step(follower, 5.9)))
    assert (follower.term, follower.leader) == (1, "b@1")


def test_an_isolated_leader_steps_down_before_another_can_be_elected():
    leader = replica()
    elect(leader, now=5.0)
    assert leader.leads_until == 6.0
    number = leader.read()
    leader.tick(6.0)
    assert leader.role is Role.FOLLOWER
    assert leader.take(6.0).lost_reads == [number]
    with pytest.raises(NotLeaderError, match="no leader is known"):
        leader.propose(b"x")


def test_an_entry_of_an_older_term_is_committed_only_with_one_of_its_own():
    """Figure 8 of the Raft paper: a majority has it, and the next leader may overwrite it."""
    leader = replica(terms=(1, 2), term=3)
    elect(leader)
    leader.receive("b@1", AppendReply(leader.term, True, 2), 5.0)
    assert leader.commit == 0
    leader.receive("b@1", AppendReply(leader.term, True, 3), 5.0)
    assert leader.commit == 3


def test_a_read_waits_for_a_round_that_began_after_it():
    leader = replica()
    elect(leader)
    leader.receive("b@1", AppendReply(1, True, 1, round=1), 5.0)
    step(leader, 5.0)
    number = leader.read()
    sent = leader.take(5.01).messages
    newest = max(message.round for _, message in sent)
    leader.receive("b@1", AppendReply(1, True, 1, round=newest - 1), 5.02)
    assert leader.take(5.02).reads == []
    leader.receive("b@1", AppendReply(1, True, 1, round=newest), 5.03)
    assert leader.take(5.03).reads == [(number, 1)]


def test_voters_change_one_at_a_time_and_only_after_catching_up():
    leader = replica()
    elect(leader)
    with pytest.raises(Backpressure, match="not committed"):
        leader.change_membership(THREE.with_learner("d@1"))
    leader.receive("b@1", AppendReply(1, True, 1), 5.0)
    with pytest.raises(ConfigError, match="only one voter can be added or removed"):
        leader.change_membership(ReplicaSet(("a@1", "b@1", "c@1", "d@1", "e@1")))
    for _ in range(5):
        leader.propose(b"x")
    step(leader, 5.0)
    leader.receive("b@1", AppendReply(1, True, 6), 5.0)
    leader.change_membership(THREE.with_learner("d@1"))
    step(leader, 5.0)
    leader.receive("b@1", AppendReply(1, True, 7), 5.0)
    with pytest.raises(Backpressure, match="must first catch up as a learner"):
        leader.change_membership(THREE.with_voter("d@1"))
    leader.receive("d@1", AppendReply(1, True, 7), 5.0)
    leader.change_membership(THREE.with_voter("d@1"))


def test_a_replica_on_a_new_disk_takes_the_place_of_the_old_one():
    leader = replica()
    elect(leader)
    memberships = []
    for _ in range(4):
        leader.receive("b@1", AppendReply(1, True, leader.log.last_index), 5.0)
        leader.receive("c@2", AppendReply(1, True, leader.log.last_index), 5.0)
        leader.admit("c@2")
        step(leader, 5.0)
        memberships.append(leader.log.membership)
    assert memberships == [
        ReplicaSet(("a@1", "b@1", "c@1"), ("c@2",)),
        ReplicaSet(("a@1", "b@1"), ("c@2",)),
        *[ReplicaSet(("a@1", "b@1", "c@2"))] * 2,
    ]


def test_replies_from_a_replaced_disk_do_not_count():
    leader = replica()
    elect(leader)
    leader.receive("b@2", AppendReply(1, True, 1), 5.0)
    leader.receive("c@2", AppendReply(1, True, 1), 5.0)
    assert leader.commit == 0


def test_two_leaders_in_a_term_are_an_error_and_change_nothing():
    follower = replica(term=1)
    follower.receive("b@1", AppendRequest(1, 0, 0, 0, 1), 5.0)
    with pytest.raises(ProtocolError, match="both b@1 and c@1 are leaders"):
        follower.receive("c@1", AppendRequest(1, 0, 0, 0, 1), 5.0)
    assert follower.leader == "b@1"


def test_empty_proposals_and_proposals_beyond_the_log_limit_are_refused():
    leader = replica()
    elect(leader)
    with pytest.raises(ConfigError, match="bytes"):
        leader.propose(b"")
    while leader.log.bytes <= CONFIG.log_bytes_max:
        leader.propose(bytes(CONFIG.message_bytes_max))
    with pytest.raises(Backpressure, match="waiting to be committed"):
        leader.propose(b"x")


def test_a_new_leader_sends_a_snapshot_from_its_beginning():
    follower = replica(term=1)

    def receive(term, offset, part):
        leader = f"{'abc'[term]}@1"
        request = SnapshotRequest(term, 5, 1, THREE, 6, offset, part)
        follower.receive(leader, request, 5.0)
        return step(follower, 5.0)[-1][1]

    assert receive(1, 0, b"ol") == SnapshotReply(1, 5, 2)
    assert receive(1, 2, b"ol") == SnapshotReply(1, 5, 4)
    assert receive(2, 0, b"ne") == SnapshotReply(2, 5, 2)
    assert receive(2, 2, b"west") == AppendReply(2, accepted=True, index=5)
    assert follower.log.snapshot.state == b"newest"


def test_a_commit_notification_gets_no_reply():
    leader, follower = replica(), replica("b@1", terms=(1, 1))
    elect(leader)
    leader.propose(b"x")
    newest = max(message.round for _, message in step(leader, 5.0))
    leader.receive("b@1", AppendReply(1, accepted=True, index=2, round=newest), 5.0)
    (notification,) = [message for voter, message in step(leader, 5.0) if voter == "b@1"]
    follower.receive("a@1", notification, 5.0)
    assert step(follower, 5.0) == []
    assert follower.commit == 2


def test_leadership_is_transferred_to_an_up_to_date_voter():
    leader = replica()
    elect(leader)
    leader.propose(b"x")
    step(leader, 5.0)
    leader.hand_over()
    with pytest.raises(NotLeaderError):
        leader.propose(b"y")
    newest = max(message.round for _, message in step(leader, 5.0))
    for voter, index in (("c@1", 1), ("b@1", 2)):
        leader.receive(voter, AppendReply(1, accepted=True, index=index, round=newest), 5.0)
    assert leader.role is Role.FOLLOWER
    assert step(leader, 5.0) == [("b@1", HandOver(1))]


def test_the_target_of_a_leadership_transfer_is_elected_at_once():
    successor, voter = replica("b@1", term=1), replica("c@1", term=1)
    for follower in (successor, voter):
        follower.receive("a@1", AppendRequest(1, 0, 0, 0, 1), 5.0)
        step(follower, 5.0)
    successor.receive("a@1", HandOver(1), 5.1)
    request = next(message for to, message in step(successor, 5.1) if to == "c@1")
    voter.receive("b@1", request, 5.1)  # despite recent contact with a leader
    assert replies(step(voter, 5.1)) == [VoteReply(2, granted=True)]


@pytest.mark.parametrize(("index_term", "last"), [(1, 5), (2, 3)])
def test_entries_after_a_late_snapshot_are_kept_if_they_match_it(index_term, last):
    """They were acknowledged, so the leader may have committed them."""
    follower = replica(terms=(1,) * 5)
    follower.receive("b@1", SnapshotRequest(2, 3, index_term, THREE, 1, 0, b"s"), 0.0)
    assert replies(step(follower, 0.0)) == [AppendReply(2, True, 3)]
    assert (follower.commit, follower.log.last_index) == (3, last)
