"""Invariant: the digests of two streams are equal only if their rows are."""

import random
from itertools import chain, pairwise

import pyarrow as pa
import pytest

from laminar.query.worker.digest import Digest
from tests.query.keyed_tables import FAMILIES

FLAT = [
    *(case for case in chain(*FAMILIES.values()) if not pa.types.is_dictionary(case[0])),
    (pa.string(), ["", "a", "aa"]),
    (pa.binary(2), [b"ab", b"ba"]),
    (pa.month_day_nano_interval(), [(1, 0, 0), (0, 1, 0), (0, 0, 1)]),
]
OTHERS = [
    (pa.null(), []),
    (pa.list_(pa.int64()), [[], [0], [0, 0], [None]]),
    (pa.struct([("x", pa.string())]), [{"x": None}, {"x": ""}, {"x": "a"}]),
]


def digest_of(batch, cuts=()):
    digest = Digest(batch.schema)
    pieces = [batch[start:stop] for start, stop in pairwise([0, *sorted(cuts), len(batch)])]
    assert len(list(digest.observe(filter(len, pieces)))) == sum(map(bool, pieces))
    return digest.value


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "values"), FLAT + OTHERS, ids=lambda case: str(case)[:20])
def test_other_rows_have_another_digest(kind, values):
    rng, rows_by_digest = random.Random(1), {}
    for _ in range(150):
        count = rng.randrange(4)
        columns = [pa.array(rng.choices([*values[:3], None], k=count + 9), kind)[9:] for _ in "ab"]
        batch = pa.record_batch(columns, ["a", "b"])
        digest, rows = digest_of(batch, [rng.randint(0, count)]), repr(batch.to_pylist())
        assert rows_by_digest.setdefault(digest, rows) == rows


@pytest.mark.parametrize(("kind", "values"), FLAT, ids=lambda case: str(case)[:20])
def test_the_digest_of_flat_columns_does_not_depend_on_the_batches(kind, values):
    rng = random.Random(2)
    batch = pa.record_batch([pa.array(rng.choices([*values, None], k=50), kind)], ["a"])
    assert len({digest_of(batch, rng.sample(range(50), cuts)) for cuts in range(12)}) == 1


def test_rows_without_columns_are_counted():
    rows = pa.record_batch({"a": range(3)})
    assert digest_of(rows.select([])) != digest_of(rows[1:].select([]))
