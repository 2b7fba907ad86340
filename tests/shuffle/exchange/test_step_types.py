"""Collecting batches changes no value and no schema, and keeps none of the caller's memory."""

import random

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from laminar import (
    BroadcastPartitioner,
    CustomPartitioner,
    HashPartitioner,
    RoundRobinPartitioner,
    SinglePartitioner,
)
from tests.arrow_memory import reachable_bytes
from tests.shuffle.exchange.stepping import (
    CONSUMERS,
    by_parity,
    fabric_of,
    keyed,
    settle,
    simulated,
)
from tests.strategies import SEEDS, TYPES, array_of
from tests.wiring import KIB, MIB

NODES = "a", "b", "c"

PARTITIONERS = {
    "hash": lambda: HashPartitioner(["row"], NODES),
    "round robin": lambda: RoundRobinPartitioner(NODES),
    "broadcast": lambda: BroadcastPartitioner(NODES),
}

KINDS = (
    pa.dictionary(pa.int8(), pa.string()),
    pa.dictionary(pa.int32(), pa.string(), ordered=True),
    pa.dictionary(pa.int16(), pa.float64()),
    pa.list_(pa.dictionary(pa.int8(), pa.string())),
    pa.string_view(),
    pa.struct({"text": pa.string_view(), "flags": pa.list_(pa.bool_())}),
    pa.list_view(pa.int32()),
    pa.map_(pa.string(), pa.int8()),
    pa.run_end_encoded(pa.int16(), pa.string()),
    pa.dense_union([pa.field("a", pa.int8()), pa.field("b", pa.string())]),
    pa.fixed_shape_tensor(pa.float32(), [2, 3]),
    pa.null(),
)


def numbered_values(arrays):
    """A batch for each array. The name of the column is that of the tag in a step."""
    batches, start = [], 0
    for values in arrays:
        columns = {"row": np.arange(start, start + len(values)), "partition": values}
        batches.append(pa.record_batch(columns, metadata={"origin": "test"}))
        start += len(values)
    return batches


def texts_of(batches):
    """Comparable rows: a NaN equals itself, and differs from a null."""
    return [repr(row) for batch in batches for row in batch.to_pylist()]


@simulated
async def check_delivery(simulation, batches, partitioning):
    reference = PARTITIONERS[partitioning]()
    texts, expected = texts_of(batches), {node: [] for node in NODES}
    async with fabric_of(simulation, PARTITIONERS[partitioning]()) as fabric:
        for batch in batches:
            await fabric.exchange.send(batch)
            for index, part in reference.split(batch.select(["row"])):
                expected[NODES[index]] += [texts[row] for row in sorted(part["row"].to_pylist())]
        assert fabric.held_bytes
        await fabric.finish()
        for node in NODES:
            assert texts_of(fabric.batches(node)) == expected[node]
            for batch in fabric.batches(node):
                batch.validate(full=True)
                assert batch.schema.equals(batches[0].schema, check_metadata=True)


def generated(kind, rng):
    """Slices of one array, and then arrays that share nothing."""
    parent = array_of(kind, 40, rng)
    slices = [parent.slice(start, 5) for start in range(1, 30, 5)]
    return numbered_values([*slices, *(array_of(kind, rows, rng) for rows in (3, 0, 9, 1))])


@pytest.mark.parametrize(("number", "kind"), list(enumerate(KINDS)), ids=str)
def test_steps_keep_the_values_of_awkward_types(number, kind):
    partitioning = list(PARTITIONERS)[number % len(PARTITIONERS)]
    check_delivery(batches=generated(kind, random.Random(number)), partitioning=partitioning)


@pytest.mark.slow
@settings(max_examples=25)
@given(TYPES, SEEDS, st.sampled_from(list(PARTITIONERS)))
def test_steps_keep_the_values_of_any_type(kind, rng, partitioning):
    check_delivery(batches=generated(kind, rng), partitioning=partitioning)


@pytest.mark.parametrize("partitioning", PARTITIONERS)
def test_dictionaries_that_together_overflow_their_index_type_keep_their_values(partitioning):
    kind = pa.dictionary(pa.int8(), pa.string())
    arrays = [pa.array([f"{batch}-{row}" for row in range(100)], kind) for batch in range(6)]
    check_delivery(batches=numbered_values(arrays), partitioning=partitioning)


@pytest.mark.parametrize("partitioning", ["round robin", "broadcast"])
def test_dictionaries_that_differ_only_in_the_sign_of_a_zero_keep_it(partitioning):
    arrays = [pa.DictionaryArray.from_arrays([0] * 3, [zero]) for zero in (-0.0, 0.0) * 3]
    check_delivery(batches=numbered_values(arrays), partitioning=partitioning)


@simulated
async def test_runs_that_together_overflow_their_type_keep_their_rows(simulation):
    runs = pa.RunEndEncodedArray.from_arrays(pa.array([20_000], pa.int16()), [7])
    async with fabric_of(simulation, SinglePartitioner("b")) as fabric:
        for _ in range(6):
            await fabric.exchange.send(pa.record_batch({"runs": runs}))
        assert fabric.held_bytes
        await fabric.finish()
        assert sum(map(len, fabric.batches("b"))) == 120_000


