"""Bytes and calls follow the values: not their encoding, the partitions, or what a node holds."""

import random
import sys
import threading
import weakref
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest

import laminar
from laminar.arrow.buffer import blocks, partition_buffer
from laminar.arrow.buffer.spill import SpillFile
from tests.arrow_memory import reachable_bytes
from tests.shuffle.retained.nodes import members, table

ROWS = 40_000
ENCODE = blocks.encode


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
                assert len(store.usage) > outputs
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


@pytest.mark.parametrize("kind", [pa.string(), pa.string_view(), pa.list_(pa.int8())], ids=str)
def test_sorted_rows_are_not_copied_and_have_their_sizes_before_and_after_a_spill(nodes, kind):
    rng, (a, b) = np.random.default_rng(0), nodes
    numbers = rng.integers(0, 8, 4000)
    lengths = (20 + 100 * numbers**2).tolist()  # the partitions differ in the width of their rows
    rows = pa.table(
        {"v": pa.array([b"x" * n if kind.num_fields else "x" * n for n in lengths], kind)}
    )
    with laminar.BufferPool(1 << 30) as pool, patch.object(blocks, "encode") as encode:
        encode.side_effect = ENCODE
        output = a.write_shuffle("s", rows, partition=numbers, partitions=8, memory_limit=pool)
        for spills in (False, True):
            pool.shrink(0 if spills else 1 << 30)
            for partition in range(8):
                expected = [rows["v"][int(n)].as_py() for n in np.flatnonzero(numbers == partition)]
                for node in (a, b):
                    found = node.read_shuffle(output, [partition]).read_all()
                    assert (found.schema, found["v"].to_pylist()) == (rows.schema, expected)
                assert output.partition_bytes[partition] == pytest.approx(found.nbytes, rel=0.1)
            assert encode.called == spills
    a.drop_shuffle("s")


def test_rows_that_spill_during_a_read_are_delivered_once_and_are_freed():
    rows = table(800_000)
    with members("ab", network_memory_bytes=1 << 20) as (a, b), laminar.BufferPool(1 << 30) as pool:
        before = reachable_bytes()
        output = a.write_shuffle("s", rows, by="id", partitions=3, memory_limit=pool)
        readers = [node.read_shuffle(output) for node in (a, b)]
        firsts = [reader.read_next_batch() for reader in readers]
        pool.shrink(0)
        assert reachable_bytes() - before < rows.nbytes / 2
        for first, reader in zip(firsts, readers, strict=True):
            assert pa.Table.from_batches([first, *reader]).sort_by("id") == rows


def test_a_few_large_values_among_small_ones_do_not_make_a_large_block(nodes):
    rows = pa.table({"v": ["x"] * 100_000 + ["y" * 400_000] * 20})
    output = nodes[0].write_shuffle("s", rows)
    batches = list(nodes[1].read_shuffle(output))
    assert pa.Table.from_batches(batches) == rows
    assert max(batch.nbytes for batch in batches) <= 1.1 * blocks.BLOCK_BYTES
    nodes[0].drop_shuffle("s")


NESTINGS = {
    "none": lambda values: values,
    "list": in_lists,
    "struct": lambda values: pa.StructArray.from_arrays([values], ["a"]),
    "extension": lambda values: pa.ExtensionArray.from_storage(
        pa.opaque(values.type, "a", "b"), values
    ),
}


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("kind", [pa.string(), pa.string_view()], ids=str)
@pytest.mark.parametrize("nesting", NESTINGS)
def test_an_output_keeps_none_of_the_memory_of_its_caller(nodes, nesting, kind, partitions):
    text = pa.array([f"a value that is not inline {number}" for number in range(100)], kind)
    *buffers, data = text.buffers()
    memory = bytearray(data)
    borrowed = pa.Array.from_buffers(kind, len(text), [*buffers, pa.py_buffer(memory)])
    rows = pa.table({"id": range(100), "v": NESTINGS[nesting](borrowed)})
    expected = rows.to_pylist()
    output = nodes[0].write_shuffle("s", rows, by="id", partitions=partitions)
    memory[:] = b"?" * len(memory)
    for node in nodes:
        found = node.read_shuffle(output).read_all().to_pylist()
        assert sorted(found, key=lambda row: row["id"]) == expected
    nodes[0].drop_shuffle("s")


DROPS = {
    "shuffle": lambda node, output: node.drop_shuffle(output.name),
    "output": lambda node, output: node.drop_output(output),
    "outputs": lambda node, output: node.drop_outputs([output]),
}


@pytest.mark.parametrize("drop", DROPS.values(), ids=DROPS)
def test_a_blocking_drop_frees_the_rows_in_the_calling_thread(nodes, drop):
    """Otherwise, the next write of that thread gets fresh pages."""
    node, freed_in = nodes[0], []
    output = node.write_shuffle("dropped", table(1000))
    (run,) = node._retained.store.runs_of(output._location.id)
    weakref.finalize(run, lambda: freed_in.append(threading.get_ident()))
    del run
    drop(node, output)
    assert freed_in == [threading.get_ident()]
    assert node.list_outputs("dropped") == []
