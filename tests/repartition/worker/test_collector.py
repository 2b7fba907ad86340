import numpy as np
import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st

from laminar.repartition.worker.collector import Collector

LIMIT = 8000


def collected(batches, partitions=64):
    collector = Collector(partitions, LIMIT)
    return [it for batch in batches for it in collector.add(batch)] + collector.flush()


@given(st.lists(st.integers(1, 700), max_size=20))
def test_rows_keep_their_order_within_the_limit(sizes):
    bounds = zip(np.cumsum(sizes), sizes, strict=True)
    found = collected([pa.record_batch({"n": np.arange(end - size, end)}) for end, size in bounds])
    assert [n for batch in found for n in batch["n"].to_pylist()] == list(range(sum(sizes)))
    assert all(batch.nbytes <= LIMIT for batch in found)


def test_batches_are_collected_only_for_many_partitions():
    batches = [pa.record_batch({"n": range(8)})] * 3
    assert list(map(len, collected(batches))) == [24]
    assert list(map(len, collected(batches, partitions=2))) == [8, 8, 8]


def test_very_short_batches_are_also_collected_for_few_partitions():
    batches = [pa.record_batch({"n": [1, 2]})] * 5
    assert list(map(len, collected(batches, partitions=2))) == [8, 2]
    encoded = [pa.record_batch({"d": pa.array([text]).dictionary_encode()}) for text in "ab"]
    assert collected(encoded, partitions=2) == encoded


def test_dictionaries_with_nulls_are_kept():
    columns = [pa.array([text, None]).dictionary_encode("encode") for text in "ab"]
    found = collected([pa.record_batch({"d": column}) for column in columns])
    assert pa.Table.from_batches(found)["d"].to_pylist() == ["a", None, "b", None]
