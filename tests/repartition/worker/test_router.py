from itertools import pairwise

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from benchmarks.workload import runs
from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.repartition.placement import owners
from laminar.repartition.scheduler import Read
from laminar.repartition.worker.router import Router, Routes


@pytest.mark.slow
@given(st.integers(1, 5), st.integers(1, 40), st.integers(0, 300))
@example(40, 40, 900)
@example(1000, PARTITIONS_MAX, 3000)
def test_parts_are_whole_in_order_and_independent(workers, partitions, rows):
    nodes = [f"n{i}" for i in range(workers)]
    placement = owners(partitions, workers)
    hashing = HashPartitioner(["k"], nodes, vnodes=partitions, placement=placement)
    batch = pa.record_batch(
        {"k": np.arange(rows) // 3, "s": pa.array([f"row {i}" for i in range(rows)], pa.string())}
    )
    parts = Router(Routes(hashing), Read(0, 0, ()), 0).split(batch, range(workers))
    found = [(partition, row) for _, part, *_ in parts for partition, row in _rows(hashing, part)]
    expected = zip(hashing.vnodes(batch).tolist(), batch.to_pylist(), strict=True)
    assert sorted(found, key=str) == sorted(expected, key=str)
    for owner, part, labels, ends in parts:
        assert [(it, stop) for it, _, stop in runs(hashing.vnodes(part))] == [
            *zip(labels, ends, strict=True)
        ]
        partitions_in_order = [partition for partition, _, _ in runs(hashing.vnodes(part))]
        assert partitions_in_order == sorted(set(partitions_in_order))
        assert {placement[partition] for partition in partitions_in_order} == {owner}
        shared = owner != 0 and len(parts) == workers
        kept_alive = part.get_total_buffer_size() - 64 * part.num_columns
        assert kept_alive <= (2.5 * workers if shared else 1) * part.nbytes


def _rows(hashing, part):
    return zip(hashing.vnodes(part).tolist(), part.to_pylist(), strict=True)


@pytest.mark.slow
@given(st.integers(1, 5), st.integers(1, 40), st.data())
def test_already_received_rows_are_skipped_at_any_batch_boundaries(workers, partitions, data):
    nodes = [f"n{i}" for i in range(workers)]
    placement = owners(partitions, workers)
    hashing = HashPartitioner(["k"], nodes, vnodes=partitions, placement=placement)
    whole = pa.record_batch({"k": np.arange(300) // 3})
    received = data.draw(st.dictionaries(st.integers(0, partitions - 1), st.integers(0, 20)))
    router = Router(Routes(hashing), Read(0, 0, (), received), 0)
    receivers = data.draw(st.sets(st.integers(0, workers - 1)))
    found = {}
    cuts = sorted({0, 300, *data.draw(st.lists(st.integers(0, 300), max_size=5))})
    for start, stop in pairwise(cuts):
        for _, part, *_ in router.split(whole.slice(start, stop - start), receivers):
            for partition, row in _rows(hashing, part):
                found.setdefault(partition, []).append(row["k"])
    for partition in range(partitions):
        rows = whole["k"].to_numpy()[hashing.vnodes(whole) == partition].tolist()
        wanted = rows[received.get(partition, 0) :] if placement[partition] in receivers else []
        assert found.get(partition, []) == wanted
