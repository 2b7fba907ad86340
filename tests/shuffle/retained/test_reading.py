"""What a read returns, against models that use none of the fabric's code."""

import pickle
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import anyio
import duckdb
import numpy as np
import polars as pl
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import laminar
from laminar.arrow import collector
from laminar.arrow.buffer import blocks
from laminar.shuffle.partitioned import bounded_input
from laminar.shuffle.retained import output as stored_output
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import GOSSIP, members, table
from tests.strategies import batch_of, schemas
from tests.wiring import limited


@pytest.fixture(scope="module")
def nodes():
    with members("ab") as started:
        yield started


SETTINGS = [
    {},
    {"network_memory_bytes": 200_000},
    {"compression": "zstd", "keys": (b"sixteen bytes key",)},
    {"window_bytes": 5000, "max_frame_bytes": 3000, "target_frame_bytes": 999, "coalesce_bytes": 1},
]


def random_batches(rng, first, partitions):
    """Batches of any size with skewed rows and changing dictionaries, and their partitions."""
    batches = []
    for _ in range(rng.choice([1, 5, 30])):
        count = rng.choice([0, 1, 50, 700])
        texts = [rng.choice([None, "", "x" * rng.choice([5, 20, 20, 900])]) for _ in range(count)]
        tags = pa.array(rng.choices("abcdef", k=count), pa.string()).dictionary_encode()
        ids = pa.array(range(first, first := first + count), pa.int64())
        batches.append(
            pa.record_batch({"id": ids, "text": pa.array(texts, pa.string_view()), "tag": tags})
        )
    hot = rng.choice([0, 0.9])
    rows = range(sum(map(len, batches)))
    return batches, [0 if rng.random() < hot else rng.randrange(partitions) for _ in rows]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(12))
