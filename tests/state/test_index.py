"""The hash index against a dict model, with every kind of hash collision."""

import numpy as np
import pytest

from laminar.state.index import HashIndex

KEYS = 3000


class Indexed:
    """An index of integer keys with given hashes, and the key of each slot."""

    def __init__(self, hashes):
        self.hashes = hashes
        self.index = HashIndex()
        self.slots = {}
        self.key_in = np.zeros(0, np.int64)

    def same(self, keys):
        return lambda rows, slots: self.key_in[slots] == keys[rows]

    def find(self, keys):
        return self.index.find(self.hashes[keys], self.same(keys))

    def add(self, keys):
        """Insert absent keys, which may repeat."""
        first = len(self.key_in)
        self.key_in = np.append(self.key_in, keys)
        if self.index.is_full(len(keys)):
            hashes, slots = self.live()
            self.index.rebuild([(hashes, slots)], len(slots) + len(keys))
        slots = np.arange(first, first + len(keys))
        settled = self.index.insert(self.hashes[keys], slots, self.same(keys))
        assert (self.key_in[settled] == keys).all()
        self.slots.update(zip(keys.tolist(), settled.tolist(), strict=True))
        assert len(np.unique(settled)) == len(np.unique(keys))

    def remove(self, keys):
        slots = np.array([self.slots.pop(key) for key in keys.tolist()], np.int64)
        self.index.remove(self.hashes[keys], slots)

    def live(self):
        keys = np.array([*self.slots], np.int64)
        return self.hashes[keys], np.array([*self.slots.values()], np.int64)


HASHES = {
    "spread": lambda rng: rng.integers(0, 2**64, KEYS, np.uint64),
    "same upper half": lambda rng: rng.integers(0, 2**32, KEYS, np.uint64),
    "few": lambda rng: rng.integers(0, 2**64, KEYS // 10, np.uint64).repeat(10),
    "few places": lambda rng: (
        rng.integers(0, 2**64, KEYS, np.uint64) & np.uint64(0xFFFFFFFF_FFFF800F)
    ),
}


@pytest.mark.parametrize("hashes", HASHES.values(), ids=HASHES)
def test_the_index_matches_a_dict(hashes):
    rng = np.random.default_rng(1)
    indexed = Indexed(hashes(rng))
    for _ in range(12):
        keys = rng.integers(0, KEYS, 400)
        found = indexed.find(keys)
        assert found.tolist() == [indexed.slots.get(key, -1) for key in keys.tolist()]
        indexed.add(keys[found < 0])
        present = np.array([*indexed.slots])
        indexed.remove(rng.choice(present, len(present) // 3, replace=False))
    everything = np.arange(KEYS)
    wanted = [indexed.slots.get(key, -1) for key in everything.tolist()]
    assert indexed.find(everything).tolist() == wanted
