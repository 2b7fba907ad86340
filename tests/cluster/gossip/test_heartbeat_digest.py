"""The compact heartbeat digest is decoded exactly or rejected."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.cluster.gossip.heartbeat_digest import HeartbeatDigest
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import NUMBER_MAX
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.slot import Slot
from laminar.cluster.gossip.versioned_map import VersionedMap

names = st.text("abc", min_size=1, max_size=3)
rows = st.tuples(st.integers(0, 3), st.integers(0, NUMBER_MAX), st.integers(0, 2))
views = st.dictionaries(names, rows, max_size=12)


def digest_of(view, state=MemberState.ALIVE):
    """A digest of nodes with these incarnations, heartbeats and versions."""
    slots = {}
    for name, (incarnation, heartbeat, version) in view.items():
        slots[name] = slot = Slot(name, incarnation, heartbeat, Liveness(0.0, 1.0))
        slot.state = state
        put(slot.keys, version)
    return HeartbeatDigest(slots)


def put(keys: VersionedMap, version):
    for number in range(version):
        keys.set("k", str(number), 0.0)


def beats_of(digest):
    return {slot.node: slot.heartbeat for slot in digest.after("")}


@pytest.mark.slow
@given(views, st.data())
def test_equal_view_decodes_every_heartbeat(view, data):
    known = {
        name: (incarnation, data.draw(near(beat)), version)
        for name, (incarnation, beat, version) in view.items()
    }
    part = digest_of(view).next_part(100)
    decoded = digest_of(known).read(part)
    assert {slot.node: beat for slot, beat in decoded} == {
        name: row[1] for name, row in view.items()
    }


def near(beat):
    return st.integers(max(0, beat - 7), min(NUMBER_MAX, beat + 8))


@pytest.mark.slow
@given(views, views)
def test_heartbeats_of_another_view_are_rejected(one, other):
    identities = [
        {name: (inc, version) for name, (inc, _, version) in view.items()} for view in (one, other)
    ]
    decoded = digest_of(other).read(digest_of(one).next_part(100))
    if identities[0] != identities[1]:
        assert decoded is None


@given(views.filter(bool), st.integers(9, 10**6))
def test_heartbeats_that_are_far_off_are_not_misread(view, off):
    name = min(view)
    incarnation, beat, version = view[name]
    known = {**view, name: (incarnation, (beat + off) % NUMBER_MAX, version)}
    decoded = digest_of(known).read(digest_of(view).next_part(100))
    assert decoded is None or {slot.node: beat for slot, beat in decoded}[name] == beat


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({"a": (1, 5, 0), "b": (2, 5, 0)}, {"a": (2, 5, 0), "b": (1, 5, 0)}),
        ({"a": (1, 5, 1), "b": (1, 5, 0)}, {"a": (1, 5, 0), "b": (1, 5, 1)}),
        ({"a": (1, 5, 0), "bc": (1, 5, 0)}, {"ab": (1, 5, 0), "c": (1, 5, 0)}),
        ({"a": (1, 5, 0)}, {"a": (1, 5, 0), "b": (1, 5, 0)}),
    ],
    ids=["incarnations", "versions", "names", "sizes"],
)
def test_similar_views_are_distinguished(one, other):
    assert digest_of(other).read(digest_of(one).next_part(10)) is None
    assert digest_of(one).read(digest_of(other).next_part(10)) is None


@given(views, st.integers(1, 5))
def test_partial_digests_cover_all_nodes(view, available):
    digest, known = (
        digest_of(view),
        digest_of({name: (i, 0, v) for name, (i, _, v) in view.items()}),
    )
    seen = set()
    for _ in range(-(-len(view) // (2 * available))):
        part = digest.next_part(available)
        assert len(part.low) <= available
        covered = list(beats_of(digest))[part.start : part.start + 2 * len(part.low)]
        seen |= set(covered)
        decoded = known.read(part)
        assert decoded is None or len(decoded) == len(covered)
        assert digest.is_whole(part) is (len(covered) == len(view))
    assert seen == set(view)


@given(views, st.integers(0, 2**63 - 1), st.binary(max_size=20), st.binary(min_size=8, max_size=8))
def test_forged_heartbeats_are_refused(view, start, low, tag):
    digest = digest_of(view)
    part = digest.next_part(100)._replace(start=start, low=low, tag=tag)
    assert digest.read(part) is None


def test_dead_nodes_are_excluded():
    digest = digest_of({"a": (1, 5, 0), "b": (1, 5, 0)})
    slot = digest.after("a")[0]
    slot.state = MemberState.DEAD
    digest.changed()
    assert len(digest) == 1
    assert digest.read(digest_of({"a": (1, 6, 0)}).next_part(10)) == [(digest.after("b")[0], 6)]


@given(views, names)
def test_ring_starts_at_the_successor(view, name):
    ring = [slot.node for slot in digest_of(view).after(name)]
    order = sorted({*view, name})
    place = order.index(name)
    assert ring == order[place + 1 :] + order[:place]
