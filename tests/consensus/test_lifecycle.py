"""How a replica bootstraps or joins its cluster, and which messages it accepts."""

from random import Random

import pytest

from laminar.config import ConsensusConfig
from laminar.consensus.entries import PersistentState, Snapshot
from laminar.consensus.lifecycle import Lifecycle
from laminar.consensus.membership import ReplicaSet
from laminar.consensus.messages import AppendRequest, Envelope, encode
from laminar.errors import ProtocolError


def new_lifecycle(replica, voters="abc"):
    return Lifecycle(replica, voters, f"of {replica}", ConsensusConfig(), Random(0), 0.0)


def exchange(*lifecycles, now=0.0):
    """Deliver messages among ``lifecycles`` until none is left."""
    by_node = {lifecycle.id[0]: lifecycle for lifecycle in lifecycles}
    for lifecycle in lifecycles:
        lifecycle.tick(now)
    messages = [(lifecycle, each) for lifecycle in lifecycles for each in lifecycle.take_messages()]
    while messages:
        sender, (node, data) = messages.pop(0)
        if node in by_node:
            by_node[node].receive(sender.id[0], data, now)
            messages += [(by_node[node], each) for each in by_node[node].take_messages()]


def join(lifecycle):
    saved = PersistentState(Snapshot(0, 0, lifecycle.join_reply.membership))
    lifecycle.start(lifecycle.join_reply.cluster, saved, 0.0)


def test_a_cluster_is_bootstrapped_once_all_voters_are_present():
    a, b, c = map(new_lifecycle, ("a@1", "b@1", "c@1"))
    exchange(a, b)
    assert (a.join_reply, b.join_reply) == (None, None)
    exchange(a, b, c, now=2.0)
    assert a.join_reply.membership == ReplicaSet(("a@1", "b@1", "c@1"), version=2)
    join(a)
    exchange(a, b, c, now=4.0)
    assert b.join_reply == c.join_reply
    assert b.join_reply.cluster == "of a@1"


def test_a_blank_disk_joins_the_existing_cluster_instead_of_bootstrapping():
    a, b, c = map(new_lifecycle, ("a@1", "b@1", "c@1"))
    for now, lifecycle in enumerate((a, b, c)):
        exchange(a, b, c, now=2.0 * now)
        join(lifecycle)
    wiped = new_lifecycle("a@2")
    exchange(wiped, c)
    assert wiped.join_reply.cluster == "of a@1"
    assert "a@2" not in wiped.join_reply.membership.replicas


def test_a_single_voter_bootstraps_alone():
    alone = new_lifecycle("a@1", "a")
    exchange(alone)
    assert alone.join_reply.membership.voters == ("a@1",)


REFUSED = [
    (Envelope("another", "b@1", "a@1", AppendRequest(9, 0, 0, 0, 1)), "cluster"),
    (Envelope("mine", "b@1", "a@0", AppendRequest(9, 0, 0, 0, 1)), "recipient"),
    (Envelope("mine", "c@1", "a@1", AppendRequest(9, 0, 0, 0, 1)), "consensus"),
]


@pytest.mark.parametrize(("envelope", "reason"), REFUSED)
def test_a_wrong_cluster_recipient_or_sender_is_refused(envelope, reason):
    lifecycle = new_lifecycle("a@1")
    replica = lifecycle.start(
        "mine", PersistentState(Snapshot(0, 0, ReplicaSet(("a@1", "b@1")))), 0.0
    )
    with pytest.raises(ProtocolError) as caught:
        lifecycle.receive("b", encode(envelope), 5.0)
    assert caught.value.reason == reason
    assert replica.term == 0


def test_a_malformed_message_raises_protocol_error():
    lifecycle = new_lifecycle("a@1")
    for data in (
        b"",
        b"\xc1",
        encode(Envelope("mine", "b@1", None, AppendRequest(1, 0, 0, 0, 1)))[:-1],
    ):
        with pytest.raises(ProtocolError):
            lifecycle.receive("b", data, 0.0)


def test_the_leader_migrates_a_log_of_cluster_version_1():
    lifecycle, members = new_lifecycle("a@1", "a"), ReplicaSet(("a@1",), ("b@1",), version=1)
    replica = lifecycle.start("mine", PersistentState(Snapshot(0, 0, members)), 0.0)
    for step in range(10):
        now = step / 100
        lifecycle.tick(now)
        if (write := replica.take(now).write) is not None:
            replica.written(write.number, now)
    assert replica.log.membership_at(replica.commit) == ReplicaSet(("a@1",), ("b@1",), version=2)
