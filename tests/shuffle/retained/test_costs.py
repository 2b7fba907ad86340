"""Bytes and calls follow the values: not their encoding, the partitions, or what a node holds."""

import random
import sys

import numpy as np
import pyarrow as pa
import pytest

import laminar
from laminar.arrow.buffer import partition_buffer
from laminar.arrow.buffer.spill import SpillFile
from tests.shuffle.retained.nodes import members, table

ROWS = 40_000


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as started:
        yield started


def in_lists(values):
    return pa.ListArray.from_arrays(np.arange(len(values) + 1, dtype=np.int32), values)


ENCODINGS = {
    "one dictionary": lambda text: [text.dictionary_encode()],
    "a dictionary per batch": lambda text: [
        text[at : at + 5000].dictionary_encode() for at in range(0, ROWS, 5000)
    ],
    "dictionaries in lists": lambda text: [in_lists(text.dictionary_encode())],
    "dictionaries in structs": lambda text: [
        pa.StructArray.from_arrays([text.dictionary_encode()], ["a"])
    ],
    "views": lambda text: [text.cast(pa.string_view())],
}


@pytest.mark.parametrize("merges", [False, True])
@pytest.mark.parametrize("partitions", [20, 500])
@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.slow
def test_a_read_fetches_about_the_bytes_of_its_values(
    nodes, monkeypatch, encoding, partitions, merges
):
    monkeypatch.setattr(partition_buffer, "SHARED_BLOCKS", 1)  # as in a large output
    (a, b), rng = nodes, random.Random(0)
    text = pa.array(
        [None if n % 17 == 0 else f"customer {rng.randrange(ROWS):040}" for n in range(ROWS)]
    )
    rows = pa.table({"text": pa.chunked_array(ENCODINGS[encoding](text))})
    options = {"partition": np.arange(ROWS) % partitions, "partitions": partitions}
    output = a.write_shuffle("s", rows, memory_limit=0, **options)
    output = a.merge_outputs([output]) if merges else output
    b.read_shuffle(output, 1).read_all()  # fetches the dictionaries
    for partition in (0, 7, partitions - 1):
        before = b.statistics().retained.fetched_bytes
        found = b.read_shuffle(output, partition).read_all()
        assert found.schema == rows.schema
        assert found["text"].to_pylist() == [
            rows["text"][n].as_py() for n in range(partition, ROWS, partitions)
        ]
        assert b.statistics().retained.fetched_bytes - before < 3 * text.nbytes / partitions
    a.drop_shuffle("s")


def test_views_of_one_long_value_stay_small(nodes):
    value = pa.array(["x" * 100_000], pa.string_view())
    _, view, data = value.buffers()
    shared = pa.Array.from_buffers(
        value.type, 1000, [None, pa.py_buffer(view.to_pybytes()[:16] * 1000), data]
    )
    output = nodes[0].write_shuffle("s", pa.table({"text": shared}))
    assert output.size_bytes < 200_000
    assert nodes[1].read_shuffle(output).read_all()["text"].chunks == [shared]


def executed_lines(call):
    lines = 0

    def count(*_):
        nonlocal lines
        lines += 1
        return count

    previous = sys.gettrace()
    sys.settrace(count)
    try:
        call()
    finally:
        sys.settrace(previous)
    return lines


@pytest.mark.slow
def test_no_call_does_more_when_the_node_holds_more(nodes):
    node, rows = nodes[0], table(3)
    store = node._retained.store

    def lines_with(outputs):
        with laminar.BufferPool(1 << 30) as pool:
            for _ in range(outputs):
                node.write_shuffle("held", rows, memory_limit=pool)

            def use():
                output = node.write_shuffle("used", rows, memory_limit=pool)
                pool.shrink(pool.memory_bytes - 1)
                assert node.read_shuffle(output).read_all() == rows
                assert store.sizes()[0] > outputs
                store.drop_all(store.list_outputs("used"))

            return min(executed_lines(use) for _ in range(3))

    assert lines_with(400) < lines_with(20) + 100
    node.drop_shuffle("held")


def test_blocks_are_compressed_before_the_disk_fills(nodes, monkeypatch):
    rows = pa.table({"id": np.arange(100_000) % 200})
    capacity, append, used = 8 * rows.nbytes, SpillFile.append, []

    def append_within_capacity(file, data):
        used.append(len(data))
        assert sum(used) <= capacity
        return append(file, data)

    monkeypatch.setattr(SpillFile, "append", append_within_capacity)
    monkeypatch.setattr(SpillFile, "free_bytes", lambda _: capacity - sum(used))
    with laminar.BufferPool(0) as pool:
        outputs = [nodes[0].write_shuffle("s", rows, memory_limit=pool) for _ in range(20)]
        assert min(used[:3]) >= rows.nbytes
        assert nodes[1].read_shuffle(outputs).read_all() == pa.concat_tables([rows] * 20)
