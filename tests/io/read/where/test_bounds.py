"""Invariant: the bound after a prefix is greater than every value with that prefix."""

from itertools import product

import pytest

from laminar.io.read.where.bounds import after_prefix

CHARACTERS = ["\0", "a", "\ud7ff", "\ue000", "\U0010ffff"]
BYTES = [b"\0", b"a", b"\xfe", b"\xff"]


def words(alphabet):
    empty = alphabet[0][:0]
    return [empty.join(word) for length in range(3) for word in product(alphabet, repeat=length)]


@pytest.mark.parametrize(
    ("alphabet", "without_successor"), [(CHARACTERS, "\ud7ff\U0010ffff"), (BYTES, b"\xff")]
)
def test_the_bound_follows_all_values_with_the_prefix(alphabet, without_successor):
    def stored(value):
        return value.encode() if isinstance(value, str) else value

    for prefix in words(alphabet):
        bound = after_prefix(prefix)
        assert (bound is None) == (set(prefix) <= set(without_successor)), prefix
        if bound is not None:
            assert all(stored(prefix + rest) < stored(bound) for rest in words(alphabet)), prefix
