"""A bucket comes back in order and in bounded batches, or not at all."""

import random
from contextlib import closing

import pyarrow as pa
import pytest

from laminar.errors import JobError
from laminar.repartition.seeded.buckets import Buckets


def batch_of(positions, values):
    columns = {"value": [values[position] for position in positions]}
    return pa.record_batch(columns | {"position": pa.array(positions, pa.uint32())})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_skewed_rows_come_back_in_order_and_in_bounded_batches(seed, tmp_path):
    rng, positions = random.Random(seed), range(1000, 1300)
    sizes = rng.choices([1, 500, 50_000], [50, 20, seed], k=len(positions))
    values = dict(zip(positions, map(rng.randbytes, sizes), strict=True))
    arriving = rng.sample(positions, len(positions))
    with closing(Buckets(rng.choice([10_000, 10**7]), 20_000, tmp_path)) as buckets:
        for start in range(0, len(arriving), 20):
            if full := buckets.add(batch_of(arriving[start : start + 20], values), [(3, 0, 20)]):
                full.spill()
        batches = list(buckets.read(3, positions))
    assert pa.Table.from_batches(batches).to_pydict() == {"value": list(values.values())}
    assert all(batch.nbytes <= 20_000 or len(batch) == 1 for batch in batches)


@pytest.mark.parametrize("positions", [[0, 1], [0, 1, 1], [0, 1, 2, 2]])
def test_a_lost_or_repeated_row_is_an_error(positions, tmp_path):
    with closing(Buckets(10**6, 10**6, tmp_path)) as buckets:
        buckets.add(batch_of(positions, "abc"), [(0, 0, len(positions))])
        with pytest.raises(JobError, match="exactly once"):
            list(buckets.read(0, range(3)))
