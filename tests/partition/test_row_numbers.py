"""Large batches take another path than small ones, with the same results."""

import numpy as np
import pyarrow as pa
import pytest

from laminar.partition.hashing import hash_array, vnodes_of
from laminar.partition.row_numbers import COUNTED_RANKS_MAX, POOLED_ROWS_MIN, stable_order

ROWS = 2 * POOLED_ROWS_MIN + 1


@pytest.mark.parametrize("rows", [0, POOLED_ROWS_MIN - 1, ROWS])
@pytest.mark.parametrize(
    ("dtype", "low", "high"),
    [
        ("u1", 0, 1),
        ("u1", 0, 256),
        ("u2", 0, COUNTED_RANKS_MAX),
        ("u2", 0, COUNTED_RANKS_MAX + 100),
        ("u4", 7, 1000),
        ("i8", -3, 3),
    ],
)
def test_equal_ranks_keep_their_order(dtype, low, high, rows):
    ranks = np.random.default_rng(0).integers(low, high, 2 * rows).astype(dtype)[::2]
    assert stable_order(ranks).tolist() == sorted(range(rows), key=ranks.tolist().__getitem__)


@pytest.mark.parametrize("dtype", ["i1", "i2", "i4", "i8"])
def test_hashes_and_vnodes_do_not_depend_on_the_batch_size(dtype):
    limits = np.iinfo(dtype)
    keys = pa.array(np.random.default_rng(0).integers(limits.min, limits.max, ROWS, dtype))
    small = [hash_array(keys.slice(start, 100)) for start in range(0, ROWS, 100)]
    hashes = hash_array(keys)
    assert hashes.tolist() == np.concatenate(small).tolist()
    assert vnodes_of(hashes, 1000).tolist() == [(h >> 32) * 1000 >> 32 for h in hashes.tolist()]
