"""A step has the rows of its batches, in order and within its size."""

import numpy as np
import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st

from laminar.arrow.collector import Collector
from laminar.arrow.concatenation import Concatenator

LIMIT = 8000
NUMBERS = pa.schema({"n": pa.int64()})


def collected(batches, step_rows=1 << 30, unified_bytes_max=1 << 20):
    concatenator = Concatenator(batches[0].schema if batches else NUMBERS, unified_bytes_max)
    return list(Collector(concatenator, LIMIT).steps(batches, step_rows))


@given(st.lists(st.integers(1, 700), max_size=20))
def test_rows_keep_their_order_within_the_limit(sizes):
    bounds = zip(np.cumsum(sizes), sizes, strict=True)
    found = collected([pa.record_batch({"n": np.arange(end - size, end)}) for end, size in bounds])
    assert [n for batch in found for n in batch["n"].to_pylist()] == list(range(sum(sizes)))
    assert all(batch.nbytes <= LIMIT for batch in found)


def test_a_step_is_complete_once_it_has_enough_rows():
    batches = [pa.record_batch({"n": [1, 2]})] * 5
    assert list(map(len, collected(batches))) == [10]
    assert list(map(len, collected(batches, step_rows=8))) == [8, 2]
    assert list(map(len, collected(batches, step_rows=2))) == [2] * 5


def test_a_large_batch_is_not_copied():
    small, large = (pa.record_batch({"n": np.arange(rows)}) for rows in (2, LIMIT // 10))
    found = collected([small, small, large, small])
    assert list(map(len, found)) == [4, len(large), 2]
    assert found[1] is large


def test_dictionaries_stay_apart_if_they_may_not_be_unified():
    encoded = [pa.record_batch({"d": pa.array([text]).dictionary_encode()}) for text in "ab"]
    assert collected(encoded, unified_bytes_max=0) == encoded


def test_dictionaries_with_nulls_are_kept():
    columns = [pa.array([text, None]).dictionary_encode("encode") for text in "ab"]
    found = collected([pa.record_batch({"d": column}) for column in columns])
    assert pa.Table.from_batches(found)["d"].to_pylist() == ["a", None, "b", None]
