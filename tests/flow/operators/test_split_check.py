"""Invariant: a step that follows its source's order fails if a key has left its split."""

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import InputError
from laminar.flow.operators import split_check
from tests.flow.operators.harness import OUT, tuples

ROWS = flow.read(flow.batches(iter))
TABLE = flow.database("t.db", "t", key="k")
JOBS = [
    lambda rows: rows.write(TABLE),
    lambda rows: rows.key_by("k").deduplicate().write(OUT),
    lambda rows: rows.key_by("k").aggregate(v=("v", "last")).write(OUT),
    lambda rows: rows.key_by("k").fold(lambda _, batch: batch, {}).write(OUT),
]


def moved_key(job):
    test = flow.JobTester(job, splits=2, workers=2)
    test.send({"k": ["a"], "v": [1]}, split=0)
    test.send({"k": ["b"], "v": [2]}, split=1)
    assert tuples(test) == [("a", 1), ("b", 2)]
    test.restart(3)
    test.send({"k": ["b", "a"], "v": [3, 4]}, split=1)


@pytest.mark.parametrize("job", JOBS)
def test_a_key_in_two_splits_fails_unless_any_order_will_do(job):
    with pytest.raises(InputError, match=r"'k': 'a'.* several partitions.*any_order"):
        moved_key(job(ROWS))
    moved_key(job(ROWS.any_order()))


def test_a_sink_leaves_rows_without_a_key_to_its_own_check():
    test = flow.JobTester(ROWS.write(TABLE), splits=2)
    for split in range(2):
        test.send({"k": pa.array([None], pa.string())}, split=split)
    assert tuples(test) == [(None,), (None,)]


def test_the_remembered_keys_are_bounded(monkeypatch):
    monkeypatch.setattr(split_check, "KEYS_MAX", 10)
    test = flow.JobTester(ROWS.write(TABLE), splits=2)
    for start in range(0, 100, 5):
        test.send({"k": range(start, start + 5)})
        assert 5 <= test.state_rows <= 10
    test.send({"k": [100, 101]})
    with pytest.raises(InputError, match="version="):
        test.send({"k": [101]}, split=1)


def test_a_sample_of_many_keys_shows_that_they_move(monkeypatch):
    monkeypatch.setattr(split_check, "EXACT_KEYS_MAX", 10)
    test = flow.JobTester(ROWS.write(TABLE), splits=2, workers=4)
    test.send({"k": pa.array(range(100), pa.int32())})
    test.send({"k": range(100, 10_000)})
    assert 150 < test.state_rows < 400
    with pytest.raises(InputError, match="several partitions"):
        test.send({"k": range(5000, 6000)}, split=1)
