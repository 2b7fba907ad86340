import numpy as np
import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.workload import runs
from laminar.arrow.buffer.row_buffer import Holding, merged, sample


def batch_of(partitions, start=0, columns=1):
    """A batch in order of partition, and its runs; the rows are numbered from ``start``."""
    rows = pa.array(np.arange(start, start + len(partitions)))
    batch = pa.record_batch({f"x{i}": rows for i in range(columns)})
    return batch, runs(np.sort(np.array(partitions, np.uint16)))


def values(groups):
    return {p: [x for b in merged(held) for x in b[0].to_pylist()] for p, held in groups.items()}


@given(
    st.lists(st.lists(st.integers(0, 5), min_size=1, max_size=900), max_size=60),
    st.integers(2_000, 40_000),
    st.sampled_from([1, 40]),
)
def test_every_row_is_emitted_once_in_order_within_the_limit(arrivals, limit, columns):
    holding = Holding(limit)
    expected, taken, start = {}, {}, 0

    def take(groups):
        for partition, rows in values(groups).items():
            taken.setdefault(partition, []).extend(rows)

    for partitions in arrivals:
        batch, stretches = batch_of(partitions, start, columns)
        for partition, first, last in stretches:
            expected.setdefault(partition, []).extend(range(start + first, start + last))
        holding.add(batch, stretches)
        before = holding.size_bytes
        due = holding.due()
        assert bool(due) == (before >= limit)
        take(due)
        start += len(partitions)
    take(holding.rest())
    assert taken == expected
    assert holding.size_bytes == 0


def test_flushing_a_large_partition_keeps_small_ones():
    holding = Holding(100_000)
    holding.add(*batch_of([0] * 20_000 + [1] * 10))
    before = holding.size_bytes
    assert list(holding.due()) == [0]
    assert holding.size_bytes < before / 2
    kept = holding.rest()
    assert list(kept) == [1]
    # Both shared one batch: the kept rows must not pin the flushed ones.
    assert kept[1][0].batch.get_total_buffer_size() <= 1024


def test_small_partitions_share_the_per_column_overhead():
    holding = Holding(1 << 20)
    for _ in range(40):
        holding.add(*batch_of([0] * 400 + list(range(1, 100)), columns=20))
        holding.due()
    assert holding.size_bytes < 1 << 20
    assert len({id(run.batch) for held in holding.rest().values() for run in held}) < 40


def test_dictionaries_are_merged():
    holding = Holding(1 << 20)
    for text in ("ab", "bc"):
        batch = pa.record_batch({"d": pa.array(list(text)).dictionary_encode()})
        holding.add(batch, [(0, 0, 2)])
    assert values(holding.rest()) == {0: ["a", "b", "b", "c"]}


def test_a_sample_has_rows_of_all_partitions():
    holding = Holding(1 << 30)
    for start in range(0, 1000, 100):
        holding.add(*batch_of([0] * 50 + [1] * 50, start))
    taken = sample(holding.rest().values(), 240)["x0"].to_pylist()
    assert len(taken) == 240
    assert sum(row % 100 < 50 for row in taken) == 120
