"""Row sizes, compared with the lengths of the values in Python."""

import random

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings

from laminar.arrow.row_sizes import bounded_slices, bytes_bound, row_sizes, sizes_at, total_bytes
from tests.inputs.wide_rows import KINDS, skewed_rows
from tests.strategies import SEEDS, batch_of, schemas


def payload_bytes(value):
    if isinstance(value, dict):
        return payload_bytes(list(value.values()))
    if isinstance(value, list):
        return sum(map(payload_bytes, value))
    return 8 if isinstance(value, int) else len(value or "")


@pytest.mark.parametrize("kind", [*KINDS, "view", "dictionary"])
def test_a_row_takes_its_values_and_a_few_offsets(kind):
    shape = {"narrow": 30, "wide": 5, "wide_bytes": 800}
    rows = skewed_rows(kind if kind in KINDS else "text", random.Random(kind), **shape)
    values = rows["value"].chunk(0)
    if kind not in KINDS:
        values = values.cast(pa.string_view()) if kind == "view" else values.dictionary_encode()
    batch = pa.record_batch({"value": values})[3:]
    overhead = row_sizes(batch, decoded=True) - list(map(payload_bytes, batch.to_pylist()))
    assert 0 < overhead.min() <= overhead.max() <= 16


@pytest.mark.parametrize(
    ("layout", "own_bytes"), [(pa.ListViewArray, 8), (pa.LargeListViewArray, 16)]
)
def test_a_list_view_takes_the_values_that_it_refers_to(layout, own_bytes):
    values = pa.array(["x" * 1000, "y"])
    batch = pa.record_batch(
        {"value": layout.from_arrays([1, 0, 1, 0, 0], [1, 1, 1, 2, 0], values)}
    )[1:]
    assert (row_sizes(batch) - own_bytes).tolist() == [1004, 5, 1009, 0]
    assert list(map(len, bounded_slices(batch, 1500))) == [2, 2]


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(schemas(), SEEDS)
def test_rows_of_any_type_are_measured_and_sliced(schema, rng):
    batch = batch_of(schema, rng.randrange(30), rng)
    sizes = row_sizes(batch)
    assert (sizes >= 0).all()
    assert (row_sizes(batch, decoded=True) >= sizes).all()
    assert sizes.sum() == total_bytes(batch) <= bytes_bound(batch, np.arange(len(batch)))
    assert sizes_at(batch, np.arange(len(batch))[::-2]).tolist() == sizes[::-2].tolist()
    start = 0
    for part in bounded_slices(batch, 100):
        size = min(sizes[start : start + len(part)].sum(), part.get_total_buffer_size())
        assert len(part) == 1 or size <= 100
        start += len(part)
    assert start == len(batch)
