"""Round-robin selection of the digests that fit a datagram."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from laminar.cluster.gossip.digest_rotation import Rotation


def taken(rotation, capacity):
    turn = []

    def fits(node):
        if len(turn) == capacity:
            return False
        turn.append(node)
        return True

    rotation.take(fits)
    return turn


@given(st.integers(1, 40), st.integers(1, 10), st.integers(0, 2**32))
def test_each_node_is_taken_once_per_cycle(size, capacity, seed):
    rotation, rng = Rotation(), Random(seed)
    names = [f"n{number}" for number in range(size)]
    for name in names:
        rotation.add(name, rng)
        rotation.add(name, rng)
    assert len(rotation) == size
    turns = []
    while len(turns) < size:
        turns += taken(rotation, min(capacity, size))
    assert sorted(turns[:size]) == sorted(names)


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 9)), max_size=60), st.integers(0, 2**32))
def test_rotation_tracks_additions_and_removals(changes, seed):
    rotation, rng, present = Rotation(), Random(seed), set()
    for added, node in changes:
        if added:
            rotation.add(node, rng)
            present.add(node)
        else:
            rotation.discard(node)
            present.discard(node)
        taken(rotation, 2)
        assert set(taken(rotation, 100)) == present
        assert len(rotation) == len(present)
