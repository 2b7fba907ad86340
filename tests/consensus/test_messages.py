"""A replica rejects or handles any message from another replica."""

from contextlib import suppress
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from laminar.config import ConsensusConfig
from laminar.consensus.entries import Entry, PersistentState, Snapshot
from laminar.consensus.lifecycle import Lifecycle
from laminar.consensus.membership import ReplicaSet
from laminar.consensus.messages import (
    AppendReply,
    AppendRequest,
    Envelope,
    JoinReply,
    JoinRequest,
    SnapshotReply,
    SnapshotRequest,
    VoteReply,
    VoteRequest,
    encode,
)
from laminar.errors import ProtocolError

numbers = st.integers(0, 5)
flags = st.booleans()
replicas = st.sampled_from(["a@1", "a@2", "b@1", "b@2", "c@1"])
memberships = st.builds(ReplicaSet, st.lists(replicas, unique=True).map(tuple))


@st.composite
def append_requests(draw):
    previous = draw(numbers)
    entries = tuple(
        Entry(previous + place, draw(numbers), b"x", draw(st.none() | memberships))
        for place in range(1, draw(numbers))
    )
    return AppendRequest(
        draw(numbers), previous, draw(numbers), draw(numbers), draw(numbers), entries
    )


messages = st.one_of(
    st.builds(VoteRequest, numbers, numbers, numbers, flags),
    st.builds(VoteReply, numbers, flags, flags),
    append_requests(),
    st.builds(AppendReply, numbers, flags, numbers, numbers),
    st.builds(
        SnapshotRequest, numbers, numbers, numbers, memberships, numbers, numbers, st.binary()
    ),
    st.builds(SnapshotReply, numbers, numbers, numbers),
    st.builds(JoinRequest),
    st.builds(JoinReply, st.just("mine"), memberships),
)


@given(st.lists(st.tuples(replicas, messages)))
def test_no_message_sequence_crashes_a_replica(received):
    lifecycle = Lifecycle("a@1", "abc", "", ConsensusConfig(), Random(0), 0.0)
    entries = tuple(Entry(index, 1, b"x") for index in (1, 2))
    saved = PersistentState(Snapshot(0, 0, ReplicaSet(("a@1", "b@1", "c@1"))), 1, entries=entries)
    replica = lifecycle.start("mine", saved, 0.0)
    for now, (sender, message) in enumerate(received):
        with suppress(ProtocolError):
            lifecycle.receive(sender[0], encode(Envelope("mine", sender, None, message)), now)
        lifecycle.tick(now)
        output = replica.take(now)
        lifecycle.send(output.messages)
        if output.write is not None:
            replica.written(output.write.number, now)