@pytest.mark.slow
def test_any_subset_has_its_rows_by_handle_then_partition_then_writing(monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", rng.choice([4000, 1 << 20]))
    monkeypatch.setattr(collector, "STEP_BYTES_MIN", 1)
    monkeypatch.setattr(bounded_input, "STEP_BYTES_MAX", rng.choice([10_000, 1 << 20]))
    monkeypatch.setattr(stored_output, "RUN_BYTES_MAX", rng.choice([50_000, 1 << 30]))
    count, written = rng.choice([1, 7, 100, 3000]), {}
    with members("abc", **SETTINGS[seed % 4]) as nodes:
        for task in range(4):
            batches, numbers = random_batches(rng, task * 100_000, count)
            how = {"partitions": count, "memory_limit": rng.choice([0, 300_000, "1GiB"])}
            output = rng.choice(nodes).write_shuffle("s", batches, partition=numbers, **how)
            if rng.random() < 0.3:
                output = rng.choice(nodes).copy_output(output)
            assert output.partition_rows == Counter(numbers)
            written[output] = [[] for _ in range(count)]
            for number, row in zip(
                numbers, pa.Table.from_batches(batches).to_pylist(), strict=True
            ):
                written[output][number].append(row)
        for _ in range(5):
            outputs = rng.sample(list(written), rng.randint(1, 4))
            wanted = rng.choice([range(count), rng.sample(range(count), rng.randint(0, count))])
            passed = [each.select(wanted) if rng.random() < 0.5 else each for each in outputs]
            found = rng.choice(nodes).read_shuffle(pickle.loads(pickle.dumps(passed)), wanted)
            expected = [row for each in outputs for n in wanted for row in written[each][n]]
            assert found.read_all().to_pylist() == expected


def same_rows(found, expected):
    """Dictionaries may have been unified, so rows that differ are compared by value."""
    return found.equals(expected) or repr(found.to_pylist()) == repr(expected.to_pylist())


@settings(max_examples=60)
@given(schemas(), st.integers(0, 1000), st.sampled_from([0, "1GiB"]))
@pytest.mark.slow
def test_any_type_arrives_unchanged(nodes, schema, seed, limit):
    a, b = nodes
    rng = random.Random(seed)
    batches = [batch_of(schema, 9, rng).slice(2) for _ in range(3)]
    rows, numbers = pa.Table.from_batches(batches), rng.choices(range(3), k=21)
    output = a.write_shuffle("any", batches, partition=numbers, partitions=3, memory_limit=limit)
    found = b.read_shuffle([output]).read_all()
    a.drop_shuffle("any")
    found.validate(full=True)
    assert found.schema.equals(rows.schema, check_metadata=True)
    assert len(found) == 21
    for place, source in enumerate(np.argsort(numbers, kind="stable")):
        for left, right in zip(found.slice(place, 1), rows.slice(source, 1), strict=True):
            assert same_rows(left, right)


PLACEMENTS = {
    "hash": {"by": ["text", "id"], "partitions": 5},
    "position": {"by": 1},
    "spark": {"by": "id", "partitions": 5, "hash": "spark"},
    "iceberg": {"by": "text", "partitions": 5, "hash": "iceberg"},
    "ranges": {"by": {"id": "descending"}, "boundaries": pa.table({"id": [700, 30]})},
}


@pytest.mark.parametrize("name", PLACEMENTS)
def test_rows_are_placed_as_by_a_partitioned_shuffle(nodes, name):
    a, b = nodes
    output = a.write_shuffle(name, table(1000), **PLACEMENTS[name])
    with a.shuffle(name, nodes=["a"], **PLACEMENTS[name]) as shuffle:
        shuffle.insert(table(1000))
        shuffle.finish()
        assert output.partition_rows == shuffle.partition_rows
        for partition, reader in shuffle:
            assert b.read_shuffle([output], partition).read_all() == reader.read_all()


def test_a_function_places_the_rows_of_each_batch(nodes):
    def place(batch):
        return batch["id"].to_numpy() % 3

    batches = [*table(100).to_batches(7), table(1).to_batches()[0][:0]]
    with laminar.BufferPool(0) as pool:
        options = {"partitions": 3, "memory_limit": pool}
        output = nodes[0].write_shuffle("placed", iter(batches), partition=place, **options)
        for partition in range(3):
            found = nodes[1].read_shuffle([output], partition).read_all()
            assert found["id"].to_pylist() == list(range(partition, 100, 3))
        nodes[0].drop_shuffle("placed")
        assert pool.spilled_bytes > 0
        with pytest.raises(laminar.errors.ConfigError, match=r"2 .* 7"):
            nodes[0].write_shuffle("placed", iter(batches), partition=lambda _: [0, 1], **options)


def test_engines_scan_a_reader_any_number_of_times(nodes):
    a, b = nodes
    outputs = [node.write_shuffle("s", pl.from_arrow(table(500))) for node in (a, b)]
    with b.read_shuffle(outputs) as rows, duckdb.connect() as db:
        assert isinstance(rows, pa.RecordBatchReader)
        assert db.sql("select count(*) from rows join rows r using (id)").fetchall() == [(2000,)]
        assert pl.DataFrame(rows)["id"].to_list() == [*range(500)] * 2


def test_threads_write_and_read_at_once_within_one_limit(nodes):
    pool = laminar.BufferPool(1 << 20)

    def task(number):
        rows = table(30_000, number)
        output = nodes[0].write_shuffle("t", rows, by="id", partitions=9, memory_limit=pool)
        found = nodes[number % 2].read_shuffle([output]).read_all()
        return found.sort_by("id") == rows

    with ThreadPoolExecutor(6) as threads:
        assert all(threads.map(task, range(24)))
    assert pool.memory_bytes <= 1 << 20
    nodes[0].drop_shuffle("t")
    assert pool.memory_bytes == 0


@pytest.mark.parametrize("rows", [10, 300_000])
def test_a_buffer_that_the_caller_reuses_is_not_shared(nodes, rows):
    values = np.zeros(rows, np.int64)

    def batches():
        for number in range(4):
            values[:] = number
            yield pa.record_batch({"n": values})

    output = nodes[0].write_shuffle("reused", batches())
    found = nodes[1].read_shuffle(output).read_all()["n"].to_numpy()
    assert (found == np.repeat(range(4), rows)).all()
    nodes[0].drop_output(output)


def test_no_rows_have_the_schema(nodes):
    a, b = nodes
    empty = table(0).replace_schema_metadata({"m": "1"})
    outputs = [a.write_shuffle("e", rows, by="id", schema=empty.schema) for rows in ([], empty)]
    for passed in (outputs, [b.copy_output(outputs[0])], []):
        assert b.read_shuffle(passed, [3], schema=empty.schema).read_all().equals(empty, True)
    with pytest.raises(laminar.SchemaError, match="pass schema= to write_shuffle"):
        a.write_shuffle("e", [], by="id")
    with pytest.raises(laminar.ConfigError, match="pass schema= to read_shuffle"):
        a.read_shuffle([])


def test_rows_without_columns_are_counted(nodes):
    rows = [pa.record_batch({"n": range(5)}).select([])] * 3
    output = nodes[0].write_shuffle("c", rows, partition=[0, 1, 1] * 5, partitions=2)
    assert nodes[1].read_shuffle(output, 1).read_all().num_rows == 10


@pytest.mark.slow
@pytest.mark.every_loop
@limited
async def test_a_cancelled_read_continues_and_can_feed_a_write():
    rows, shuffle = table(40_000), laminar.ShuffleConfig(network_memory_bytes=1 << 20)
    async with cluster("a", "b", shuffle=shuffle, gossip=GOSSIP) as (a, b):
        first = await a.write_shuffle("s", rows.to_reader(999), by="id", memory_limit=0)
        second = await b.write_shuffle("t", b.read_shuffle([first]), by="text", memory_limit=0)
        for node in (a, b):
            found = None
            async with node.read_shuffle([second]) as reader:
                while found is None:
                    with anyio.move_on_after(0.002):
                        found = await reader.read_all()
            assert found.sort_by("id") == rows
            with pytest.raises(laminar.ClosedError):
                await anext(reader)
