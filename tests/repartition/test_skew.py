import numpy as np
import pyarrow as pa
import pytest

from laminar.batch.planner.skew import skew_notes
from laminar.batch.request.spec import JobSpec
from laminar.batch.worker.heavy_hitters import SAMPLED_EVERY, HeavyHitters


def test_the_sample_does_not_depend_on_batch_boundaries():
    keys = [7 if row % 3 else row for row in range(100 * SAMPLED_EVERY)]
    whole = pa.record_batch({"a": keys, "b": ["x"] * len(keys)})
    found = []
    for rows in (1000, 77, len(keys)):
        sample = HeavyHitters(["a", "b"])
        for start in range(0, len(keys), rows):
            sample.add(whole.slice(start, rows))
        assert sample.rows == 100
        found.append(sample.top())
    assert found[0] == found[1] == found[2]
    assert found[0]["a = 7, b = x"] == pytest.approx(100 * 2 / 3, abs=3)


@pytest.mark.parametrize("stride", [1, 2, 15, 25, 101, SAMPLED_EVERY])
def test_a_periodic_key_has_its_true_share_of_the_sample(stride):
    ids = np.arange(2000 * stride)
    for period in (*range(1, 11), stride, 2 * stride, 3 * stride):
        sample = HeavyHitters(["k"], every=stride)
        sample.add(pa.record_batch({"k": ids % period}))
        largest_share = max(sample.top().values()) / sample.rows
        assert largest_share == pytest.approx(1 / period, abs=0.01), period


@pytest.mark.slow
def test_heavy_hitters_are_found_among_many_keys():
    sample = HeavyHitters(["k"])
    for start in range(20):
        keys = [-1 if row % 5 == 0 else start * 10_000 + row for row in range(1_000)]
        sample.add(pa.record_batch({"k": [key for key in keys for _ in range(SAMPLED_EVERY)]}))
    assert sample.rows == 20_000
    (key, rows), *_ = sample.top().items()
    assert key == "k = -1"
    assert 0.19 * 20_000 <= rows <= 4_000


def test_keys_of_lists_and_structs_are_counted_too():
    sample = HeavyHitters(["l", "s", "n"])
    batch = pa.record_batch({"l": [[1, 2]], "s": [{"a": [3]}], "n": pa.array([None], pa.int64())})
    sample.add(batch)
    assert sample.top() == {"l = [1, 2], s = {'a': [3]}, n = null": 1}


@pytest.mark.parametrize(
    ("partitions", "share", "named"),
    [(1, 100, False), (2, 20, False), (2, 30, True), (16, 5, False), (16, 8, True), (256, 1, True)],
)
def test_a_key_is_named_when_its_partition_is_much_larger(tmp_path, partitions, share, named):
    spec = JobSpec(inputs=("x",), by=("k",), out=tmp_path, partitions=partitions, workers=2)
    samples = [(5_000, {"k = 1": 50 * share, "k = 2": 3}), (5_000, {"k = 1": 50 * share})]
    notes = list(skew_notes(samples, spec))
    assert len(notes) == named
    if named:
        assert notes[0].startswith(f"about {share}% of all rows have k = 1, and one worker")
