"""The permutation is a bijection that never changes, and passes for a uniform one."""

from collections import Counter

import numpy as np
import pytest

from laminar.partition.hash_names import PERMUTATION_VERSION
from laminar.partition.permutation import Permutation
from tests.partition.permutation_reference import reference_permutation

GOLDEN = {
    (7, 10): [1, 7, 8, 4],
    (0, 65536): [22516, 18405, 45208, 57341],
    (7, 65537): [40476, 59642, 53891, 2684],
    (-1, 1000000): [896134, 256953, 50792, 439094],
    (18446744073709551615, 5000000000): [4159664992, 3494917649, 4993213813, 518417068],
}
"""By seed and row count: the positions of the first four rows. Never regenerate these."""


def assert_uniform(counts):
    """A chi-squared test on both sides, because a stride would be too even."""
    counts = np.asarray(counts)
    freedom = counts.size - 1
    statistic = ((counts - counts.mean()) ** 2 / counts.mean()).sum()
    assert abs(statistic - freedom) < 5 * (2 * freedom) ** 0.5


def cells(first, second, size=48):
    return np.bincount(first * size + second, minlength=size * size)


@pytest.mark.parametrize(("seed", "rows"), GOLDEN)
def test_version_1_never_changes(seed, rows):
    assert PERMUTATION_VERSION == 1
    permutation, position_of = Permutation(seed, rows), reference_permutation(seed, rows)
    assert permutation.positions(0, 4).tolist() == GOLDEN[seed, rows]
    last = range(max(0, rows - 2000), rows)
    assert permutation.positions(last.start, rows).tolist() == list(map(position_of, last))


@pytest.mark.parametrize("rows", [0, 1, 2, 65_536, 65_537, 131_071, 131_072, 131_073, 1_000_003])
def test_each_position_occurs_once_however_the_rows_are_cut(rows):
    permutation, cut = Permutation(rows, rows), rows // 3
    positions = permutation.positions(0, rows)
    assert np.array_equal(np.sort(positions), np.arange(rows))
    assert np.array_equal(permutation.positions(cut, rows), positions[cut:])


def test_all_orders_of_few_rows_are_equally_likely():
    orders = Counter(Permutation(seed, 5).positions(0, 5).tobytes() for seed in range(6000))
    assert len(orders) == 120
    assert_uniform(list(orders.values()))


@pytest.mark.slow
@pytest.mark.parametrize("rows", [60_000, 65_568, 262_176])
@pytest.mark.parametrize("seed", range(3))
def test_a_position_says_nothing_about_the_row_or_its_neighbours(seed, rows):
    numbers = np.arange(rows)
    positions = Permutation(seed, rows).positions(0, rows).astype(np.int64)
    next_seed = Permutation(seed + 1, rows).positions(0, rows).astype(np.int64)
    assert_uniform(cells(positions * 48 // rows, next_seed * 48 // rows))
    for order in (positions, np.argsort(positions)):  # neighbours in the input, and in the output
        shards, places = order * 48 // rows, order % 48
        for parts in (shards, places):
            assert_uniform(cells(numbers * 48 // rows, parts))
            assert_uniform(cells(numbers % 48, parts))
        for lag in (1, 2, 256, 512):
            assert_uniform(cells(shards[lag:], shards[:-lag]))
            assert_uniform(cells(places[lag:], places[:-lag]))
            distances = (order[lag:] - order[:-lag]) % rows
            assert_uniform(np.bincount(distances, minlength=rows)[1:])
