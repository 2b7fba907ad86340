"""The memory, disk and frames of a bounded shuffle follow its bytes. CPU is in the benchmarks."""

import random
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pyarrow as pa
import pytest

from laminar.arrow import collector
from laminar.shuffle.partitioned import bounded_input
from tests.arrow_memory import retained_bytes
from tests.shuffle.retained.nodes import member, members
from tests.wiring import MIB


def table(columns):
    return pa.table({f"c{n}": np.arange(4 * MIB // 8 // columns) + n for n in range(columns)})


@pytest.mark.sampled
@pytest.mark.parametrize("limit", [0, "1GiB"])
@pytest.mark.parametrize(
    ("columns", "partitions", "batches"), [(8, 4, 1), (8, 4096, 300), (200, 1000, 30)]
)
@pytest.mark.slow
def test_memory_and_disk_follow_the_bytes(columns, partitions, batches, limit):
    rows, how = table(columns), {"by": "c0", "partitions": partitions, "memory_limit": limit}
    pieces = rows.to_batches(len(rows) // batches)
    with member("a") as node, node.shuffle("s", nodes=["a"], **how) as shuffle:
        node.drop_output(node.write_shuffle("imports", rows[:1], by="c0"))
        with retained_bytes() as retained:
            for batch in pieces:
                shuffle.insert(batch)
            shuffle.finish()
            output = node.write_shuffle("s", pieces, **how)
            spilled = shuffle.spilled_bytes + node.statistics().retained.spilled_bytes
            assert retained() + spilled < 2 * 1.3 * rows.nbytes
        found = pa.concat_tables(reader.read_all() for _, reader in shuffle)
        assert found == node.read_shuffle(output).read_all()
        assert found.sort_by("c0") == rows


def test_a_dictionary_is_spilled_once_for_all_partitions():
    words = pa.array([f"a long category {n}" for n in range(40_000)]).dictionary_encode()
    rows = pa.table({"id": range(len(words)), "word": words})
    with member("a") as node:
        output = node.write_shuffle("s", rows, by="id", partitions=100, memory_limit=0)
        assert node.statistics().retained.spilled_bytes < 1.1 * rows.nbytes
        found = node.read_shuffle(output).read_all().sort_by("id")
        assert (found.schema, found.to_pydict()) == (rows.schema, rows.to_pydict())


def test_small_inserts_leave_in_large_frames():
    how = {"by": "c0", "nodes": ["a", "b"]}
    with members("ab") as (a, b), a.shuffle("s", **how) as shuffle, b.shuffle("s", **how):
        for batch in table(8).to_batches(64):
            shuffle.insert(batch)
        sent = a.statistics().sender.peers["b"].channels["s"]
        assert sent.bytes > MIB
        assert sent.batches < 10


def test_waiting_rows_keep_no_parent_alive():
    with member("a") as node, node.shuffle("s", nodes=["a"], partitions=1) as shuffle:
        with retained_bytes() as retained:
            for _ in range(10):
                shuffle.insert(table(2).slice(5, 5), 0)
            assert retained() < MIB
        shuffle.finish()
        assert shuffle.reader(0).read_all()["c0"].to_pylist() == [5, 6, 7, 8, 9] * 10


@pytest.mark.slow
@pytest.mark.parametrize("limit", [50_000, "1GiB"])
def test_each_thread_keeps_the_order_of_its_rows(monkeypatch, limit):
    monkeypatch.setattr(collector, "STEP_BYTES_MIN", 1)
    monkeypatch.setattr(bounded_input, "STEP_BYTES_MAX", 20_000)
    monkeypatch.setattr(collector, "BATCHES_MAX", 3)

    def insert(thread):
        rng, count = random.Random(thread), 0
        for _ in range(150):
            numbers = np.arange(count, count := count + rng.choice([0, 1, 10, 10, 3000]))
            shuffle.insert(pa.table({"n": numbers}), thread)
        return count

    with (
        member("a") as node,
        node.shuffle("s", nodes=["a"], partitions=4, memory_limit=limit) as shuffle,
    ):
        with ThreadPoolExecutor(4) as threads:
            counts = list(threads.map(insert, range(4)))
        shuffle.finish()
        for thread, reader in shuffle:
            assert reader.read_all() == pa.table({"n": np.arange(counts[thread])})


def test_received_dictionaries_do_not_pile_up_outside_the_memory_limit():
    def batch(number):
        values = pa.array([bytes([number]) * MIB])
        return pa.record_batch({"k": [number], "d": pa.DictionaryArray.from_arrays([0], values)})

    how = {"by": "k", "nodes": ["a"], "partitions": 1, "memory_limit": "4MiB"}
    with member("a") as node, node.shuffle("s", **how) as shuffle, retained_bytes() as retained:
        for number in range(100):
            shuffle.insert(batch(number))
        assert retained() < 40 * MIB
        shuffle.finish()
        assert shuffle.partition_rows == {0: 100}