@simulated
async def test_batches_whose_schemas_differ_only_in_metadata_share_no_step(simulation):
    async with fabric_of(simulation, SinglePartitioner("b")) as fabric:
        for row in range(30):
            await fabric.exchange.send(keyed(row, 1).replace_schema_metadata({"n": str(row // 5)}))
        await fabric.finish()
        assert fabric.rows("b") == list(range(30))
        assert len(fabric.batches("b")) < 30
        for batch in fabric.batches("b"):
            assert set(batch["row"].to_numpy() // 5) == {int(batch.schema.metadata[b"n"])}


@pytest.mark.parametrize(
    "column", ["flat", "list", "struct", "text", "view", "nested view", "indices", "runs"]
)
@pytest.mark.parametrize("partitioning", ["hash", "custom"])
@simulated
async def test_a_caller_may_reuse_its_memory_after_a_send(simulation, partitioning, column):
    rows, choices, text = np.zeros(16, np.int64), np.zeros(16, np.int64), np.zeros(256, np.uint8)
    numbers = pa.array(rows)
    offsets = pa.py_buffer(np.arange(0, 257, 16, np.int32))
    texts = pa.Array.from_buffers(pa.string(), 16, [None, offsets, pa.py_buffer(text)])
    values = {
        "flat": lambda: numbers,
        "list": lambda: pa.ListArray.from_arrays(range(17), numbers),
        "struct": lambda: pa.StructArray.from_arrays([numbers], ["number"]),
        "text": lambda: texts,
        "view": lambda: texts.cast(pa.string_view()),
        "nested view": lambda: pa.StructArray.from_arrays([texts.cast(pa.string_view())], ["text"]),
        "indices": lambda: pa.DictionaryArray.from_arrays(numbers, pa.array(range(1000))),
        "runs": lambda: pa.RunEndEncodedArray.from_arrays(np.arange(1, 17), numbers),
    }[column]
    partitioner = HashPartitioner(["row"], CONSUMERS)
    if partitioning == "custom":
        partitioner = CustomPartitioner(lambda _: choices, CONSUMERS)
    async with fabric_of(simulation, partitioner) as fabric:
        expected = []
        for number in range(10):
            rows[:], text[:] = np.arange(16) + 16 * number, ord("a") + number
            choices[:] = (rows + number) % 2
            batch = pa.record_batch({"row": numbers, "value": values()})
            expected += batch.to_pylist()
            await fabric.exchange.send(batch)
        assert fabric.held_bytes
        rows[:] = text[:] = choices[:] = 0
        await fabric.finish()
        got = [
            row for node in CONSUMERS for each in fabric.batches(node) for row in each.to_pylist()
        ]
        assert sorted(got, key=lambda row: row["row"]) == expected
        if partitioning == "custom":
            assert all((row + row // 16) % 2 for row in fabric.rows("c"))


@pytest.mark.parametrize("kind", [pa.string(), pa.string_view(), pa.list_(pa.string())], ids=str)
@simulated
async def test_a_held_slice_does_not_keep_its_parent_alive(simulation, kind):
    value = ["x" * KIB] if pa.types.is_list(kind) else "x" * KIB
    async with fabric_of(simulation, HashPartitioner(["row"], CONSUMERS)) as fabric:
        for row in range(3):
            await fabric.exchange.send(
                pa.record_batch({"row": [row], "v": pa.array([value], kind)})
            )
        before, held_bytes = reachable_bytes(), fabric.held_bytes
        parent = pa.record_batch({"row": range(8000), "v": pa.array([value] * 8000, kind)})
        await fabric.exchange.send(parent.slice(3, 2))
        del parent
        assert fabric.held_bytes > held_bytes
        assert reachable_bytes() - before < MIB
        await fabric.finish()
        assert fabric.all_rows() == list(range(5))


@simulated
async def test_slices_of_a_large_view_array_complete_steps_without_repeating_a_row(simulation):
    parent = pa.record_batch(
        {"row": range(2000), "text": pa.array(["x" * 200] * 2000, pa.string_view())}
    )
    partitioner = HashPartitioner(["row"], CONSUMERS)
    async with fabric_of(simulation, partitioner, window_bytes=64 * KIB) as fabric:
        for start in range(0, 2000, 40):
            await fabric.exchange.send(parent.slice(start, 40))
        await fabric.finish()
        assert fabric.all_rows() == list(range(2000))


@pytest.mark.parametrize("layout", ["text views", "list views"])
@simulated
async def test_held_rows_that_share_a_value_take_no_more_memory_than_is_counted(simulation, layout):
    def repeated(start):
        if layout == "list views":
            values = pa.ListViewArray.from_arrays([0] * 200, [KIB] * 200, np.arange(KIB))
        else:
            _, view, text = pa.array(["x" * 8 * KIB], pa.string_view()).buffers()
            views = pa.py_buffer(view.to_pybytes()[:16] * 200)
            values = pa.Array.from_buffers(pa.string_view(), 200, [None, views, text])
        return keyed(start, 200).append_column("value", values)

    async with fabric_of(simulation, by_parity()) as fabric:
        for start in (0, 200):
            await fabric.exchange.send(repeated(start))
        before = reachable_bytes()
        for start in range(400, 2400, 200):
            await fabric.exchange.send(repeated(start))
        assert reachable_bytes() - before < fabric.sender.statistics().memory_bytes + MIB
        await settle()
        assert fabric.all_rows() == list(range(2400))
